"""The host's programs: the versions that the installer and the node require, and the faults that a node reports."""

import enum
from collections.abc import Collection, Iterable, Sequence
from types import MappingProxyType
from typing import Final

from swarmpy.model.base import Model
from swarmpy.model.cluster.version_order import version_key

MIN_VERSIONS: Final = MappingProxyType(
    {
        "containerd": "1.6",  # the oldest that is tested
        "runc": "1.1",  # for recursive read-only mounts
        "crun": "1.8",  # the oldest that is tested; `tar` fails in current images under 0.17
        "haproxy": "2.6",  # for adding servers at run time, and for rules in a `defaults` section
        "restic": "0.18",
        "linux": "5.10",  # for `nosymfollow` mounts, which only backups need
    }
)
_HAPROXY_FEATURES: Final = MappingProxyType(
    {"Lua": {"+LUA"}, "OpenSSL": {"+OPENSSL"}, "PCRE": {"+PCRE2", "+STATIC_PCRE2", "+PCRE", "+STATIC_PCRE"}}
)


class ProgramUse(enum.StrEnum):
    """What a node needs a program for. The values are stored, so they must never be renamed.

    An OCI runtime that a task names has the use `runtime:NAME`, and the node's default runtime has `DEFAULT_RUNTIME`.
    `BOOT` is the next start of containerd: a running containerd keeps working even if its binary is gone.
    Every task needs `DISK`. `SUPERVISION` is noticing that a container has exited, and running its checks.
    """

    BOOT = "boot"
    CONTAINERS = "containers"
    DEFAULT_RUNTIME = "runtime:"
    INIT = "init"
    ROUTES = "routes"
    MESH = "mesh"
    TRANSFERS = "transfers"
    BACKUPS = "backups"
    DISK = "disk"
    SUPERVISION = "supervision"


CONTAINERD_USES: Final = frozenset({ProgramUse.BOOT, ProgramUse.CONTAINERS, ProgramUse.DEFAULT_RUNTIME})
"""The purposes for which every node with containers needs containerd, its shim and the default runtime."""

DISK: Final = "the disk"
"""The name under which a node reports a fault of its disk."""


class ProgramFault(Model, frozen=True):
    """A program that is missing, broken or hung on a node, or the node's disk if that takes no writes.

    Attributes:
        problem: completes a sentence that starts with the program's name, such as `is missing`.
        uses: the functions of the node (`ProgramUse` values) that the fault breaks. It is empty if nothing fails yet,
            for example if the fault takes effect only after a restart.
        package: the package whose installation repairs it, if any.
        action: a repair step that is needed in addition to installing `package`, or instead of it.
    """

    program: str
    problem: str
    uses: tuple[str, ...] = ()
    package: str = ""
    action: str = ""


def faults_for(faults: Iterable[ProgramFault], uses: Collection[str]) -> list[ProgramFault]:
    """Return the faults that make any of these uses fail."""
    return [fault for fault in faults if any(use in uses for use in fault.uses)]


def describe_faults(faults: Sequence[ProgramFault]) -> str:
    return "; ".join(f"{fault.program} {fault.problem}" for fault in faults)


def describe_repair(faults: Sequence[ProgramFault]) -> str:
    """Return the repair steps to run as root on the node, with one command that reinstalls all packages."""
    steps = [fault.action for fault in faults if fault.action]
    if packages := dict.fromkeys(fault.package for fault in faults if fault.package):
        steps.append(f"run `apt-get install --reinstall {' '.join(packages)}`")
    return ", and ".join(dict.fromkeys(steps))


def explain_faults(faults: Sequence[ProgramFault]) -> str:
    return f"on this node, {describe_faults(faults)}: as root, {describe_repair(faults)}"


def is_supported(program: str, version: str) -> bool:
    return version_key(version) >= version_key(MIN_VERSIONS[program])


def haproxy_build_defect(feature_list: str) -> str:
    """Return what an HAProxy lacks, given the feature list of `haproxy -vv`; empty if it lacks nothing."""
    words = feature_list.split()
    missing = [name for name, marks in _HAPROXY_FEATURES.items() if marks.isdisjoint(words)]
    return f"was built without {' and '.join(missing)}" if missing else ""
