"""The check of a service's placement against the nodes. No I/O.

Nodes can join and get labels after a deploy, so only constraints that contradict each other are an error, and
too few nodes only if the file says so.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from swarmpy.compose.order import StackService
from swarmpy.errors import Problem
from swarmpy.model.cluster import constraints
from swarmpy.model.cluster.constraints import Constraint
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import ModeKind, NodeRole, enum_name
from swarmpy.util.units import human_bytes

_CONSTRAINTS: Final = "task.placement.constraints"


def impossible_constraints(spec: ServiceSpec) -> Iterator[Problem]:
    """Yield the constraints that no node can ever meet, unless the service is scaled to zero."""
    if spec.mode.kind is ModeKind.REPLICATED and not spec.mode.replicas:
        return
    rules = _node_rules(spec)
    for number, rule in rules.items():
        if rule.sign != "==" or rule.pattern is not None or rule.key == "node.ip":
            continue
        if rule.key == "node.role" and not any(rule.holds(enum_name(role)) for role in NodeRole):
            yield Problem(f"{_CONSTRAINTS}[{number}]", f"no node can meet {rule}: write manager or worker")
        elif other := next((other for other in rules.values() if _excludes(other, rule)), None):
            fix = "a node must meet all constraints; remove one, or allow several values with KEY==a|b"
            yield Problem(f"{_CONSTRAINTS}[{number}]", f"no node can meet both {rule} and {other}: {fix}")
            return


def unmet_placement(spec: ServiceSpec, nodes: Sequence[Node]) -> Problem | None:
    """Return why some tasks could not be scheduled, even if all current nodes were up and ran nothing else."""
    nodes = [node for node in nodes if node.description.hostname]
    if not nodes or spec.mode.kind.is_global or (spec.mode.kind is ModeKind.REPLICATED and not spec.mode.replicas):
        return None
    for number, rule in _node_rules(spec).items():
        nodes = [node for node in nodes if constraints.matches(rule, node)]
        if not nodes:
            return Problem(f"{_CONSTRAINTS}[{number}]", f"no node meets {rule}, so the tasks wait: {_advice(rule)}")
    return _unmet_reservation(spec, nodes) or _too_few_nodes(spec, len(nodes))


def missing_nodes(service: StackService, nodes: Sequence[Node]) -> Iterator[Problem]:
    """Yield the refusal of a service with `if_too_few_nodes` if its replicas cannot all start now."""
    rules = _node_rules(service.spec).values()
    count = sum(node.is_in_service and all(constraints.matches(rule, node) for rule in rules) for node in nodes)
    if _too_few_nodes(service.spec, count):
        shortage = f"its {service.spec.mode.replicas} replicas need more nodes than the {count} that can run them now"
        yield Problem("mode.replicas", f"{shortage}: add nodes, or {service.if_too_few_nodes}")


def _node_rules(spec: ServiceSpec) -> dict[int, Constraint]:
    rules = enumerate(map(constraints.parse, spec.task.placement.constraints))
    return {number: rule for number, rule in rules if rule.key != constraints.SERVICE}


def _excludes(rule: Constraint, required: Constraint) -> bool:
    return rule.key == required.key and rule.sign in ("==", "!=") and rule.holds(required.value) != (rule.sign == "==")


def _advice(rule: Constraint) -> str:
    label = rule.key.removeprefix("node.labels.")
    if label != rule.key and rule.sign == "==" and rule.pattern is None:
        return f"run `swarmpy node update --label-add {label}={rule.value} NODE`, or remove the constraint"
    return "add such a node, or remove the constraint"


def _unmet_reservation(spec: ServiceSpec, nodes: Sequence[Node]) -> Problem | None:
    wanted, sizes = spec.task.reservations, [node.description.resources for node in nodes]
    advice = "so the tasks wait: reserve less, or add a larger node"
    if wanted.memory_bytes > (memory_bytes := max(size.memory_bytes for size in sizes)):
        message = f"its largest node has {human_bytes(memory_bytes)} of memory, {advice}"
        return Problem("task.reservations.memory_bytes", message)
    if wanted.nano_cpus > (nano_cpus := max(size.nano_cpus for size in sizes)):
        return Problem("task.reservations.nano_cpus", f"its largest node has {nano_cpus / 1e9:g} CPUs, {advice}")
    return None


def _too_few_nodes(spec: ServiceSpec, count: int) -> Problem | None:
    if spec.mode.kind is not ModeKind.REPLICATED:
        return None
    has_host_port = any(port.published and port.mode is PublishMode.HOST for port in spec.endpoint.ports)
    per_node = 1 if has_host_port else spec.task.placement.max_replicas
    if not per_node or spec.mode.replicas <= per_node * count:
        return None
    cause = "a port in host mode" if has_host_port else "max_replicas_per_node"
    message = f"because of {cause}, its nodes can run only {per_node * count} of its replicas: use fewer, or add nodes"
    return Problem("mode.replicas", message)
