"""The documents returned by `GET /info` and `GET /version`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Final

from swarmpy import __version__
from swarmpy.docker_json.cluster import cluster_document
from swarmpy.docker_json.fragments import Document
from swarmpy.docker_json.identifiers import storage_driver
from swarmpy.docker_json.node import DRIVERS, default_runtime, generic_resources, runtimes, volume_drivers
from swarmpy.docker_json.timestamps import ZERO_TIME, format_timestamp_or_zero
from swarmpy.linux.host_info import HostInfo
from swarmpy.model.cluster.node import Node
from swarmpy.model.reports.results import ClusterInfo, NodeInfo
from swarmpy.model.spec.container import Container, ContainerStatus
from swarmpy.model.states import NodeRole
from swarmpy.registry.reference import LEGACY_ADDRESS
from swarmpy.util.template.optional_fields import FreeFormMapping

API_VERSION: Final = "1.51"
"""The API version reported to clients. It must match `ENGINE_VERSION`, since clients infer features from either."""
MIN_API_VERSION: Final = "1.24"
ENGINE_VERSION: Final = "28.5.2"
"""The Docker Engine version reported to clients: a recent release, without a suffix."""
_GO_VERSION: Final = "go1.24"
"""A placeholder for clients that print the Go version. swarmpy is not written in Go."""
_ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64"}
_STATIC_INFO: Final[Mapping[str, object]] = MappingProxyType(
    {
        "MemoryLimit": True,
        "PidsLimit": True,
        "IPv4Forwarding": True,
        "BridgeNfIptables": True,
        "BridgeNfIp6tables": True,
        "Debug": False,
        "NFd": 0,
        "NGoroutines": 0,
        "NEventsListener": 0,
        "IndexServerAddress": LEGACY_ADDRESS,
        "RegistryConfig": {"IndexConfigs": {}, "InsecureRegistryCIDRs": [], "Mirrors": None},
        "HttpProxy": "",
        "HttpsProxy": "",
        "NoProxy": "",
    }
)
_LIMITS: Final[Mapping[str, str]] = MappingProxyType(
    {
        "SwapLimit": "swap_bytes",
        "CpuCfsPeriod": "cpu_quota_us",
        "CpuCfsQuota": "cpu_quota_us",
        "CPUShares": "cpu_shares",
        "CPUSet": "cpus",
        "OomKillDisable": "no_oom_kill",
    }
)
_LOCKED: Final = "locked"


def swarm_status(node: NodeInfo) -> str:
    """Return a node's swarm status: `inactive`, `locked`, `active/manager` or `active/worker`."""
    if not node.cluster_id:
        return "inactive"
    if node.state == _LOCKED:
        return _LOCKED
    return "active/manager" if node.role is NodeRole.MANAGER else "active/worker"


def go_architecture(machine: str) -> str:
    """Convert a kernel architecture name to the Go name that Docker uses: `x86_64` becomes `amd64`."""
    return _ARCHITECTURES.get(machine, machine)


def version_document(node: NodeInfo, machine: HostInfo) -> Document:
    facts = {
        "ApiVersion": API_VERSION,
        "Arch": go_architecture(machine.arch),
        "KernelVersion": machine.kernel,
        "MinAPIVersion": MIN_API_VERSION,
    }
    details = {
        **facts,
        "Os": "linux",
        "GoVersion": _GO_VERSION,
        "GitCommit": __version__,
        "BuildTime": ZERO_TIME,
        "Experimental": "false",
    }
    return {
        "Platform": {"Name": f"swarmpy {__version__}"},
        "Components": [{"Name": "Engine", "Version": ENGINE_VERSION, "Details": details}],
        "Version": ENGINE_VERSION,
        **facts,
        "GitCommit": __version__,
        "GoVersion": _GO_VERSION,
        "Os": "linux",
        "BuildTime": ZERO_TIME,
    }


def info_document(
    node: NodeInfo,
    containers: Sequence[Container],
    images: int,
    cluster: ClusterInfo | None,
    nodes: Sequence[Node],
    machine: HostInfo,
    now: float,
) -> Document:
    """Return the `GET /info` document. `cluster` and `nodes` are given only on a manager that can read them."""
    description = node.description
    running = sum(container.state.status is ContainerStatus.RUNNING for container in containers)
    paused = sum(container.state.status is ContainerStatus.PAUSED for container in containers)
    return {
        "ID": node.node_id or description.hostname,
        "Containers": len(containers),
        "ContainersRunning": running,
        "ContainersPaused": paused,
        "ContainersStopped": len(containers) - running - paused,
        "Images": images,
        "Driver": storage_driver(description.storage_driver),
        "DriverStatus": [["Container Runtime", description.container_runtime]],
        "Plugins": {
            "Volume": list(volume_drivers(description)),
            "Network": list(DRIVERS["Network"]),
            "Authorization": None,
            "Log": list(DRIVERS["Log"]),
        },
        **_STATIC_INFO,
        "SystemTime": format_timestamp_or_zero(now),
        "GenericResources": generic_resources(description) or None,
        "LoggingDriver": "json-file",
        "CgroupDriver": "cgroupfs",
        "CgroupVersion": "2" if machine.unified else "1",
        **{name: limit not in machine.unsupported_limits for name, limit in _LIMITS.items()},
        "KernelVersion": machine.kernel,
        "OperatingSystem": machine.system,
        "OSVersion": machine.system_version,
        "OSType": "linux",
        "Architecture": machine.arch,
        "NCPU": round(description.resources.nano_cpus / 1e9),
        "MemTotal": description.resources.memory_bytes,
        "Name": description.hostname,
        "Labels": [f"{key}={value}" for key, value in sorted(description.engine_labels.items())],
        "ExperimentalBuild": False,
        "ServerVersion": ENGINE_VERSION,
        "Runtimes": FreeFormMapping({name: {"path": name} for name in runtimes(description)}),
        "DefaultRuntime": default_runtime(description),
        "Swarm": _swarm_document(node, cluster, nodes),
        "LiveRestoreEnabled": True,
        "Isolation": "",
        "InitBinary": "tini",
        "ContainerdCommit": {"ID": description.container_runtime.rpartition(" ")[2]},
        "RuncCommit": {"ID": ""},
        "InitCommit": {"ID": ""},
        "SecurityOptions": [*(["name=apparmor"] if node.apparmor_profile else []), "name=seccomp,profile=builtin"],
        "Warnings": list(node.problems),
    }


def _swarm_document(node: NodeInfo, cluster: ClusterInfo | None, nodes: Sequence[Node]) -> Document:
    found: Document = {
        "NodeID": node.node_id,
        "NodeAddr": node.addr if node.cluster_id else "",
        "LocalNodeState": swarm_status(node).partition("/")[0],
        "ControlAvailable": swarm_status(node) == "active/manager",
        "Error": node.error,
        "RemoteManagers": [{"NodeID": "", "Addr": addr} for addr in node.managers] or None,
    }
    if cluster is not None:
        found["Nodes"] = len(nodes)
        found["Managers"] = sum(node.role is NodeRole.MANAGER for node in nodes)
        found["Cluster"] = cluster_document(cluster.cluster, cluster.roots)
    return found
