"""The selection of nodes for a ping, and the verdicts on their measurements. Pure."""

from __future__ import annotations

from swarmpy.manager.policy.pair_advice import (
    NodePair,
    explain_black_hole,
    explain_blocked_overlays,
    explain_blocked_udp,
    explain_loss,
    explain_unreachable,
)
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.ping import LOSSY_FROM, PathMeasurement, PingResult, PingStatus


def tested_address(node: Node, *, on_mesh: bool) -> str:
    """Return the address at which a node is tested; empty if it is down or has none."""
    if node.is_down:
        return ""
    if on_mesh or node.is_off_mesh:
        return node.mesh.address if node.mesh is not None and node.mesh.public_key else ""
    return node.data_addr


def can_measure(node: Node) -> bool:
    """Return whether the node can send and acknowledge test datagrams: it is ready, and not outdated."""
    return node.is_ready and not node.description.is_outdated


def untested_node(node: Node, *, on_mesh: bool) -> PingResult | None:
    """Return a result that explains why a node cannot test its own paths to other nodes; None if it can."""
    name = node.name or node.id
    if node.is_down:
        cause, fix = f"{name} is down, so its pairs were not tested", "see `swarmpy alert issues`"
        return PingResult(node.id, name, PingStatus.NODE_DOWN.value, cause=cause, fix=fix)
    if not tested_address(node, on_mesh=on_mesh):
        return failed_node(node, "it has no mesh address", "see `swarmpy alert issues`")
    if node.is_restarting:
        return failed_node(node, "its swarmpyd is restarting")
    if not can_measure(node):
        cause = f"{name} runs an older release, so only the paths to it were tested, without their MTU"
        return PingResult(node.id, name, PingStatus.OLDER_RELEASE.value, cause=cause, fix=f"upgrade {name}")
    return None


def failed_node(node: Node, reason: str, fix: str = "try again") -> PingResult:
    name = node.name or node.id
    return PingResult(node.id, name, PingStatus.NOT_TESTED.value, cause=f"{name} tested no pair: {reason}", fix=fix)


def judge(pair: NodePair, address: str, path: PathMeasurement, spec: ClusterSpec) -> PingResult:
    """Return the ping result for one direction between two nodes."""
    status, (cause, fix) = PingStatus.OK, ("", "")
    if not path.received:
        status, (cause, fix) = PingStatus.UNREACHABLE, explain_unreachable(pair, spec)
    elif path.blocked_overlays:
        status, (cause, fix) = PingStatus.OVERLAY_BLOCKED, explain_blocked_overlays(pair, path.blocked_overlays, spec)
    elif path.mtu is not None and path.mtu.is_black_hole:
        status, (cause, fix) = PingStatus.MTU_BLACK_HOLE, explain_black_hole(pair, path.mtu)
    elif path.received < path.sent and (loss := (path.sent - path.received) / path.sent) >= LOSSY_FROM:
        status, (cause, fix) = PingStatus.LOSSY, explain_loss(pair, loss)
    elif path.mtu is None and can_measure(pair.target):
        status, (cause, fix) = PingStatus.UDP_BLOCKED, explain_blocked_udp(pair)
    source, target = pair.names
    return PingResult(
        source_id=pair.source.id,
        source=source,
        status=status.value,
        target_id=pair.target.id,
        target=target,
        address=address,
        sent=path.sent,
        received=path.received,
        round_trip_s=path.round_trip_s,
        mtu=None if path.mtu is None else path.mtu.largest,
        cause=cause,
        fix=fix,
    )
