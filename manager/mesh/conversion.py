"""Planning of a running swarm's conversion to the mesh, from the cluster's `mesh_status` and the nodes. Pure.

    phase       what happens                                               the phase ends when
    preparing   every node that is up is admitted and sets up its device   every pair of them has passed its test
    switching   one node at a time takes a turn                            every node uses its mesh address

No task is touched while preparing, so a problem there costs nothing. A turn is a reboot (`reboots/plan.py`)
with another middle step: the node's tasks move or stop, it changes its data address instead of rebooting, and the next
node waits until the replicas are back. Tasks cannot stay, since they listen on the old address and have the old MTU.

Nodes that are down come last. Then they lose their former addresses, like a node that joins meanwhile, and get no tasks
until they are on the mesh. All progress is stored, so a new leader continues, and a removed node holds up nothing.

A cancel ends the present turn like a reboot's, and starts no other. If no node has switched, the mesh is removed.
Otherwise the swarm stays half converted until it is resumed, because a node never returns to plaintext.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.operations import holds
from swarmpy.manager.operations.waits import Operations
from swarmpy.manager.raft.types import RaftStatus
from swarmpy.manager.reboots.plan import NodeRebootPlanner, SetReboot, canceled, turn_order
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node, NodeMesh
from swarmpy.model.cluster.reboot import NodeReboot, RebootStep
from swarmpy.model.networking.mesh import MeshPhase, MeshStatus
from swarmpy.model.networking.ping import PingResult
from swarmpy.model.placement.desired_slots import reports_shutdown

MAX_PROBLEMS: Final = 20


def live_nodes(view: StoreView) -> list[Node]:
    return sorted((node for node in view.all(NODES) if not node.is_down), key=lambda node: node.name)


def is_blocked(view: StoreView) -> bool:
    """Return whether the conversion must wait for another operation before it switches any node to the mesh."""
    return Operations(view).blocker(holds.of_conversion(view, get_cluster(view))) is not None


def blockers(view: StoreView) -> Iterator[str]:
    """Yield what an admin has to fix before any node may switch."""
    if refusal := Operations(view).refusal(holds.of_conversion(view, get_cluster(view))):
        yield refusal
    for node in live_nodes(view):
        if node.mesh_problem:
            yield f"node {node.name} cannot join the mesh: {node.mesh_problem}"


def unprepared(view: StoreView) -> Iterator[str]:
    """Yield a message for each node that is expected to set up its device, but has not."""
    for node in live_nodes(view):
        if node.is_restarting or not node.is_prepared_for_mesh:
            yield f"node {node.name} has not set up its WireGuard device: see `journalctl -u swarmpyd` there"


def identities(view: StoreView) -> dict[str, tuple[str, str]]:
    """Return the mesh address and key of each node that is up, by id. If these change, connectivity is tested again."""
    return {node.id: (node.mesh.address, node.mesh.public_key) for node in live_nodes(view) if node.mesh is not None}


def pair_problems(failures: Iterable[PingResult]) -> list[str]:
    """Return one message for each pair of nodes that failed the ping, even if it fails in both directions."""
    by_pair: dict[frozenset[str], str] = {}
    for failure in failures:
        by_pair.setdefault(frozenset((failure.source_id, failure.target_id)), f"{failure.cause}: {failure.fix}")
    return list(by_pair.values())


def bounded_problems(problems: Collection[str]) -> tuple[str, ...]:
    hidden = len(problems) - MAX_PROBLEMS
    return (*list(problems)[:MAX_PROBLEMS], *([f"and {hidden} more problems"] if hidden > 0 else []))


def next_change(view: StoreView, raft: RaftStatus, now_s: float) -> Node | Cluster | None:
    """Return the next row to store while nodes are switching or after a cancel; None if the conversion must wait."""
    cluster = get_cluster(view)
    status = cluster.mesh_status
    if status.phase is not MeshPhase.SWITCHING and not status.is_canceled:
        return None
    remaining = []
    for node in view.all(NODES):
        if node.mesh is None:  # a node that is joining gets no tasks until it is on the mesh, so it need not switch
            continue
        if node.mesh.turn is not None:
            turn = NodeRebootPlanner(view, raft, node, node.mesh.turn, now_s, holds.of_conversion(view, cluster))
            mesh = _advance(turn, node.mesh, status)
            return None if mesh == node.mesh else replace(node, mesh=mesh)
        if not node.mesh.is_active:
            remaining.append((node, node.mesh))
    if status.is_canceled and not any(
        node.uses_mesh_device or (node.mesh and node.mesh.is_active) for node in view.all(NODES)
    ):
        return replace(cluster, spec=replace(cluster.spec, mesh=None), mesh_status=MeshStatus())
    if not remaining:
        return replace(cluster, mesh_status=MeshStatus(last_address=status.last_address))
    if status.is_canceled or is_blocked(view):
        return None
    node, mesh = min(remaining, key=lambda pair: turn_order(pair[0], raft))
    if node.is_down:
        return replace(node, mesh=mesh.as_required())
    waiting = NodeReboot(step=RebootStep.WAITING, revision=view.revision, since=now_s, is_forced=status.is_forced)
    return replace(node, mesh=replace(mesh, turn=waiting))


def _advance(turn: NodeRebootPlanner, mesh: NodeMesh, status: MeshStatus) -> NodeMesh:
    if status.is_canceled and not turn.reboot.is_canceled:
        return replace(mesh, turn=canceled(turn.view, turn.node, turn.reboot, turn.now_s))
    if turn.reboot.is_forced != status.is_forced:
        return replace(mesh, turn=replace(turn.reboot, is_forced=status.is_forced))
    if (change := _next_step(turn)) is None:
        return mesh
    is_switching = change.reboot is not None and change.reboot.step is RebootStep.REBOOTING
    return replace(mesh, turn=change.reboot, is_active=mesh.is_active or is_switching)


def _next_step(turn: NodeRebootPlanner) -> SetReboot | None:
    node, step = turn.node, turn.reboot.step
    if step is RebootStep.RECOVERING:
        return turn.recover()
    if node.is_on_mesh:
        return turn.proceed(RebootStep.RECOVERING)
    if node.is_down and step is RebootStep.WAITING:
        return turn.proceed(None)
    if step is RebootStep.REBOOTING:
        return turn.proceed(step, [f"waits for the node to use its mesh address{_cause(node)}"])
    if not node.is_ready or reports_shutdown(node):
        return turn.proceed(step, ["waits for the node to come back"])
    if node.mesh_problem or not node.is_prepared_for_mesh:
        return turn.proceed(step, [f"waits for the node to set up its WireGuard device{_cause(node)}"])
    return turn.vacate()


def _cause(node: Node) -> str:
    problem = "it is down" if node.is_down else node.mesh_problem
    return problem and f": {problem}"
