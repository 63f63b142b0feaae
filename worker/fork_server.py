"""`python -m swarmpy.worker.fork_server`: forks a process for each piece of work that the worker sends it.

Standard input is a socket of whole messages: each is a pickled function, with the descriptor of a channel and those
that the function is called with. What the function yields goes through the channel, a frame each. Whose channel is
closed is killed, and all end with the worker.

The worker has gRPC's threads, so it cannot fork; this process has one thread, and little memory to share.
"""

from __future__ import annotations

import contextlib
import ctypes
import dataclasses
import gc
import io
import os
import pickle
import resource
import select
import signal
import socket
import struct
import sys
import traceback
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Final

from swarmpy import syscalls
from swarmpy.errors import Code, SwarmError

MOST_REQUEST_BYTES: Final = 128 * 1024
MOST_DESCRIPTORS: Final = 4
LENGTH: Final = struct.Struct("!I")
MOST_MEMORY_BYTES: Final = 512 << 20
"""Of one piece of work: what hostile archives and endless trees may take."""
_FIRST_TO_GO: Final = "500"
_NICE: Final = 5
"""The node's event loops come first."""
_PR_SET_PDEATHSIG: Final = 1
_CONTROL: Final = 0

Work = Callable[..., Iterable[Any]]


class _Server:
    """The processes that run, by descriptors: each has one that tells of its end, and one of its channel."""

    def __init__(self) -> None:
        self._control = socket.socket(fileno=_CONTROL)
        self._poll = select.poll()
        self._poll.register(_CONTROL, select.POLLIN)
        self._ended: dict[int, tuple[int, int]] = {}
        self._channels: dict[int, int] = {}

    def run(self) -> None:
        """Serve until the worker has gone."""
        while True:
            for descriptor, _ in self._poll.poll():
                if descriptor in self._channels:  # nothing comes through it but its end: nobody waits any more
                    os.kill(self._channels[descriptor], signal.SIGKILL)
                    self._poll.unregister(descriptor)
                elif descriptor in self._ended:
                    self._reap(descriptor)
                elif descriptor == _CONTROL and not self._take():
                    return

    def _take(self) -> bool:
        """Begin what the worker sends; False if it has gone."""
        data, descriptors, _, _ = socket.recv_fds(self._control, MOST_REQUEST_BYTES, MOST_DESCRIPTORS + 1)
        if not data:
            return False
        channel, *given = descriptors
        try:
            work: Work = pickle.loads(data)  # what it needs is loaded here, once for all
            self._fork(work, channel, given)
        except Exception:  # noqa: BLE001  # the worker sees that its channel ends
            traceback.print_exc()
            os.close(channel)
        for descriptor in given:
            os.close(descriptor)
        return True

    def _fork(self, work: Work, channel: int, given: Sequence[int]) -> None:
        gc.freeze()
        parent = os.getpid()
        pid = os.fork()
        if pid == 0:
            try:
                _end_with(parent)
                for descriptor in (*self._ended, *self._channels):
                    os.close(descriptor)
                os.dup2(os.open(os.devnull, os.O_RDONLY), _CONTROL)
                _do(work, channel, given)
            finally:
                os._exit(0)  # whatever happened: this is no server
        ended = syscalls.pidfd_open(pid)
        self._ended[ended], self._channels[channel] = (pid, channel), pid
        self._poll.register(ended, select.POLLIN)
        self._poll.register(channel, 0)

    def _reap(self, ended: int) -> None:
        pid, channel = self._ended.pop(ended)
        os.waitpid(pid, 0)
        del self._channels[channel]
        for descriptor in (ended, channel):
            with contextlib.suppress(KeyError):
                self._poll.unregister(descriptor)
            os.close(descriptor)


def _end_with(parent: int) -> None:
    """Have the kernel kill this process when its parent ends."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        os._exit(0)


def _do(work: Work, channel: int, given: Sequence[int]) -> None:
    """Do a piece of work, and tell what comes of it.

    Each value is a tuple of one, the end is an empty one, an error one of its code, sentence, retryability and cause.
    """
    gc.enable()
    os.nice(_NICE)
    resource.setrlimit(resource.RLIMIT_DATA, (MOST_MEMORY_BYTES, MOST_MEMORY_BYTES))
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text(_FIRST_TO_GO, encoding="ascii")
    with os.fdopen(channel, "wb") as out:
        try:
            for value in work(*given):
                _send(out, (value,))
            _send(out, ())
        except BrokenPipeError:
            pass  # nobody waits for it
        except SwarmError as error:
            cause = error.__cause__ if isinstance(error.__cause__, OSError) else None
            _send(out, (error.code.value, error.message, error.retryable, cause))
        except MemoryError:
            sentence = f"this takes more memory than the {MOST_MEMORY_BYTES >> 20} MB that it may"
            _send(out, (Code.RESOURCE_EXHAUSTED.value, f"{sentence}: do it in smaller parts", False, None))
        except Exception as error:  # noqa: BLE001  # the process's boundary
            # No traceback: the files that it would read its lines from may be a container's by now.
            _send(out, (Code.INTERNAL.value, f"{type(error).__name__}: {error}", False, None))


def _send(out: Any, message: tuple[Any, ...]) -> None:
    data = pickled(message)
    out.write(LENGTH.pack(len(data)) + data)
    out.flush()


class _Pickler(pickle.Pickler):
    """Has dataclasses made by their constructors: methods of theirs may not have been written yet over there."""

    def reducer_override(self, value: Any) -> Any:
        if dataclasses.is_dataclass(value) and not isinstance(value, type):
            return type(value), tuple(getattr(value, field.name) for field in dataclasses.fields(value))
        return NotImplemented


def pickled(value: object) -> bytes:
    """Return a value as it goes from one process to the other."""
    buffer = io.BytesIO()
    _Pickler(buffer, pickle.HIGHEST_PROTOCOL).dump(value)
    return buffer.getvalue()


def main() -> int:
    """Serve the worker at standard input; return the exit status."""
    os.chdir("/")
    os.closerange(_CONTROL + 3, os.sysconf("SC_OPEN_MAX"))  # what the worker's libraries have not kept to themselves
    gc.disable()
    _Server().run()
    return 0


if __name__ == "__main__":
    sys.exit(main())
