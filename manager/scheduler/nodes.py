"""The scheduler's incrementally updated view of each node: free capacity, tasks and recent failures. Pure."""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Final, NamedTuple, TypeVar

from swarmpy.manager.policy.task_template import template_key
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.endpoints import PublishMode, Transport, addresses_conflict
from swarmpy.model.spec.service_spec import NO_RESOURCES, Resources
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.model.workload.task import Task

FAILURE_WINDOW_S: Final = 300.0
FAILURE_THRESHOLD: Final = 5

Key = TypeVar("Key")

HostPortKey = tuple[int, Transport, str]
"""A host port held by a task: number, transport and address (empty for the node's data address)."""


@dataclass(frozen=True, slots=True)
class TaskFootprint:
    """The resources and host ports that one task uses on its node. `template` identifies the task's template."""

    service_id: str
    template: bytes
    reservations: Resources = NO_RESOURCES
    host_ports: tuple[HostPortKey, ...] = ()
    service_name: str = ""


def task_footprint(version: ServiceVersion) -> TaskFootprint:
    """Return the resources and host ports that each task of this version uses."""
    on_host = [p for p in version.ports if p.mode is PublishMode.HOST and p.published]
    ports = tuple((p.published, p.transport, p.address) for p in on_host)
    return TaskFootprint(version.service_id, template_key(version), version.task.reservations, ports, version.name)


@dataclass(slots=True)
class NodeInfo:
    """A node and its task counts. `nano_cpus`, `memory_bytes` and `generic` are the unreserved amounts."""

    node: Node
    nano_cpus: int
    memory_bytes: int
    tasks: int = 0
    of_service: Counter[str] = field(default_factory=Counter)
    of_template: Counter[bytes] = field(default_factory=Counter)
    of_name: Counter[str] = field(default_factory=Counter)
    host_ports: Counter[HostPortKey] = field(default_factory=Counter)
    generic: Counter[str] = field(default_factory=Counter)
    # Recent task failures by service version id, each as (time, whether it counts at once).
    failures: dict[str, deque[tuple[float, bool]]] = field(default_factory=dict)
    capabilities: frozenset[str] = field(init=False)

    def __post_init__(self) -> None:
        self.set_node(self.node)

    def set_node(self, node: Node) -> None:
        self.node, self.capabilities = node, _as_set(node.description.capabilities)

    def is_port_in_use(self, wanted: HostPortKey) -> bool:
        """Return whether a task on this node holds the port on an address that may overlap."""
        return any(held[:2] == wanted[:2] and addresses_conflict(held[2], wanted[2]) for held in self.host_ports)

    def lacks_resource(self, kind: str, amount: int) -> bool:
        """Return whether the node is short of a generic resource.

        An amount of 0 only requires that the node has the resource.
        """
        return self.generic[kind] < amount if amount else not self.node.description.resources.generic.get(kind)

    def failure_penalty(self, version_id: str, now_s: float) -> int:
        """Return the node's penalty for this version, from failures in the 5 minutes before wall-clock time `now_s`.

        Every rejected task counts, since another node may have what this one lacks. Tasks that ran and failed count
        only once there are five failures, since that is rarely the node's fault.
        """
        times = self.failures.get(version_id)
        if not times:
            return 0
        # Check every timestamp: failures from before this manager became leader were timed by the node's clock, and
        # may be out of order. A timestamp in the future means that our clock was set back. Such a failure is ignored,
        # because its age is unknown.
        recent = [rejected for at, rejected in times if now_s - FAILURE_WINDOW_S <= at <= now_s]
        return len(recent) if len(recent) >= FAILURE_THRESHOLD else sum(recent)

    def copy(self) -> NodeInfo:
        """Return a copy whose counts can be changed for a what-if calculation."""
        return replace(
            self,
            of_service=Counter(self.of_service),
            of_template=Counter(self.of_template),
            of_name=Counter(self.of_name),
            host_ports=Counter(self.host_ports),
            generic=Counter(self.generic),
        )

    def count(self, footprint: TaskFootprint, sign: int) -> None:
        """Account for a task being added (`sign` 1) or removed (-1)."""
        self.tasks += sign
        self.nano_cpus -= sign * footprint.reservations.nano_cpus
        self.memory_bytes -= sign * footprint.reservations.memory_bytes
        for kind, amount in footprint.reservations.generic.items():
            self.generic[kind] -= sign * amount
        _add(self.of_service, footprint.service_id, sign)
        _add(self.of_template, footprint.template, sign)
        _add(self.of_name, footprint.service_name, sign)
        for port in footprint.host_ports:
            _add(self.host_ports, port, sign)


class TaskAllocation(NamedTuple):
    """A task's node and the resources that it holds there."""

    info: NodeInfo
    need: TaskFootprint


class NodeSet:
    """All nodes and the resources that each task holds on them.

    `changes` counts every change that may affect scheduling, except task placements.
    """

    def __init__(self) -> None:
        self.nodes: dict[str, NodeInfo] = {}
        self.changes = 0
        self._placed: dict[str, str] = {}
        # Tasks by node, including nodes that are not known (yet).
        self._footprints: dict[str, dict[str, TaskFootprint]] = {}

    def set_node(self, node: Node) -> None:
        """Add or update a node."""
        self.changes += 1
        resources = node.description.resources
        known = self.nodes.get(node.id)
        if known is None:
            info = NodeInfo(node, resources.nano_cpus, resources.memory_bytes, generic=Counter(resources.generic))
            self.nodes[node.id] = info
            for footprint in self._footprints.get(node.id, {}).values():
                info.count(footprint, 1)
            return
        old_resources = known.node.description.resources
        known.nano_cpus += resources.nano_cpus - old_resources.nano_cpus
        known.memory_bytes += resources.memory_bytes - old_resources.memory_bytes
        known.generic.update(resources.generic)
        known.generic.subtract(old_resources.generic)
        known.set_node(node)

    def remove_node(self, node_id: str) -> None:
        self.changes += 1
        self.nodes.pop(node_id, None)

    def place(self, task_id: str, node_id: str, footprint: TaskFootprint) -> None:
        """Count a task on its node. Idempotent."""
        held = self._placed.get(task_id)
        if held is not None:
            if held == node_id:
                return
            self.release(task_id)
        self._placed[task_id] = node_id
        self._footprints.setdefault(node_id, {})[task_id] = footprint
        info = self.nodes.get(node_id)
        if info is not None:
            info.count(footprint, 1)

    def allocation(self, task_id: str) -> TaskAllocation | None:
        """Return a task's node and resources; None if unknown."""
        info = self.nodes.get(self._placed.get(task_id, ""))
        return None if info is None else TaskAllocation(info, self._footprints[info.node.id][task_id])

    def release(self, task_id: str) -> bool:
        """Free a task's resources; return whether it held any."""
        node_id = self._placed.pop(task_id, None)
        if node_id is None:
            return False
        self.changes += 1
        tasks = self._footprints[node_id]
        footprint = tasks.pop(task_id)
        if not tasks:
            del self._footprints[node_id]
        info = self.nodes.get(node_id)
        if info is not None:
            info.count(footprint, -1)
        return True

    def record_failure(self, task: Task, at_s: float, *, is_only_try: bool = False) -> None:
        """Record that a task failed or was rejected on its node, at `at_s` on this machine's wall clock.

        With `is_only_try`, the task is not retried, so its failure counts at once, as a rejection does.
        """
        self.changes += 1
        info = self.nodes.get(task.node_id)
        if info is not None:
            times = info.failures.setdefault(task.service_version_id, deque(maxlen=FAILURE_THRESHOLD))
            times.append((at_s, is_only_try or task.state is TaskState.REJECTED))

    def forget_version(self, version_id: str) -> None:
        """Forget the failures of a service version that is gone."""
        for info in self.nodes.values():
            info.failures.pop(version_id, None)


@lru_cache(maxsize=64)
def _as_set(capabilities: tuple[str, ...]) -> frozenset[str]:
    """Return one shared set per capability list, so that a scan of thousands of nodes hits the CPU cache."""
    return frozenset(capabilities)


def _add(counter: Counter[Key], key: Key, sign: int) -> None:
    count = counter.get(key, 0) + sign
    if count:
        counter[key] = count
    else:
        counter.pop(key, None)
