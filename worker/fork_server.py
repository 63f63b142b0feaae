"""`python -m swarmpy.worker.fork_server`: forks a child process for each job that the worker sends.

Standard input is a SOCK_SEQPACKET socket. Each message is a pickled function, sent with the file descriptor of a result
channel and the descriptors to call the function with. Each value that the function yields is written to the channel as
one frame. A child is killed when its channel is closed, and all children exit with the worker.

The worker cannot fork because it runs gRPC threads. This process is single-threaded and small.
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

from swarmpy.errors import Code, SwarmError
from swarmpy.linux import syscalls

MAX_REQUEST_BYTES: Final = 128 * 1024
MAX_DESCRIPTORS: Final = 4
LENGTH_PREFIX: Final = struct.Struct("!I")
MAX_MEMORY_BYTES: Final = 512 << 20
"""Memory limit per job, as protection against malicious archives and huge directory trees."""
_OOM_SCORE_ADJ: Final = "500"
_NICE: Final = 5
"""Jobs run at a lower priority than the node's event loops."""
_PR_SET_PDEATHSIG: Final = 1
_CONTROL_FD: Final = 0

JobFunction = Callable[..., Iterable[Any]]


class _ForkServer:
    """The fork server's poll loop. It tracks each child by a pidfd and by its result channel."""

    def __init__(self) -> None:
        self._control = socket.socket(fileno=_CONTROL_FD)
        self._poll = select.poll()
        self._poll.register(_CONTROL_FD, select.POLLIN)
        self._pidfds: dict[int, tuple[int, int]] = {}
        self._channels: dict[int, int] = {}

    def run(self) -> None:
        """Serve requests until the worker disconnects."""
        while True:
            for descriptor, _ in self._poll.poll():
                if descriptor in self._channels:  # the only possible event is a hangup by the worker
                    os.kill(self._channels[descriptor], signal.SIGKILL)
                    self._poll.unregister(descriptor)
                elif descriptor in self._pidfds:
                    self._reap(descriptor)
                elif descriptor == _CONTROL_FD and not self._accept_job():
                    return

    def _accept_job(self) -> bool:
        """Receive one job and start it. Return False if the worker has disconnected."""
        data, descriptors, _, _ = socket.recv_fds(self._control, MAX_REQUEST_BYTES, MAX_DESCRIPTORS + 1)
        if not data:
            return False
        channel, *fds = descriptors
        try:
            work: JobFunction = pickle.loads(data)  # imports happen here, once for all children
            self._fork(work, channel, fds)
        except Exception:  # noqa: BLE001  # closing the channel tells the worker that the job failed
            traceback.print_exc()
            os.close(channel)
        for descriptor in fds:
            os.close(descriptor)
        return True

    def _fork(self, work: JobFunction, channel: int, fds: Sequence[int]) -> None:
        gc.freeze()
        parent = os.getpid()
        pid = os.fork()
        if pid == 0:
            try:
                _die_with_parent(parent)
                for descriptor in (*self._pidfds, *self._channels):
                    os.close(descriptor)
                os.dup2(os.open(os.devnull, os.O_RDONLY), _CONTROL_FD)
                _run_job(work, channel, fds)
            finally:
                os._exit(0)  # the child must never return to the server loop
        pidfd = syscalls.pidfd_open(pid)
        self._pidfds[pidfd], self._channels[channel] = (pid, channel), pid
        self._poll.register(pidfd, select.POLLIN)
        self._poll.register(channel, 0)

    def _reap(self, pidfd: int) -> None:
        pid, channel = self._pidfds.pop(pidfd)
        os.waitpid(pid, 0)
        del self._channels[channel]
        for descriptor in (pidfd, channel):
            with contextlib.suppress(KeyError):
                self._poll.unregister(descriptor)
            os.close(descriptor)


def _die_with_parent(parent: int) -> None:
    """Ask the kernel to kill this process when its parent exits."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        os._exit(0)


def _run_job(work: JobFunction, channel: int, fds: Sequence[int]) -> None:
    """Run a job in the child and send its results over the channel.

    A value is sent as a 1-tuple, completion as an empty tuple, and an error as `(code, message, retryable, cause)`.
    """
    gc.enable()
    os.nice(_NICE)
    resource.setrlimit(resource.RLIMIT_DATA, (MAX_MEMORY_BYTES, MAX_MEMORY_BYTES))
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text(_OOM_SCORE_ADJ, encoding="ascii")
    with os.fdopen(channel, "wb") as out:
        try:
            for value in work(*fds):
                _send(out, (value,))
            _send(out, ())
        except BrokenPipeError:
            pass  # the worker closed the channel
        except SwarmError as error:
            cause = error.__cause__ if isinstance(error.__cause__, OSError) else None
            _send(out, (error.code.value, error.message, error.retryable, error.reason.value, cause))
        except MemoryError:
            message = f"the operation exceeded its memory limit of {MAX_MEMORY_BYTES >> 20} MB"
            _send(out, (Code.RESOURCE_EXHAUSTED.value, f"{message}; split it into smaller parts", False, "", None))
        except Exception as error:  # noqa: BLE001  # the process's boundary
            # No traceback: it reads source files, and the process may now see a container's file system.
            _send(out, (Code.INTERNAL.value, f"{type(error).__name__}: {error}", False, "", None))


def _send(out: Any, message: tuple[Any, ...]) -> None:
    data = serialize(message)
    out.write(LENGTH_PREFIX.pack(len(data)) + data)
    out.flush()


class _Pickler(pickle.Pickler):
    """Pickles each dataclass instance as a call to its constructor, with the field values as arguments."""

    def reducer_override(self, value: Any) -> Any:
        if dataclasses.is_dataclass(value) and not isinstance(value, type):
            return type(value), tuple(getattr(value, field.name) for field in dataclasses.fields(value))
        return NotImplemented


def serialize(value: object) -> bytes:
    """Serialize a value for transfer between the worker and a job process."""
    buffer = io.BytesIO()
    _Pickler(buffer, pickle.HIGHEST_PROTOCOL).dump(value)
    return buffer.getvalue()


def main() -> int:
    """Serve the worker's requests on standard input and return the exit status."""
    os.chdir("/")
    os.closerange(_CONTROL_FD + 3, os.sysconf("SC_OPEN_MAX"))  # descriptors leaked by the worker's libraries
    gc.disable()
    _ForkServer().run()
    return 0


if __name__ == "__main__":
    sys.exit(main())
