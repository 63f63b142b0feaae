"""Ctrl-C while a deploy waits for its input, inside the event loop."""

import subprocess
import sys

INTERRUPTED_READ = """
import asyncio, os, signal
from swarmpy.cli.console import SessionConsole
from swarmpy.cli.session import Session

def prompt():
    signal.raise_signal(signal.SIGINT)
    os.read(os.pipe()[0], 1)

signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job starts with the signal ignored
try:
    asyncio.run(SessionConsole(Session.from_process()).run_blocking(prompt))
except KeyboardInterrupt:
    print("interrupted")
"""


def test_the_first_ctrl_c_ends_a_prompt():
    done = subprocess.run([sys.executable, "-c", INTERRUPTED_READ], capture_output=True, timeout=60, check=True)
    assert (done.stdout, done.stderr) == (b"interrupted\n", b"\n")
