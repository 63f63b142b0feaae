"""The threads of a process can be made to reuse each other's freed memory."""

import subprocess
import sys

import pytest

PROGRAM = """
import ctypes, threading
from swarmpy.linux import malloc
{setup}
thread = threading.Thread(target=bytearray, args=(10_000,))
thread.start()
thread.join()
ctypes.CDLL(None).malloc_stats()
"""


@pytest.mark.parametrize(("setup", "arenas"), [("", 2), ("malloc.share_one_arena()", 1)])
def test_a_thread_has_its_own_arena_unless_one_is_shared(setup, arenas):
    command = [sys.executable, "-c", PROGRAM.format(setup=setup)]
    statistics = subprocess.run(command, env={}, capture_output=True, text=True, check=True).stderr
    assert statistics.count("Arena ") == arenas
