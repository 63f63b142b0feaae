"""Behavior of libraries on which swarmpy relies, and which their earlier versions lack."""

import subprocess
import sys

# The inner struct's annotation is evaluated while msgspec is halfway through the outer struct.
FIRST_DECODE_IN_TWO_THREADS = """
import threading
import msgspec

second = threading.Thread(target=lambda: print(msgspec.json.decode(b'{"name": "b"}', type=Outer).name))

def decode_meanwhile():
    if second.ident is None:
        second.start()
        second.join()
    return int

class Inner(msgspec.Struct):
    size: "decode_meanwhile()"

class Outer(msgspec.Struct):
    inner: Inner | None = None
    name: str = ""

print(msgspec.json.decode(b'{"name": "a"}', type=Outer).name)
"""


def test_two_threads_can_decode_a_struct_type_for_the_first_time_at_once():
    """msgspec before 0.23 crashes here, as did a worker whose threads read its first volume together."""
    done = subprocess.run(
        [sys.executable, "-c", FIRST_DECODE_IN_TWO_THREADS], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout.split()) == (0, ["b", "a"]), done.stderr
