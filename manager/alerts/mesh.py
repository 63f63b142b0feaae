"""Issues about the encrypted mesh between nodes: it is missing, a node cannot use it, or a switch is stuck. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from ipaddress import ip_address
from typing import Final

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import Owner, new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.programs import has_fault
from swarmpy.manager.policy.remedies import CANCEL_CONVERSION, CONVERT_TO_MESH, DECLINE_MESH
from swarmpy.manager.store.tables import MANAGERS, NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView, find_cluster
from swarmpy.manager.volumes.data_moves import has_no_other_node
from swarmpy.manager.volumes.groups import stays_with_volumes
from swarmpy.manager.volumes.kept_files import stays_with_files
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.host_programs import ProgramUse
from swarmpy.model.cluster.node import Node, NodeMesh
from swarmpy.model.networking.mesh import DEFAULT_MESH_PORT, MeshDriver, MeshReport
from swarmpy.model.workload.service import Service
from swarmpy.util.addresses import is_ip_address

JOIN_GRACE_S: Final = 30.0
"""How long a node that reports no problem may take to come onto the mesh."""
TURN_STUCK_S: Final = 600.0
_MAX_NAMES: Final = 20
_FOLLOW: Final = "`swarmpy swarm update --mesh` shows the progress"


def mesh_issues(observed: Observations) -> Iterator[ClusterIssue]:
    view = observed.view
    if (cluster := find_cluster(view)) is None:
        return
    nodes = view.all(NODES)
    if _awaits_choice(cluster, nodes):
        yield _missing_mesh(view, cluster, nodes)
    for node in nodes:
        if node.mesh is not None:
            yield from _node_issues(node, node.mesh, observed.now, is_alone=len(nodes) == 1)
        elif cluster.spec.mesh is None and _uses_unknown_mesh(cluster, node):
            cause = "the swarm was restored from a snapshot that was saved before its conversion"
            fix = "run `swarmpy swarm update --mesh`, with the former `--mesh-range` and `--mesh-port` if you set them"
            yield _failure(node, "is on a mesh that the swarm does not know", cause, fix)
    leaders = (node for node in view.find(NODES, "group", MANAGERS) if node.manager and node.manager.leader)
    if (problems := cluster.mesh_status.problems) and (leader := next(leaders, None)):
        cause = problems[0] + (f"; and {len(problems) - 1} more" if len(problems) > 1 else "")
        fix = "fix that, and the conversion continues; `swarmpy swarm update --mesh` lists all problems"
        summary, found = "cannot start the switch to the mesh", _for_stuck_conversion(cause, fix)
        # The key names no node, so it survives a leader change.
        yield new_issue(Condition.MESH_CONVERSION_STUCK, leader, summary, found, key_id=cluster.id)


def _uses_unknown_mesh(cluster: Cluster, node: Node) -> bool:
    is_leaving = (node.description.mesh or MeshReport()).public_key == cluster.mesh_status.retired_key
    return node.uses_mesh_device and not node.is_down and not is_leaving


def _awaits_choice(cluster: Cluster, nodes: Collection[Node]) -> bool:
    """Return whether traffic crosses a network unencrypted, and no admin has accepted that."""
    if cluster.spec.mesh is not None or cluster.mesh_status.is_declined:
        return False
    addresses = (node.data_addr for node in nodes if not node.uses_mesh_device)
    return len(nodes) > 1 and any(is_ip_address(text) and not ip_address(text).is_loopback for text in addresses)


def _missing_mesh(view: StoreView, cluster: Cluster, nodes: Collection[Node]) -> ClusterIssue:
    steps = [f"allow {DEFAULT_MESH_PORT}/udp between the nodes"] * (not cluster.spec.firewall)
    if unready := next((node for node in nodes if node.mesh_problem), None):
        steps.append(f"prepare each node ({unready.name}: {unready.mesh_problem})")
    names = sorted(service.name for service in view.all(SERVICES) if _cannot_move(view, service))
    shown = ", ".join(names[:_MAX_NAMES]) + (f" and {len(names) - _MAX_NAMES} more" if len(names) > _MAX_NAMES else "")
    stops = f", and stops those of {shown} while their node switches" if names else ""
    convert = ", then ".join((*steps, f"run {CONVERT_TO_MESH.quoted}"))
    found = IssueAdvice(
        "the swarm has no mesh, so requests, cookies and passwords cross the network in clear",
        f"{convert}. It asks first, replaces every task, one node at a time{stops}. "
        f"To do without the mesh, run {DECLINE_MESH.quoted}",
        (CONVERT_TO_MESH, DECLINE_MESH),
    )
    owner, subject = Owner("swarm", cluster.id, cluster.spec.name), "application traffic between nodes"
    return new_issue(Condition.MESH_MISSING, owner, "is not encrypted", found, subject=subject)


def _cannot_move(view: StoreView, service: Service) -> bool:
    """Return whether a service's tasks stop while their node switches. One task stands for all, to keep this cheap."""
    task = next((task for task in view.find(TASKS, "service_id", service.id) if task.is_endpoint), None)
    if task is None or (node := view.get(NODES, task.node_id)) is None:
        return False
    version = view.get(SERVICE_VERSIONS, task.service_version_id)
    has_data = stays_with_files(view, task) or (version is not None and stays_with_volumes(view, version))
    return has_data or service.spec.mode.kind.is_global or has_no_other_node(view, service, node)


def _node_issues(node: Node, mesh: NodeMesh, now_s: float, *, is_alone: bool) -> Iterator[ClusterIssue]:
    if mesh.turn is not None and mesh.turn.message and now_s - mesh.turn.since >= TURN_STUCK_S:
        cause, fix = f"its switch {mesh.turn.message}", f"fix what it waits for, and it continues; {_FOLLOW}"
        summary, found = "holds up the conversion to the mesh", _for_stuck_conversion(cause, fix)
        yield new_issue(Condition.MESH_CONVERSION_STUCK, node, summary, found, since=mesh.turn.since)
    if node.is_down or (node.is_on_mesh and has_fault(node, ProgramUse.MESH)):
        return
    fix = f"fix that on {node.name}, which then continues by itself"
    if node.is_off_mesh and (node.mesh_problem or now_s - node.updated_at >= JOIN_GRACE_S):
        cause = node.mesh_problem
        if not cause:
            cause = "it has not switched to its mesh address"
            fix = f"check that the mesh's UDP port is open, and read `journalctl -u swarmpyd` on {node.name}"
        yield _failure(node, "is not on the mesh, so it has no tasks or ports", cause, fix)
    elif node.is_on_mesh and node.mesh_problem:
        yield _failure(node, "has a problem with the mesh", node.mesh_problem, fix)
    if (node.description.mesh or MeshReport()).driver is MeshDriver.USERSPACE and mesh.address and not is_alone:
        cause = "its kernel has no WireGuard module, and wireguard-go is slower and takes more CPU"
        fix = f"install a kernel with the module on {node.name}, and reboot it"
        yield new_issue(Condition.MESH_IN_USERSPACE, node, "runs the mesh with wireguard-go", IssueAdvice(cause, fix))


def _for_stuck_conversion(cause: str, fix: str) -> IssueAdvice:
    return IssueAdvice(cause, f"{fix}; or run {CANCEL_CONVERSION.quoted}", (CANCEL_CONVERSION,))


def _failure(node: Node, summary: str, cause: str, fix: str) -> ClusterIssue:
    return new_issue(Condition.MESH_FAILED, node, summary, IssueAdvice(cause, fix), Severity.CRITICAL)
