"""Detection of this node's platform, resources and capabilities, for its description to the managers.

These include the generic resources in Docker's daemon.json.
"""

from __future__ import annotations

import os
import platform
import re
import socket
import sys
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from types import MappingProxyType
from typing import Final

import msgspec
import structlog

from swarmpy import __version__
from swarmpy.daemon.installation import find_installation
from swarmpy.daemon.node_file import parse_resources
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.node import Capability, NodeDescription, Platform
from swarmpy.model.spec.service_spec import Resources
from swarmpy.util import lenient_json

_CAP_NET_BIND_SERVICE: Final = 10
_CAP_SETGID: Final = 6
_CAP_SETUID: Final = 7
_FIRST_LOW_PORT: Final = 80
_ARCHITECTURES: Final = MappingProxyType({"aarch64": "arm64", "amd64": "x86_64"})
_NANO: Final = 10**9
_NO_CONTAINERS: Final = "this worker runs process tasks only"
_NO_NETWORKS: Final = "this worker does not support task networks"

_log = structlog.get_logger()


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

    def with_routes(self, problem: str) -> MachineInfo:
        """Return a copy that has the capabilities for serving routes.

        If `problem` is set, the copy lacks them, and records `problem` as the reason.
        """
        if problem:
            return replace(self, missing={**self.missing, Capability.EDGE: problem})
        return replace(self, capabilities=self.capabilities | {Capability.EDGE})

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
    generic: Mapping[str, int] = MappingProxyType({}),
    proc: Path = Path("/proc"),
) -> MachineInfo:
    """Detect the host's platform, resources and capabilities.

    Args:
        limits: the limits that cannot be enforced, each with its reason (`CgroupManager.missing`).
        containers: why containers are unsupported, or empty.
        networks: why task networks are unsupported, or empty.
        encryption: why network encryption is unsupported, or empty.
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
    effective = capability_bits((proc / "self/status").read_text())
    if not (effective >> _CAP_SETUID & 1 and effective >> _CAP_SETGID & 1):
        missing[Capability.SWITCH_USER] = "swarmpyd does not run as root, so tasks run as its own user"
    first_port = int((proc / "sys/net/ipv4/ip_unprivileged_port_start").read_text())
    if first_port > _FIRST_LOW_PORT and not effective >> _CAP_NET_BIND_SERVICE & 1:
        missing[Capability.LOW_PORTS] = f"swarmpyd does not run as root, so ports below {first_port} cannot be bound"
    present = frozenset(Capability) - missing.keys() - {Capability.DATA_PLANE, Capability.PRIVILEGED, Capability.REBOOT}
    present -= {Capability.EDGE}  # it depends on HAProxy, so `MachineInfo.with_routes` adds it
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
    """Return the generic resources in Docker's daemon.json, or {} if the file is missing or invalid.

    Each kind of resource, such as `gpu`, maps to a count or to the names of the individual resources.
    """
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
