"""The checks of requests to convert a swarm to the mesh or to do without it, and a conversion's preview. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.errors import InvalidSpecError, precondition
from swarmpy.manager.membership.restarts import manager_problem, summarize
from swarmpy.manager.mesh import conversion
from swarmpy.manager.operations import holds
from swarmpy.manager.operations.waits import Operations
from swarmpy.manager.policy.remedies import CANCEL_CONVERSION
from swarmpy.manager.reboots import plan as reboot_plan
from swarmpy.manager.reboots import requests as reboot_requests
from swarmpy.manager.store.tables import ATTACHMENTS, NETWORKS, NODES, SERVICES
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.manager.volumes.data_moves import bounded
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.reboot import NodeReboot
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.networking.mesh import MeshImpact, MeshNodeImpact, MeshPhase, MeshSpec, MeshStatus
from swarmpy.model.validate.mesh import check_mesh, with_free_range


def converting(view: StoreView, requested: MeshSpec, now_s: float, *, force: bool) -> Cluster:
    """Return the cluster after a request to convert it. A conversion in progress continues, and a canceled one resumes.

    Raises:
        SwarmError: INVALID_ARGUMENT for invalid settings; FAILED_PRECONDITION if the conversion could not succeed, or
            the request changes settings that nodes already use.
    """
    cluster = get_cluster(view)
    if problems := list(check_mesh(replace(cluster.spec, mesh=requested))):
        raise InvalidSpecError(problems)
    current, status = cluster.spec.mesh, cluster.mesh_status
    if current is None or status.is_canceled:
        Operations(view).admit(holds.of_conversion(view, cluster))
        # If a node is still in the middle of its switch, keep the original start time. The conversion then stays ahead
        # of the reboots that were queued after the cancel.
        has_turn = any(node.mesh and node.mesh.turn for node in view.all(NODES))
        status = replace(status, is_canceled=False, started_at=status.started_at if has_turn else now_s)
    if current is not None:
        requested = replace(requested, address_range=requested.address_range or current.address_range)
        if status.phase is not MeshPhase.PREPARING or any(node.is_on_mesh for node in view.all(NODES)):
            if requested != current:
                raise precondition(
                    f"nodes already use the mesh range {current.address_range} and port {current.port}, so these "
                    "cannot be changed any more"
                )
            is_forced = status.is_forced or (force and status.phase is not MeshPhase.ACTIVE)
            return replace(cluster, mesh_status=replace(status, problems=(), is_forced=is_forced))
    mesh = with_free_range(requested, dict(_taken_ranges(view, cluster)))
    _refuse_published_port(view, mesh.port)
    force = force or status.is_forced
    # If the settings are being changed, the nodes' problems are still about the old ones. The conversion loop checks
    # them later instead.
    if obstacles := [*(conversion.blockers(view) if current is None else ()), *_risks(view, force)]:
        raise precondition(f"the swarm cannot be converted yet: {summarize(obstacles)}")
    status = replace(status, phase=MeshPhase.PREPARING, problems=(), is_forced=force, is_declined=False)
    return replace(cluster, spec=replace(cluster.spec, mesh=mesh), mesh_status=status)


def declined(view: StoreView) -> Cluster:
    """Return the cluster after an admin has chosen to do without the mesh.

    A mesh is turned off only while the swarm has one node, so that no traffic between nodes ever returns to plaintext.

    Raises:
        SwarmError: FAILED_PRECONDITION if the mesh has to stay.
    """
    cluster = get_cluster(view)
    if cluster.spec.mesh is None:
        return replace(cluster, mesh_status=replace(cluster.mesh_status, is_declined=True))
    if cluster.mesh_status.phase is not MeshPhase.ACTIVE:
        raise precondition(f"the swarm is being converted to the mesh: run {CANCEL_CONVERSION.quoted} first")
    node, *others = view.all(NODES)
    if others:
        raise precondition(
            f"the mesh can be turned off only while the swarm has one node, and it has {len(others) + 1}: remove the "
            "others with `swarmpy node rm` first, also those that are down"
        )
    if ":" in node.addr and all(":" in address for address in node.mesh_endpoints):
        raise precondition(f"node {node.name} has only IPv6, so its containers need the mesh: give it an IPv4 address")
    Operations(view).admit(holds.of_conversion(view, cluster))
    key = (node.mesh and node.mesh.public_key) or (node.description.mesh and node.description.mesh.public_key) or ""
    status = MeshStatus(is_declined=True, retired_key=key)
    return replace(cluster, spec=replace(cluster.spec, mesh=None), mesh_status=status)


def canceled(view: StoreView) -> Cluster:
    """Return the cluster after a request to cancel its conversion. Raises FAILED_PRECONDITION if there is none."""
    cluster = get_cluster(view)
    if cluster.mesh_status.phase is MeshPhase.ACTIVE:
        raise precondition("no conversion to the mesh is in progress: see `swarmpy operation ls`")
    return replace(cluster, mesh_status=replace(cluster.mesh_status, is_canceled=True, is_forced=False, problems=()))


def impact(view: StoreView, cluster: Cluster) -> MeshImpact:
    """Return what the rest of a conversion will interrupt, as far as the present placement shows.

    Args:
        cluster: the result of `converting`.
    """
    assert cluster.spec.mesh is not None, "`converting` sets it"
    remaining = [] if cluster.mesh_status.phase is MeshPhase.ACTIVE else view.all(NODES)
    nodes = sorted((node for node in remaining if not (node.mesh and node.mesh.is_active)), key=lambda node: node.name)
    live = [node for node in nodes if not node.is_down]
    warnings = [
        f"node {node.name} is down, so it cannot be tested; when it returns, it has no tasks until it is on the mesh"
        for node in nodes
        if node.is_down
    ]
    warnings += reboot_requests.interruptions(view, live, "switches")
    return MeshImpact(cluster.spec.mesh, tuple(_node_impact(view, node) for node in live), tuple(bounded(warnings)))


def _node_impact(view: StoreView, node: Node) -> MeshNodeImpact:
    return MeshNodeImpact(
        name=node.name,
        tasks={service.name: len(tasks) for service, tasks in reboot_plan.tasks_by_service(view, node)},
        containers=tuple(sorted(row.name for row in view.find(ATTACHMENTS, "node_id", node.id))),
    )


def _refuse_published_port(view: StoreView, port: int) -> None:
    for service in view.all(SERVICES):
        if any((other.published, other.transport) == (port, Transport.UDP) for other in service.spec.endpoint.ports):
            raise precondition(
                f"service {service.name} publishes port {port}/udp, which the mesh would use: choose another port with "
                "--mesh-port"
            )


def _risks(view: StoreView, force: bool) -> Iterator[str]:
    yield from filter(None, (manager_problem(node) for node in view.all(NODES) if not node.is_away_for_reboot))
    for node in conversion.live_nodes(view):
        for conflict in reboot_plan.conflicts(view, node, NodeReboot(is_forced=force)):
            yield f"node {node.name} cannot switch: {conflict}"


def _taken_ranges(view: StoreView, cluster: Cluster) -> Iterator[tuple[str, str]]:
    """Yield the subnets and addresses that the mesh's address range must not overlap, each with a description."""
    for pool in cluster.spec.default_addr_pools:
        yield pool, f"the address pool {pool}"
    for network in view.all(NETWORKS):
        if subnet := network.subnet or network.spec.subnet:
            yield subnet, f"the subnet {subnet} of network {network.name}"
    for node in view.all(NODES):
        for subnet in node.description.subnets:
            yield subnet, f"{subnet}, which node {node.name} has a route to"
        for address in (node.addr, *node.description.addresses, *(() if node.uses_mesh_device else (node.data_addr,))):
            yield address, f"the address {address} of node {node.name}"
