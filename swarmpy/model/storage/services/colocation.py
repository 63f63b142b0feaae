"""Predictions of whether a set of services will run on one node, and of what would keep them apart."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from swarmpy.model.cluster import constraints
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.endpoints import PublishMode, addresses_conflict
from swarmpy.model.spec.service_spec import PortSpec, ServiceSpec
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.mounts import is_single_replica
from swarmpy.model.storage.services.shared_volumes import (
    LOCAL_PATHS_LABEL,
    SPREAD_EDIT,
    are_kept_apart,
    can_run_on,
    covers,
    gathering_mounts,
    listed_in,
    may_run_apart,
    peak_tasks,
    shareable_volumes,
    sharing_services,
    total_reservations,
    writes_to,
)
from swarmpy.model.storage.volume_claim import source_label


class Obstacle(NamedTuple):
    """A reason why a service cannot share a node with its group.

    `has_copies` means that the tasks have separate copies already, whatever the service's settings.
    """

    service: str
    problem: str
    fix: str
    has_copies: bool = False

    def describe(self, group: Sequence[ServiceSpec], nodes: Collection[Node]) -> str:
        """Return the problem, its consequence and the fix, to follow the word "but"."""
        spec = next(spec for spec in group if spec.name == self.service)
        is_apart = self.has_copies or may_run_apart(spec, group, nodes)
        consequence = "they will see different files" if is_apart else "a task that does not fit will wait"
        return f"{self.problem}, so {consequence}: {self.fix}; if their files may differ, set {SPREAD_EDIT}"


def available_nodes(nodes: Iterable[Node]) -> list[Node]:
    """Return the nodes that are in service, in order of name."""
    return sorted((node for node in nodes if node.is_in_service), key=lambda node: node.name)


def eligible_nodes(spec: ServiceSpec, nodes: Collection[Node]) -> Collection[Node]:
    """Return the nodes on which a new task could start now or, if there are none, those on which it might later."""
    rules = [constraints.parse(text) for text in spec.task.placement.constraints]
    matching = [node for node in nodes if all(constraints.matches(rule, node) for rule in rules)] or nodes
    return [node for node in matching if node.is_ready and node.is_in_service] or matching


def common_nodes(specs: Sequence[ServiceSpec], nodes: Iterable[Node]) -> list[Node]:
    """Return the nodes on which each of the services may run."""
    return [node for node in nodes if all(can_run_on(spec, node) for spec in specs)]


def pin_constraint(node: Node) -> str:
    """Return the constraint that selects a node."""
    return f"node.hostname=={node.description.hostname}" if node.description.hostname else f"node.id=={node.id}"


def follows(spec: ServiceSpec, other: ServiceSpec) -> bool:
    """Return whether a service has the constraint that keeps it on the nodes of another service."""
    return _names(spec, "==", other) is not None


def are_kept_together(specs: Sequence[ServiceSpec], nodes: Sequence[Node]) -> bool:
    """Return whether the services' own constraints force all of their schedulable tasks onto a single node."""
    if len({node.id for spec in specs for node in nodes if can_run_on(spec, node)}) <= 1:
        return True
    anchors = [spec for spec in specs if not any(follows(spec, other) for other in specs if other is not spec)]
    if len({node.id for spec in anchors for node in nodes if can_run_on(spec, node)}) <= 1:
        return True
    return len(anchors) == 1 and not anchors[0].mode.kind.is_global and peak_tasks(anchors[0]) <= 1


def newly_held(
    before: Sequence[ServiceSpec],
    after: Sequence[ServiceSpec],
    others: Sequence[ServiceSpec],
    directories: Collection[str],
    nodes: Collection[Node],
) -> Iterator[tuple[ServiceSpec, str]]:
    """Yield the services whose replicas a change would put on one node unasked, each with the source that does so.

    Replicas that have written to that source already keep their nodes' copies.

    Args:
        before, after: the services of a stack, with their automatic volumes.
        others: the services of other stacks.
    """
    old = {spec.name: spec for spec in before}
    held, was_held = (_holding_sources(specs, others, directories, nodes) for specs in (after, before))
    for spec in after:
        if not held[spec.name] or was_held.get(spec.name, True) or spec.mode.kind.is_job or is_single_replica(spec):
            continue
        has_copies = any(writes_to(old[spec.name], source) for source in held[spec.name])
        if not has_copies and not any(_replica_obstacles(spec)) and len(common_nodes((spec,), nodes)) > 1:
            yield spec, held[spec.name][0]


def collapse_problem(
    spec: ServiceSpec,
    source: str,
    users: Iterable[ServiceSpec],
    placed: Mapping[str, Collection[str]],
    nodes: Collection[Node],
) -> str:
    """Return why a service from `newly_held` is refused; empty if it is not running on several nodes.

    Args:
        users: the services that may write to `source`.
        placed: by service name, the ids of the nodes that have its tasks.
    """
    if len(own := placed.get(spec.name, ())) < 2:
        return ""
    writers = [other.name for other in users if other.name != spec.name and writes_to(other, source)]
    with_data = {node_id for name in writers for node_id in placed.get(name, ())}
    home = min(common_nodes((spec,), nodes), key=lambda node: (node.id not in with_data, node.id not in own, node.name))
    read_only = "" if writers or not writes_to(spec, source) else "mount it with `:ro` if they only read it, or "
    return (
        f"runs on {len(own)} nodes, and {source_label(source)} would move all its replicas to one: to keep them "
        f"spread, {read_only}set {SPREAD_EDIT} if their files may differ; to run them on one node, add the constraint "
        f"`{pin_constraint(home)}`"
    )


def _holding_sources(
    specs: Sequence[ServiceSpec], others: Sequence[ServiceSpec], directories: Collection[str], nodes: Collection[Node]
) -> dict[str, list[str]]:
    """Return, by service name, the volumes and paths that keep all its replicas on one node."""
    shared = {volume for group in sharing_services(specs, directories, nodes) for volume in group.volumes}
    return {
        spec.name: [
            source
            for source in shareable_volumes(spec, {*directories, *listed_in(spec, LOCAL_PATHS_LABEL)})
            if source in shared
            or source in gathering_mounts(spec, listed_in(spec, LOCAL_PATHS_LABEL))
            or any(writes_to(other, source) and not are_kept_apart(spec, other, nodes) for other in others)
        ]
        for spec in specs
    }


def obstacles(
    specs: Sequence[ServiceSpec], nodes: Collection[Node], placed: Mapping[str, Collection[str]]
) -> Iterator[Obstacle]:
    """Yield the reasons why the tasks of a group of services that share volumes cannot all run on one node.

    Args:
        placed: maps each service's name to the ids of the nodes that have its tasks. It may have extra keys that name
            none of `specs`; the nodes under those keys are treated as holding the group's data.
    """
    for number, spec in enumerate(specs):
        yield from _replica_obstacles(spec)
        for other in specs[:number]:
            yield from _pair_obstacles(spec, other)
    with_data = data_nodes(specs, nodes, placed)
    if len(with_data) > 1:
        names = ", ".join(node.name for node in with_data)
        fix = (
            f"merge the copies on one node, such as {with_data[0].name}, and give each of these services the "
            f"constraint {pin_constraint(with_data[0])}"
        )
        problem = f"the nodes {names} each have their own data, which is never moved"
        yield Obstacle(specs[0].name, problem, fix, has_copies=True)
    elif with_data and (misfits := [spec for spec in specs if not can_run_on(spec, with_data[0])]):
        for spec in misfits if len(misfits) < len(specs) or not common_nodes(specs, nodes) else ():
            fix = "change its constraints or platform, or first move the data with `swarmpy volume move`"
            yield Obstacle(spec.name, f"it cannot run on node {with_data[0].name}, which has the data", fix)
    else:
        yield from _node_obstacles(specs, with_data or available_nodes(nodes))
    for spec in specs if len(with_data) == 1 else ():
        if set(placed.get(spec.name, ())) - {with_data[0].id} and can_run_on(spec, with_data[0]):
            problem = f"it runs apart from the data on node {with_data[0].name} until its tasks are replaced"
            yield Obstacle(spec.name, problem, f"run `swarmpy service restart {spec.name}`", has_copies=True)


def data_nodes(
    specs: Sequence[ServiceSpec], nodes: Iterable[Node], placed: Mapping[str, Collection[str]]
) -> list[Node]:
    """Return the nodes that hold the services' data, in order of name. See `obstacles` for `placed`."""
    readers = {spec.name for spec in specs if not mounts_of(spec.task).local}
    node_ids = {node_id for name, found in placed.items() if name not in readers for node_id in found}
    return sorted((node for node in nodes if node.id in node_ids), key=lambda node: node.name)


def _replica_obstacles(spec: ServiceSpec) -> Iterator[Obstacle]:
    if (count := peak_tasks(spec)) < 2:
        return
    apart = f"spreads its {count} replicas over several nodes"
    if 0 < (limit := spec.task.placement.max_replicas) < count:
        yield Obstacle(spec.name, f"its limit of {limit} per node {apart}", "remove that limit")
    if ports := _host_ports(spec):
        fix = "publish the port in ingress mode, or run one replica"
        yield Obstacle(spec.name, f"its host-mode port {ports[0].published} {apart}", fix)
    if rule := _names(spec, "!=", spec):
        yield Obstacle(spec.name, f"its constraint {rule} {apart}", "remove that constraint")


def _pair_obstacles(spec: ServiceSpec, other: ServiceSpec) -> Iterator[Obstacle]:
    for port in _host_ports(spec):
        same = (
            other_port
            for other_port in _host_ports(other)
            if (other_port.published, other_port.transport) == (port.published, port.transport)
        )
        if any(addresses_conflict(other_port.address, port.address) for other_port in same):
            problem = f"{other.name} also publishes port {port.published} in host mode"
            yield Obstacle(spec.name, problem, "publish another port")
    for avoiding, avoided in ((spec, other), (other, spec)):
        if rule := _names(avoiding, "!=", avoided):
            yield Obstacle(
                avoiding.name, f"its constraint {rule} keeps it away from {avoided.name}", "remove that constraint"
            )


def _node_obstacles(specs: Sequence[ServiceSpec], nodes: Sequence[Node]) -> Iterator[Obstacle]:
    """Yield the reasons why no node suits the whole group. Yield nothing if a service cannot run on any node at all."""
    for spec in specs:
        if not any(can_run_on(spec, node) for node in nodes):
            return
    for number, spec in enumerate(specs):
        if not (nodes := common_nodes((spec,), nodes)):
            problem = f"no node suits both it and {', '.join(other.name for other in specs[:number])}"
            yield Obstacle(spec.name, problem, "give these services constraints and platforms that one node meets")
            return
    reserved, sizes = total_reservations(specs), [node.description.resources for node in nodes]
    if not any(covers(size.nano_cpus, size.memory_bytes, reserved) for size in sizes):
        where = f"node {nodes[0].name}" if len(nodes) == 1 else "any node"
        yield Obstacle(specs[0].name, f"together they reserve more than {where} has", "lower their reservations")


def _host_ports(spec: ServiceSpec) -> list[PortSpec]:
    return [port for port in spec.endpoint.ports if port.mode is PublishMode.HOST and port.published]


def _names(spec: ServiceSpec, sign: str, other: ServiceSpec) -> constraints.Constraint | None:
    """Return the constraint `service==other` or `service!=other`, if the spec has it."""
    rules = map(constraints.parse, spec.task.placement.constraints)
    return next((r for r in rules if r.key == constraints.SERVICE and r.sign == sign and r.holds(other.name)), None)
