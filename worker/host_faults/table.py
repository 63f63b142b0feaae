"""The programs that a node runs: how to find and test each, and what it is used for.

`nft` is not among them, because the node programs nftables through netlink.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from swarmpy.backup.restic.location import RESTIC_REQUIREMENT, find_restic_defect, restic_candidates
from swarmpy.daemon.containerd import SHIM
from swarmpy.model.cluster.host_programs import MIN_VERSIONS, ProgramUse, haproxy_build_defect, is_supported
from swarmpy.model.cluster.node import RUNC, RUNTIME_PREFIX

_HAPROXY_VERSION: Final = re.compile(r"^HA-?Proxy version (\d+\.\d+)", re.MULTILINE)
_RUNTIME_PACKAGES: Final = frozenset({"runc", "crun"})


@dataclass(frozen=True, slots=True)
class Program:
    """One of the host's programs.

    Attributes:
        package: the Debian package that provides it; empty if there is none.
        is_required: its absence is a fault even on a node that has never had it.
        candidates: the names or paths to look for, if not `name`. The first that exists is used.
        find_defect: takes the program's output for `test_arguments`, and returns what is wrong; empty if nothing is.
        requirement: what to install if `find_defect` finds something.
        is_external: the program is run by a containerd that swarmpy did not start, and is looked up on that
            containerd's PATH.
    """

    name: str
    package: str
    uses: tuple[str, ...]
    is_required: bool = False
    candidates: tuple[str, ...] = ()
    test_arguments: tuple[str, ...] = ("--version",)
    find_defect: Callable[[str], str] | None = None
    requirement: str = ""
    is_external: bool = False


def find_haproxy_defect(build_information: str) -> str:
    """Return what is wrong with the HAProxy that printed this for `haproxy -vv`; empty if nothing is."""
    if (version := _HAPROXY_VERSION.search(build_information)) is None:
        return "does not report its version with -vv"
    if not is_supported("haproxy", version[1]):
        return f"is version {version[1]}"
    return haproxy_build_defect(build_information)


HAPROXY: Final = Program(
    "haproxy",
    "haproxy",
    (ProgramUse.ROUTES,),
    test_arguments=("-vv",),
    find_defect=find_haproxy_defect,
    requirement=f"HAProxy {MIN_VERSIONS['haproxy']} or later, built with Lua, OpenSSL and PCRE",
)
CONTAINERD: Final = Program("containerd", "containerd", (ProgramUse.BOOT,), is_required=True)
# The static binaries come first, because a dynamically linked one needs its libraries in the image.
INIT: Final = Program("tini", "tini", (ProgramUse.INIT,), True, ("docker-init", "tini-static", "tini"))


def node_programs(runtimes: Mapping[str, str] | None, *, has_own_containerd: bool) -> list[Program]:
    """Return the programs that a node may need.

    Args:
        runtimes: the binary of each OCI runtime, by the name that tasks use; None on a node without containers.
        has_own_containerd: false if swarmpy did not start containerd, which may then find its binaries elsewhere.
    """
    programs = [
        HAPROXY,
        Program("wg", "wireguard-tools", (ProgramUse.MESH,)),
        Program(
            "restic",
            "restic",
            (ProgramUse.BACKUPS,),
            candidates=restic_candidates(),
            test_arguments=("version",),
            find_defect=find_restic_defect,
            requirement=RESTIC_REQUIREMENT,
        ),
    ]
    if runtimes is None:
        return programs
    programs += (INIT, Program("rsync", "rsync", (ProgramUse.TRANSFERS,)))
    shim = Program(SHIM, "containerd", (ProgramUse.CONTAINERS,), is_required=True, test_arguments=("-v",))
    programs = [shim, *_runtime_programs(runtimes), *programs]
    if has_own_containerd:
        return [CONTAINERD, *programs]
    return [
        replace(program, is_required=False, is_external=True) if program.name in (SHIM, RUNC) else program
        for program in programs
    ]


def _runtime_programs(runtimes: Mapping[str, str]) -> list[Program]:
    programs = []
    for binary in dict.fromkeys(runtimes.values()):
        uses = tuple(f"{RUNTIME_PREFIX}{name}" for name in runtimes if runtimes[name] == binary)
        package = Path(binary).name
        programs.append(Program(binary, package if package in _RUNTIME_PACKAGES else "", uses, is_required=True))
    return programs
