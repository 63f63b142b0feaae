"""Detection of this node's platform, resources and capabilities, for its description to the managers."""

from __future__ import annotations

import os
import platform
import re
import socket
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType
from typing import Final

from swarmpy import __version__
from swarmpy.model.node import Capability, NodeDescription, Platform
from swarmpy.model.spec import Resources

_CAP_NET_BIND_SERVICE: Final = 10
_CAP_SETGID: Final = 6
_CAP_SETUID: Final = 7
_FIRST_LOW_PORT: Final = 80
_ARCHITECTURES: Final = MappingProxyType({"aarch64": "arm64", "amd64": "x86_64"})
_NANO: Final = 10**9
_NO_CONTAINERS: Final = "this worker runs process tasks only"
NO_HAPROXY: Final = "HAProxy is not installed, so this node serves no routes (Debian package: haproxy)"
_NO_NETWORKS: Final = "this worker does not support task networks"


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
    present = frozenset(Capability) - missing.keys() - {Capability.DATA_PLANE, Capability.PRIVILEGED}
    if edge:
        present -= {Capability.ROUTE_OPTIONS}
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
