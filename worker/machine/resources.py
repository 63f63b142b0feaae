"""Detection of this node's platform, resources and capabilities, for its description to the managers.

These include the generic resources in Docker's daemon.json, and whether the installed HAProxy can serve routes.
"""

from __future__ import annotations

import os
import platform
import re
import socket
import subprocess
import sys
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType
from typing import Final

import msgspec
import structlog

from swarmpy import __version__
from swarmpy.daemon.installation import find_installation
from swarmpy.daemon.node_file import parse_resources
from swarmpy.errors import SwarmError
from swarmpy.model.host_programs import MIN_VERSIONS, haproxy_build_defect, is_supported
from swarmpy.model.node import Capability, NodeDescription, Platform
from swarmpy.model.spec import Resources
from swarmpy.parsing import lenient_json

_CAP_NET_BIND_SERVICE: Final = 10
_CAP_SETGID: Final = 6
_CAP_SETUID: Final = 7
_FIRST_LOW_PORT: Final = 80
_ARCHITECTURES: Final = MappingProxyType({"aarch64": "arm64", "amd64": "x86_64"})
_NANO: Final = 10**9
_NO_CONTAINERS: Final = "this worker runs process tasks only"
NO_HAPROXY: Final = "HAProxy is not installed, so this node serves no routes (Debian package: haproxy)"
_NO_NETWORKS: Final = "this worker does not support task networks"

_log = structlog.get_logger()

_HAPROXY_TIMEOUT_S: Final = 30.0
_HAPROXY_VERSION: Final = re.compile(r"^HA-?Proxy version (\d+\.\d+)", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class MachineInfo:
    """The detected properties of the machine. `missing` gives the reason for each absent capability.

    `permissions` are additional capabilities granted by the node's configuration
    (`swarmpy.worker.machine.permissions`).
    """

    hostname: str
    platform: Platform
    resources: Resources
    capabilities: frozenset[Capability]
    missing: Mapping[Capability, str]
    permissions: tuple[str, ...] = ()

    @property
    def may_switch_user(self) -> bool:
        return Capability.SWITCH_USER in self.capabilities

    @property
    def haproxy_problem(self) -> str:
        """Why the installed HAProxy cannot serve routes. A node without HAProxy is not meant to, and has no problem."""
        reason = self.missing.get(Capability.EDGE, "")
        return "" if reason == NO_HAPROXY else reason

    def describe(self) -> NodeDescription:
        """Return the node description. It always includes the data plane capability."""
        capabilities = {*self.capabilities, *self.permissions, Capability.DATA_PLANE}
        return NodeDescription(
            hostname=self.hostname,
            platform=self.platform,
            resources=self.resources,
            engine_version=__version__,
            capabilities=tuple(sorted(map(str, capabilities))),
        )


def detect_machine(
    limits: Mapping[Capability, str],
    *,
    containers: str = _NO_CONTAINERS,
    networks: str = _NO_NETWORKS,
    encryption: str = _NO_NETWORKS,
    edge: str = NO_HAPROXY,
    generic: Mapping[str, int] = MappingProxyType({}),
    proc: Path = Path("/proc"),
) -> MachineInfo:
    """Detect the host's platform, resources and capabilities.

    Args:
        limits: the limits that cannot be enforced, each with its reason (`CgroupManager.missing`).
        containers: why containers are unsupported, or empty.
        networks: why task networks are unsupported, or empty.
        encryption: why network encryption is unsupported, or empty.
        edge: why the node cannot serve routes, or empty.
        generic: the configured generic resources, such as `gpu: 2`.
        proc: where procfs is mounted.
    """
    missing = dict(limits)
    if containers:
        missing[Capability.CONTAINER] = containers
    if networks:
        missing[Capability.NETWORK] = missing[Capability.MACVLAN] = networks
    if encryption:
        missing[Capability.ENCRYPTION] = encryption
    if edge:
        missing[Capability.EDGE] = edge
    effective = capability_bits((proc / "self/status").read_text())
    if not (effective >> _CAP_SETUID & 1 and effective >> _CAP_SETGID & 1):
        missing[Capability.SWITCH_USER] = "swarmpyd does not run as root, so tasks run as its own user"
    first_port = int((proc / "sys/net/ipv4/ip_unprivileged_port_start").read_text())
    if first_port > _FIRST_LOW_PORT and not effective >> _CAP_NET_BIND_SERVICE & 1:
        missing[Capability.LOW_PORTS] = f"swarmpyd does not run as root, so ports below {first_port} cannot be bound"
    present = frozenset(Capability) - missing.keys() - {Capability.DATA_PLANE, Capability.PRIVILEGED, Capability.REBOOT}
    if edge:
        present -= {Capability.ROUTE_OPTIONS}
    if containers:
        present -= {Capability.SWARM_IMAGES}
    if find_installation(sys.executable) is None:
        present -= {Capability.UPGRADE}
    machine = platform.machine()
    return MachineInfo(
        hostname=socket.gethostname(),
        platform=Platform(os=platform.system().lower(), arch=_ARCHITECTURES.get(machine, machine)),
        resources=Resources(
            nano_cpus=len(os.sched_getaffinity(0)) * _NANO,
            memory_bytes=total_memory_bytes((proc / "meminfo").read_text()),
            generic=dict(generic),
        ),
        capabilities=present,
        missing=MappingProxyType(missing),
    )


def total_memory_bytes(meminfo: str) -> int:
    """Parse the total memory from the contents of `/proc/meminfo`, or return 0 if it is missing.

    In an LXC container this file shows the container's memory, whereas a system call would report the host's.
    """
    match = re.search(r"^MemTotal:\s*(\d+) kB$", meminfo, re.MULTILINE)
    return int(match[1]) << 10 if match else 0


def capability_bits(status: str) -> int:
    """Parse the effective capability mask from the contents of `/proc/<pid>/status`, or return 0."""
    match = re.search(r"^CapEff:\s*([0-9a-f]+)$", status, re.MULTILINE)
    return int(match[1], 16) if match else 0


class _DockerDaemonConfig(msgspec.Struct, rename="kebab"):
    node_generic_resources: tuple[str, ...] = ()


def read_docker_resources(directory: Path) -> Mapping[str, int | tuple[str, ...]]:
    """Return Docker's generic resources as a count or names per kind. Return none if the file is missing or invalid."""
    try:
        config = lenient_json.decode((directory / "daemon.json").read_bytes() or b"{}", _DockerDaemonConfig)
        values: defaultdict[str, list[str]] = defaultdict(list)
        for entry in config.node_generic_resources:
            kind, _, value = entry.partition("=")
            values[kind.strip()].append(value.strip())
        return parse_resources({kind: _parse_amount(some) for kind, some in values.items()})
    except FileNotFoundError:
        return {}
    except (OSError, msgspec.MsgspecError, SwarmError) as error:
        _log.warning("docker_generic_resources_ignored", reason=str(error))
        return {}


def _parse_amount(values: list[str]) -> int | list[str]:
    return int(values[0]) if len(values) == 1 and values[0].isdecimal() else values


def haproxy_problem(program: str) -> str:
    """Run an installed HAProxy, and return why it cannot serve routes, with the fix; empty if it can."""
    try:
        result = subprocess.run(
            [program, "-vv"], capture_output=True, text=True, errors="replace", timeout=_HAPROXY_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        defect = f"cannot be run ({error})"
    else:
        defect = find_haproxy_defect(result.stdout)
    if not defect:
        return ""
    needed = MIN_VERSIONS["haproxy"]
    return (
        f"{program} {defect}, so this node serves no routes: install HAProxy {needed} or later, built with Lua and "
        "OpenSSL, and restart swarmpyd"
    )


def find_haproxy_defect(build_information: str) -> str:
    """Return what is wrong with the HAProxy that printed this for `haproxy -vv`; empty if nothing is."""
    if (version := _HAPROXY_VERSION.search(build_information)) is None:
        return "does not report its version with -vv"
    if not is_supported("haproxy", version[1]):
        return f"is version {version[1]}"
    return haproxy_build_defect(build_information)
