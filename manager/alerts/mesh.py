"""Issues about the encrypted mesh between nodes: a node cannot use it, or the cluster's switch to it is stuck. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.alerts.programs import has_fault
from swarmpy.manager.policy.remedies import CANCEL_CONVERSION
from swarmpy.manager.store.tables import MANAGERS, NODES
from swarmpy.manager.store.view import StoreView, find_cluster
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity, issue_key
from swarmpy.model.cluster.host_programs import ProgramUse
from swarmpy.model.cluster.node import Node, NodeMesh
from swarmpy.model.networking.mesh import MeshDriver

JOIN_GRACE_S: Final = 30.0
"""How long a node that reports no problem may take to come onto the mesh."""
TURN_STUCK_S: Final = 600.0
_FOLLOW: Final = "`swarmpy swarm update --mesh` shows the progress"


def mesh_issues(view: StoreView, now_s: float) -> Iterator[ClusterIssue]:
    cluster = find_cluster(view)
    if cluster is None:
        return
    for node in view.all(NODES):
        if node.mesh is not None:
            yield from _node_issues(node, node.mesh, now_s)
        elif cluster.spec.mesh is None and node.uses_mesh_device and not node.is_down:
            cause = "the swarm was restored from a snapshot that was saved before its conversion"
            fix = "run `swarmpy swarm update --mesh`, with the former `--mesh-range` and `--mesh-port` if you set them"
            yield _issue(node, Condition.MESH_FAILED, "is on a mesh that the swarm does not know", cause, fix)
    leaders = (node for node in view.find(NODES, "group", MANAGERS) if node.manager and node.manager.leader)
    if (problems := cluster.mesh_status.problems) and (leader := next(leaders, None)):
        cause = problems[0] + (f"; and {len(problems) - 1} more" if len(problems) > 1 else "")
        fix = "fix that, and the conversion continues; `swarmpy swarm update --mesh` lists all problems"
        issue = _stuck_conversion(leader, "cannot start the switch to the mesh", cause, fix)
        # The key names no node, so it survives a leader change.
        yield replace(issue, key=issue_key(Condition.MESH_CONVERSION_STUCK, cluster.id))


def _node_issues(node: Node, mesh: NodeMesh, now_s: float) -> Iterator[ClusterIssue]:
    if mesh.turn is not None and mesh.turn.message and now_s - mesh.turn.since >= TURN_STUCK_S:
        cause, fix = f"its switch {mesh.turn.message}", f"fix what it waits for, and it continues; {_FOLLOW}"
        issue = _stuck_conversion(node, "holds up the conversion to the mesh", cause, fix)
        yield replace(issue, since=mesh.turn.since)
    if node.is_down or (node.is_on_mesh and has_fault(node, ProgramUse.MESH)):
        return
    fix = f"fix that on {node.name}, which then continues by itself"
    if node.is_off_mesh and (node.mesh_problem or now_s - node.updated_at >= JOIN_GRACE_S):
        cause = node.mesh_problem
        if not cause:
            cause = "it has not switched to its mesh address"
            fix = f"check that the mesh's UDP port is open, and read `journalctl -u swarmpyd` on {node.name}"
        yield _issue(node, Condition.MESH_FAILED, "is not on the mesh, so it has no tasks or ports", cause, fix)
    elif node.is_on_mesh and node.mesh_problem:
        yield _issue(node, Condition.MESH_FAILED, "has a problem with the mesh", node.mesh_problem, fix)
    if node.description.mesh is not None and node.description.mesh.driver is MeshDriver.USERSPACE and mesh.address:
        cause = "its kernel has no WireGuard module, and wireguard-go is slower and takes more CPU"
        fix = f"install a kernel with the module on {node.name}, and reboot it"
        yield _issue(node, Condition.MESH_IN_USERSPACE, "runs the mesh with wireguard-go", cause, fix)


def _stuck_conversion(node: Node, summary: str, cause: str, fix: str) -> ClusterIssue:
    fix = f"{fix}; or run {CANCEL_CONVERSION.quoted}"
    return replace(_issue(node, Condition.MESH_CONVERSION_STUCK, summary, cause, fix), remedies=(CANCEL_CONVERSION,))


def _issue(node: Node, condition: Condition, summary: str, cause: str, fix: str) -> ClusterIssue:
    return ClusterIssue(
        key=issue_key(condition, node.id),
        severity=(Severity.CRITICAL if condition is Condition.MESH_FAILED else Severity.WARNING).value,
        kind="node",
        object_id=node.id,
        name=node.name,
        summary=f"node {node.name or node.id} {summary}",
        cause=cause,
        fix=fix,
        condition=condition.value,
    )
