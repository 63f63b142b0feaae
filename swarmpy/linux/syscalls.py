"""Linux system calls that some builds of Python lack.

Python has a function only if the C library that it was built against declared it. conda-forge builds against an old
C library, so its Python lacks these calls although the kernel has them. This module then makes them through ctypes.
"""

from __future__ import annotations

import os
import signal

# Calls that were added since Linux 5.1 have the same number on all architectures but Alpha and MIPS.
_SYS_PIDFD_SEND_SIGNAL = 424
_SYS_PIDFD_OPEN = 434
_MFD_CLOEXEC = 1
_MCL_CURRENT, _MCL_ONFAULT = 1, 4


def pidfd_open(pid: int) -> int:
    """Return a descriptor that refers to the process. Raises ProcessLookupError if there is none."""
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    return _call_libc("syscall", _SYS_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(pidfd: int, signum: int) -> None:
    """Send a signal to the process. Raises ProcessLookupError if it has been reaped."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(pidfd, signum)
    else:
        _call_libc("syscall", _SYS_PIDFD_SEND_SIGNAL, pidfd, signum, 0, 0)


def memfd_create(name: str) -> int:
    """Return the descriptor of a new file that exists only in memory."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)
    return _call_libc("memfd_create", os.fsencode(name), _MFD_CLOEXEC)


def lock_memory() -> None:
    """Keep the pages of this process's present mappings in memory once they are used. Raises OSError."""
    _call_libc("mlockall", _MCL_CURRENT | _MCL_ONFAULT)


def _call_libc(function: str, *arguments: int | bytes) -> int:
    import ctypes  # only here: the supervisor and the task host stay smaller without it

    # `syscall` is variadic and reads each argument as a long; ctypes would pass an int.
    widened = (ctypes.c_long(argument) if isinstance(argument, int) else argument for argument in arguments)
    return check_result(getattr(ctypes.CDLL(None, use_errno=True), function)(*widened))


def check_result(result: int, action: str = "") -> int:
    """Return the result of a libc function that was called through ctypes, or raise its errno as OSError."""
    if result >= 0:
        return result
    import ctypes

    number = ctypes.get_errno()
    raise OSError(number, f"{action}: {os.strerror(number)}" if action else os.strerror(number))
