"""Protection of the node's processes from the kernel's OOM killer.

Children inherit a process's `oom_score_adj`, so the protection must be dropped from every program that users control.
"""

from __future__ import annotations

import contextlib

from swarmpy.linux import proc

PROTECTED = -500
"""The `oom_score_adj` of node processes: the OOM killer discounts their usage by half the machine's memory.

With -1000 they could never be killed, so a memory leak in the node itself would kill every task instead.
"""


def read(pid: int) -> int:
    """Return a process's `oom_score_adj`; 0 if it has exited, or if the system is not Linux."""
    return int(proc.read(pid, "oom_score_adj") or 0)


def protect(pid: int) -> bool:
    """Lower a process's `oom_score_adj`, and return whether that succeeded. It needs CAP_SYS_RESOURCE."""
    try:
        if read(pid) > PROTECTED:
            _write(pid, PROTECTED)
    except OSError:
        return False
    return True


def drop_protection(pid: int) -> None:
    """Reset a negative `oom_score_adj` to 0, unless the process has exited or, like sudo, has changed its user."""
    if read(pid) < 0:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            _write(pid, 0)


def _write(pid: int, adjustment: int) -> None:
    with open(f"/proc/{pid}/oom_score_adj", "wb", buffering=0) as file:
        file.write(b"%d" % adjustment)
