"""Linux names that a container spec may use: capabilities, ulimits and namespaced sysctls."""

from __future__ import annotations

from typing import Final

CAPABILITY_PREFIX: Final = "CAP_"
ALL: Final = "CAP_ALL"
_NAMES: Final = (
    *("CHOWN", "DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID", "SETPCAP"),
    *("LINUX_IMMUTABLE", "NET_BIND_SERVICE", "NET_BROADCAST", "NET_ADMIN", "NET_RAW", "IPC_LOCK", "IPC_OWNER"),
    *("SYS_MODULE", "SYS_RAWIO", "SYS_CHROOT", "SYS_PTRACE", "SYS_PACCT", "SYS_ADMIN", "SYS_BOOT", "SYS_NICE"),
    *("SYS_RESOURCE", "SYS_TIME", "SYS_TTY_CONFIG", "MKNOD", "LEASE", "AUDIT_WRITE", "AUDIT_CONTROL", "SETFCAP"),
    *("MAC_OVERRIDE", "MAC_ADMIN", "SYSLOG", "WAKE_ALARM", "BLOCK_SUSPEND", "AUDIT_READ", "PERFMON", "BPF"),
    "CHECKPOINT_RESTORE",
)
CAPABILITIES: Final = tuple(f"{CAPABILITY_PREFIX}{name}" for name in _NAMES)
"""All capabilities, each at the index that is its bit in `CapBnd` of `/proc/<pid>/status`."""

_DEFAULT_NAMES: Final = (
    *("CHOWN", "DAC_OVERRIDE", "FSETID", "FOWNER", "MKNOD", "NET_RAW", "SETGID", "SETUID", "SETFCAP", "SETPCAP"),
    *("NET_BIND_SERVICE", "SYS_CHROOT", "KILL", "AUDIT_WRITE"),
)
DEFAULT_CAPABILITIES: Final = frozenset(f"{CAPABILITY_PREFIX}{name}" for name in _DEFAULT_NAMES)
"""The capabilities that a container has unless it drops them, as in Docker."""

ULIMITS: Final = (
    *("as", "core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile", "nproc", "ofile", "rss"),
    *("rtprio", "rttime", "sigpending", "stack"),
)

SYSCTLS: Final = frozenset(
    {
        *("kernel.msgmax", "kernel.msgmnb", "kernel.msgmni", "kernel.sem"),
        *("kernel.shmall", "kernel.shmmax", "kernel.shmmni", "kernel.shm_rmid_forced"),
    }
)
"""Sysctls of the IPC namespace. Other sysctls that a container may set start with one of `SYSCTL_PREFIXES`."""

SYSCTL_PREFIXES: Final = ("fs.mqueue.", "net.")
DOMAIN_NAME: Final = "kernel.domainname"
"""The only UTS namespace sysctl that may be set; the runtime sets the host name."""


def capability_name(text: str) -> str:
    """Normalize a capability name, such as `net_admin` to `CAP_NET_ADMIN` or `ALL` to `CAP_ALL`; "" if unknown."""
    name = text.upper()
    name = name if name.startswith(CAPABILITY_PREFIX) else CAPABILITY_PREFIX + name
    return name if name == ALL or name in CAPABILITIES else ""


def is_ipc_sysctl(sysctl: str) -> bool:
    """Return whether a sysctl belongs to the IPC namespace."""
    return sysctl in SYSCTLS or sysctl.startswith("fs.mqueue.")


def is_namespaced(sysctl: str) -> bool:
    """Return whether a sysctl is namespaced, so that it affects only the container and not the host."""
    return (
        sysctl in SYSCTLS or sysctl == DOMAIN_NAME or (sysctl.startswith(SYSCTL_PREFIXES) and not sysctl.endswith("."))
    )


MEMORY_CGROUP_FIX: Final = (
    "add `cgroup_enable=memory` to the kernel's command line (on a Raspberry Pi, /boot/firmware/cmdline.txt) and reboot"
)
