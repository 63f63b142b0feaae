"""The temporary files of builds and uploads."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

TERMINATED_BUILD = """
import asyncio, signal
from swarmpy.cli.console import SessionConsole
from swarmpy.cli.session import Session
from swarmpy.deploy.uploads import temporary_directory

async def build():
    with temporary_directory(SessionConsole(Session.from_process())) as directory:
        (directory / "secret").touch()
        signal.raise_signal(signal.SIGTERM)
        await asyncio.Event().wait()

asyncio.run(build())
"""


def test_sigterm_removes_the_files_before_it_ends_the_process(tmp_path):
    environ = {**os.environ, "TMPDIR": str(tmp_path)}
    done = subprocess.run([sys.executable, "-c", TERMINATED_BUILD], env=environ, timeout=60, check=False)
    assert done.returncode == -signal.SIGTERM
    assert list(tmp_path.iterdir()) == []
