"""Node filters for scheduling. Each returns None or a rejection reason, which `service ps` shows. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from types import MappingProxyType
from typing import Final

from swarmpy.manager.policy import pending_reasons
from swarmpy.manager.policy.pending_reasons import PendingReason
from swarmpy.manager.scheduler.nodes import NodeInfo, TaskFootprint, task_footprint
from swarmpy.model import features
from swarmpy.model.cluster.constraints import SERVICE, Constraint, matches, parse, spread_key
from swarmpy.model.cluster.version_order import version_key
from swarmpy.model.placement.required_capabilities import (
    blocking_faults,
    explain_missing_capabilities,
    needed_capabilities,
)
from swarmpy.model.spec.service_spec import NO_RESOURCES
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.reasons import Reason

_NOT_READY: Final = PendingReason("not ready", (Reason.NODE_NOT_READY,))
_NOT_ACTIVE: Final = PendingReason("not available for new tasks", (Reason.NODE_NOT_ACTIVE,))
_OUTDATED: Final = PendingReason("swarmpy needs an upgrade", (Reason.NODE_OUTDATED,))
_CONSTRAINT: Final = PendingReason("scheduling constraints not satisfied", (Reason.UNMET_CONSTRAINT,))
_PLATFORM: Final = PendingReason("unsupported platform", (Reason.UNSUPPORTED_PLATFORM,))


@dataclass(frozen=True)
class NodeRequirements:
    """The node requirements of one service version's tasks.

    `spread_over` lists the labels over whose values tasks are spread. `neighbours` holds the service
    affinity and anti-affinity constraints. `is_start_first` means that old tasks stop only after these are ready.
    `failing_nodes` are the nodes on which this version has failed to start, while it is being judged.
    """

    version: ServiceVersion
    need: TaskFootprint
    constraints: tuple[Constraint, ...]
    capabilities: tuple[str, ...]
    spread_over: tuple[str, ...] = ()
    neighbours: tuple[Constraint, ...] = ()
    is_start_first: bool = False
    failing_nodes: frozenset[str] = frozenset()

    @classmethod
    def from_version(
        cls,
        version: ServiceVersion,
        networks: Mapping[str, str] = MappingProxyType({}),
        *,
        is_start_first: bool = False,
    ) -> NodeRequirements:
        """Build the requirements of a service version. Its constraints were validated when it was stored.

        Args:
            networks: the node capability each network requires
                (`swarmpy.model.placement.required_capabilities.network_capability`), by id.
        """
        placement = version.task.placement
        constraints = tuple(parse(text) for text in placement.constraints)
        return cls(
            version,
            task_footprint(version),
            constraints,
            needed_capabilities(version.task, networks),
            tuple(filter(None, map(spread_key, placement.preferences))),
            tuple(rule for rule in constraints if rule.key == SERVICE),
            is_start_first,
        )

    @cached_property
    def filters(self) -> tuple[Filter, ...]:
        return _filters_for(self)


Filter = Callable[[NodeRequirements, NodeInfo], PendingReason | None]


def check_ready(_requirements: NodeRequirements, info: NodeInfo) -> PendingReason | None:
    if info.node.takes_tasks_now:
        return None
    if not info.node.is_ready:
        return _NOT_READY
    if not info.node.is_in_service:
        return _NOT_ACTIVE
    if not info.node.is_cordoned:
        return None  # it is outdated, which `check_programs` reports
    cause = Reason.NODE_OFF_MESH if info.node.is_off_mesh else Reason.NODE_NOT_READY
    return PendingReason(info.node.no_tasks_reason, (cause,))


def check_capabilities(requirements: NodeRequirements, info: NodeInfo) -> PendingReason | None:
    message = explain_missing_capabilities(requirements.capabilities, info.capabilities)
    return PendingReason(message, (Reason.MISSING_CAPABILITY,)) if message else None


def check_constraints(requirements: NodeRequirements, info: NodeInfo) -> PendingReason | None:
    for rule in requirements.constraints:
        if not matches(rule, info.node):
            return _CONSTRAINT
    return None


def unmet_constraints(requirements: NodeRequirements, info: NodeInfo) -> Iterator[Constraint]:
    """Yield the constraints that the node's own attributes do not satisfy."""
    return (rule for rule in requirements.constraints if not matches(rule, info.node))


def check_platform(requirements: NodeRequirements, info: NodeInfo) -> PendingReason | None:
    wanted = requirements.version.task.placement.platforms
    if not wanted:
        return None
    have = info.node.description.platform
    if any(p.casefold() in (have.os, f"{have.os}/{have.arch}") for p in wanted):
        return None
    return _PLATFORM


def check_programs(requirements: NodeRequirements, info: NodeInfo) -> PendingReason | None:
    """Check that the node's swarmpy is recent enough, and that the other programs which the task needs work."""
    if info.node.description.is_outdated:
        return _OUTDATED
    is_merged = any(directory.data_volume for directory in requirements.version.sent_directories)  # COMPAT(0.11.0)
    if is_merged and version_key(info.node.description.engine_version) <= version_key(features.LAST_RELEASE):
        return _OUTDATED  # it would mount another volume over the data
    has_primary = requirements.version.task.container.has_primary_check  # COMPAT(0.11.0)
    if has_primary and version_key(info.node.description.engine_version) <= version_key(features.LAST_RELEASE):
        return _OUTDATED  # it would not run the check, so a standby would get traffic
    faults = info.node.description.program_faults
    if not faults or not (blocking := blocking_faults(faults, requirements.version.task)):
        return None
    return PendingReason(f"{blocking[0].program} needs a repair", (Reason.PROGRAM_FAULT,))


def check_resources(requirements: NodeRequirements, info: NodeInfo) -> PendingReason | None:
    """Check that the node has enough free resources for the task's reservations.

    Resources that the task does not reserve are ignored, because the free amount may briefly be negative after a node
    has lost CPUs or memory.
    """
    reserved = requirements.need.reservations
    lacks = info.nano_cpus < reserved.nano_cpus > 0 or info.memory_bytes < reserved.memory_bytes > 0
    lacks = lacks or any(info.lacks_resource(kind, amount) for kind, amount in reserved.generic.items())
    return pending_reasons.RESOURCES if lacks else None


def check_host_ports(requirements: NodeRequirements, info: NodeInfo) -> PendingReason | None:
    taken = any(map(info.is_port_in_use, requirements.need.host_ports))
    return pending_reasons.HOST_PORT if taken else None


def check_max_replicas(requirements: NodeRequirements, info: NodeInfo) -> PendingReason | None:
    cap = requirements.version.task.placement.max_replicas
    return pending_reasons.MAX_REPLICAS if cap and _counted_replicas(requirements, info) >= cap else None


def _counted_replicas(requirements: NodeRequirements, info: NodeInfo) -> int:
    """Return how many of the service's tasks on this node count toward its limit of replicas per node.

    In a start-first update, only tasks with the new task template count, so that old tasks do not block new ones.
    """
    footprint = requirements.need
    return (
        info.of_template[footprint.template] if requirements.is_start_first else info.of_service[footprint.service_id]
    )


def check_service_affinity(requirements: NodeRequirements, info: NodeInfo) -> PendingReason | None:
    """Check service affinity constraints: the node must have, or must not have, a task of the named service."""
    for wanted in requirements.neighbours:
        if any(map(wanted.holds, info.of_name)) != (wanted.sign == "=="):
            if wanted.sign == "==":
                return PendingReason(f"no task of {wanted.value}", (Reason.AFFINITY,))
            return pending_reasons.anti_affinity(wanted.value)
    return None


# The filters are listed in the order in which their reasons are reported. Placing a task can change only the results of
# `DYNAMIC_FILTERS`. `check_programs` comes after the filters for the service's placement settings, so that a task waits
# for a node's missing program only if that node is otherwise suitable.
STATIC_FILTERS: tuple[Filter, ...] = (
    check_ready,
    check_capabilities,
    check_constraints,
    check_platform,
    check_programs,
)
DYNAMIC_FILTERS: tuple[Filter, ...] = (check_resources, check_host_ports, check_max_replicas, check_service_affinity)


def _filters_for(requirements: NodeRequirements) -> tuple[Filter, ...]:
    """Return only the filters that apply: most services have few requirements, and there may be thousands of nodes."""
    footprint, placement = requirements.need, requirements.version.task.placement
    required: dict[Filter, object] = {
        check_constraints: requirements.constraints,
        check_platform: placement.platforms,
        check_resources: footprint.reservations != NO_RESOURCES,
        check_host_ports: footprint.host_ports,
        check_max_replicas: placement.max_replicas,
        check_service_affinity: requirements.neighbours,
    }
    return tuple(test for test in (*STATIC_FILTERS, *DYNAMIC_FILTERS) if required.get(test, True))


def rejection_reason(requirements: NodeRequirements, info: NodeInfo) -> PendingReason | None:
    """Return why a node cannot take one more task of this version, or None if it can."""
    for test in requirements.filters:
        reason = test(requirements, info)
        if reason is not None:
            return reason
    return None


def remaining_capacity(requirements: NodeRequirements, info: NodeInfo, limit: int) -> int:
    """Return how many more tasks of this version an otherwise suitable node can take, at most `limit`."""
    reserved, cap = requirements.need.reservations, requirements.version.task.placement.max_replicas
    if reserved.nano_cpus:
        limit = min(limit, info.nano_cpus // reserved.nano_cpus)
    if reserved.memory_bytes:
        limit = min(limit, info.memory_bytes // reserved.memory_bytes)
    for kind, amount in reserved.generic.items():
        limit = min(limit, info.generic[kind] // amount) if amount else limit
    if cap:
        limit = min(limit, cap - _counted_replicas(requirements, info))
    if requirements.need.host_ports or any(
        rule.sign == "!=" and rule.holds(requirements.version.name) for rule in requirements.neighbours
    ):
        limit = min(limit, 1)
    return max(0, limit)
