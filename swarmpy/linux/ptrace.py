"""Making another process reap its children or exit cleanly, with ptrace(2).

No signal can do either. The process is run to its next system call, another call is put in its place, and the
instruction pointer is moved back so that the original call follows.
"""

from __future__ import annotations

import ctypes
import errno
import os
import platform
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

_DETACH, _SYSCALL = 17, 24
_GETREGSET, _SETREGSET, _SEIZE, _INTERRUPT = 0x4204, 0x4205, 0x4206, 0x4207
_O_TRACESYSGOOD: Final = 1
_SYSCALL_STOP: Final = signal.SIGTRAP | 0x80
_NT_PRSTATUS, _NT_ARM_SYSTEM_CALL = 1, 0x404
_WALL: Final = 0x40000000
_POLL_S: Final = 0.0005
_DETACH_TIMEOUT_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class _Abi:
    """An architecture's system call convention. Registers are given as indexes into its `NT_PRSTATUS` set."""

    register_count: int
    number: int
    arguments: tuple[int, ...]
    result: int
    instruction_pointer: int
    instruction_bytes: int
    wait4: int
    exit_group: int
    signalling_calls: tuple[int, ...]  # kill, tkill and tgkill


_X86_64: Final = _Abi(27, 15, (14, 13, 12, 7), 10, 16, 2, 61, 231, (62, 200, 234))
_AARCH64: Final = _Abi(34, 8, (0, 1, 2, 3), 0, 32, 4, 260, 94, (129, 130, 131))
_ABIS: Final = {"x86_64": _X86_64, "aarch64": _AARCH64}
_libc: Final = ctypes.CDLL(None, use_errno=True)


class Tracee:
    """The main thread of a traced process, held at the entry of a system call. See `trace`."""

    def __init__(self, pid: int, abi: _Abi, deadline_s: float) -> None:
        self._pid, self._abi, self._deadline_s = pid, abi, deadline_s

    def is_about_to_exit(self) -> bool:
        """Return whether the pending call exits, or sends a signal, as a handler does that re-raises its own."""
        return self._registers()[self._abi.number] in (self._abi.exit_group, *self._abi.signalling_calls)

    def step(self) -> None:
        """Let the pending call happen, and run to the next."""
        self.run_to_syscall_stop()
        self.run_to_syscall_stop()

    def reap_children(self) -> None:
        """Make the process reap all its zombie children, without running any of its own code."""
        abi, original = self._abi, self._registers()
        original[abi.instruction_pointer] -= abi.instruction_bytes
        if abi is _X86_64:  # the instruction reads the number from the result register
            original[abi.result] = original[abi.number]
        reaped = 1
        while reaped > 0:
            self._replace_call(abi.wait4, -1, 0, os.WNOHANG | _WALL, 0)
            self.run_to_syscall_stop()
            reaped = self._registers()[abi.result]
            self._transfer(_SETREGSET, _NT_PRSTATUS, original)
            self.run_to_syscall_stop()

    def exit(self) -> None:
        """Make the process exit with status 0."""
        self._replace_call(self._abi.exit_group, 0)
        with suppress(ProcessLookupError):
            self.run_to_syscall_stop()

    def _replace_call(self, number: int, *arguments: int) -> None:
        registers = self._registers()
        registers[self._abi.number] = number
        for index, value in zip(self._abi.arguments, arguments, strict=False):
            registers[index] = value
        self._transfer(_SETREGSET, _NT_PRSTATUS, registers)
        if self._abi is _AARCH64:  # the kernel has already copied the number
            self._transfer(_SETREGSET, _NT_ARM_SYSTEM_CALL, ctypes.c_int(number))

    def _registers(self) -> ctypes.Array[ctypes.c_int64]:
        registers = (ctypes.c_int64 * self._abi.register_count)()
        if self._transfer(_GETREGSET, _NT_PRSTATUS, registers) != ctypes.sizeof(registers):
            raise OSError(errno.ENOTSUP, "the process is not a 64-bit program")
        return registers

    def _transfer(self, request: int, kind: int, buffer: ctypes.Array[ctypes.c_int64] | ctypes.c_int) -> int:
        """Read or write a register set, and return its size in bytes."""
        iovec = (ctypes.c_size_t * 2)(ctypes.addressof(buffer), ctypes.sizeof(buffer))
        _ptrace(request, self._pid, kind, ctypes.addressof(iovec))
        return int(iovec[1])

    def run_to_syscall_stop(self) -> None:
        """Run to the next entry or exit of a system call, passing on the signals that arrive meanwhile."""
        pending = 0
        while pending != _SYSCALL_STOP:
            _ptrace(_SYSCALL, self._pid, 0, pending)
            status = _wait_for_stop(self._pid, self._deadline_s)
            is_event = status >> 16 != 0
            pending = 0 if is_event else os.WSTOPSIG(status)


@contextmanager
def trace(pid: int, timeout_s: float) -> Iterator[Tracee]:
    """Attach to a process and run it to its next system call. One that was stopped is stopped again afterwards.

    It blocks, and the tracee can be used only in the calling thread.

    Raises:
        OSError: tracing is forbidden or not implemented for this architecture, or the process has exited.
            `TimeoutError` if the process makes no system call, or blocks in one, until `timeout_s` has passed.
    """
    abi = _ABIS.get(platform.machine())
    if abi is None:
        raise OSError(errno.ENOTSUP, f"tracing is not implemented for {platform.machine()}")
    deadline_s = time.monotonic() + timeout_s
    _ptrace(_SEIZE, pid, 0, _O_TRACESYSGOOD)
    try:
        _ptrace(_INTERRUPT, pid)
        _wait_for_stop(pid, deadline_s)
        tracee = Tracee(pid, abi, deadline_s)
        tracee.run_to_syscall_stop()
        yield tracee
    finally:
        _detach(pid)


def _detach(pid: int) -> None:
    try:
        _ptrace(_DETACH, pid)
    except ProcessLookupError:  # it is running, or has exited
        with suppress(OSError):  # at the latest, the kernel detaches it when this thread ends
            _ptrace(_INTERRUPT, pid)
            _wait_for_stop(pid, time.monotonic() + _DETACH_TIMEOUT_S)
            _ptrace(_DETACH, pid)


def _wait_for_stop(pid: int, deadline_s: float) -> int:
    """Return the wait status of the tracee's next stop."""
    while not (result := os.waitpid(pid, os.WNOHANG | _WALL))[0]:
        if time.monotonic() >= deadline_s:
            raise TimeoutError(f"process {pid} did not stop")
        time.sleep(_POLL_S)
    if not os.WIFSTOPPED(result[1]):
        raise ProcessLookupError(f"process {pid} has exited")
    return result[1]


def _ptrace(request: int, pid: int, address: int = 0, data: int = 0) -> None:
    if _libc.ptrace(*map(ctypes.c_long, (request, pid, address, data))) < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
