"""Access to the network sysctls (`/proc/sys/net`) of the calling thread's namespace."""

from __future__ import annotations

import errno
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.worker.machine.transient_errors import retryable_for_errno

_ROOT: Final = Path("/proc/sys")

TASK_DEFAULTS: Final[Mapping[str, str]] = {
    # Disable IPv6 on new interfaces. The loopback keeps ::1.
    "net/ipv6/conf/default/disable_ipv6": "1",
    "net/ipv4/conf/all/rp_filter": "0",
    "net/ipv4/conf/default/rp_filter": "0",
    "net/ipv4/conf/default/accept_redirects": "0",
    "net/ipv4/ip_unprivileged_port_start": "0",
}


ARP_TABLE_LIMITS: Final[Mapping[str, int]] = {
    "net/ipv4/neigh/default/gc_thresh1": 8192,
    "net/ipv4/neigh/default/gc_thresh2": 32768,
    "net/ipv4/neigh/default/gc_thresh3": 65536,
}
"""Minimum ARP table limits. The table is shared by all namespaces, so 100 tasks with ten peers each fill the default
1024 entries, and further tasks lose connectivity.
"""


def write(settings: Mapping[str, str], *, missing_ok: bool = False) -> None:
    """Set sysctls, named with dots or slashes, in this thread's namespace.

    As in sysctl(8), use slashes as separators if a component contains dots (such as the interface `eth0.5`).

    Args:
        missing_ok: skip those that this kernel does not have.

    Raises:
        SwarmError: INVALID_ARGUMENT for an unknown name or invalid value; PERMISSION_DENIED.
    """
    for name, value in settings.items():
        path = _ROOT / (name if "/" in name else name.replace(".", "/"))
        try:
            # Not write_text, which would try to create a missing file.
            with path.open("r+") as file:
                file.write(value)
        except FileNotFoundError as error:
            if not missing_ok:
                raise invalid(f"this kernel has no sysctl {name!r}") from error
        except OSError as error:
            if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
                raise SwarmError(
                    Code.PERMISSION_DENIED, f"the sysctl {name!r} cannot be set: {error.strerror}"
                ) from error
            message = f"the sysctl {name!r} cannot be set to {value!r}: {error.strerror}"
            raise SwarmError(Code.INVALID_ARGUMENT, message, retryable=retryable_for_errno(error.errno)) from error


def raise_to(limits: Mapping[str, int]) -> None:
    """Raise each sysctl to at least the given value. Those missing from this kernel or namespace are skipped.

    Raises:
        SwarmError: PERMISSION_DENIED.
    """
    for name, minimum in limits.items():
        present = read(name)
        if present is not None and int(present) < minimum:
            write({name: str(minimum)})


def read(name: str) -> str | None:
    """Return a sysctl's value in this thread's namespace, or None if it cannot be read."""
    try:
        return (_ROOT / (name if "/" in name else name.replace(".", "/"))).read_text().strip()
    except OSError:
        return None
