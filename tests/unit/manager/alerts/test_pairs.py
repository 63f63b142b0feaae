"""The issues of broken pairs of nodes."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.manager.alerts.issues import DetectedIssues, find_issues
from swarmpy.manager.alerts.observations import FaultReport, Observations
from swarmpy.manager.alerts.policy import IssueTimers
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.cluster.reboot import NodeReboot, RebootStep
from swarmpy.model.networking.mesh import MeshReport, MeshSpec
from swarmpy.model.networking.ping import MAX_PEER_FAULTS, OverlayKind, PathMtu, PeerFault
from swarmpy.model.states import NodeState
from tests.support.ping_nodes import node, with_mesh
from tests.support.store import put, running_store

NOW = 10_000.0
NODE1, NODE2, NODE3 = node(1), node(2), node(3)
KEY = "peers_unreachable/n2"
HEALTHY = FaultReport(())


def silent(*numbers: int, for_s: float = 60.0, age_s: float = 0.0) -> FaultReport:
    return FaultReport([PeerFault(f"n{number}", for_s) for number in numbers[:MAX_PEER_FAULTS]], age_s)


async def find(nodes: list[Node], reports: dict[str, FaultReport], *, fill: bool = True) -> DetectedIssues:
    """Return the findings about pairs. With `fill`, the other nodes report no fault."""
    spec = ClusterSpec(mesh=MeshSpec("10.253.0.0/20") if nodes[0].mesh else None)
    async with running_store() as store:
        await put(store, CLUSTERS, Cluster(id="c", spec=spec))
        await put(store, NODES, *nodes)
        others = {one.id: HEALTHY for one in nodes if fill}
        found = find_issues(Observations(store.view(), NOW, peer_faults=others | reports))
    found.issues = [
        issue for issue in found.issues if issue.condition in ("peers_unreachable", "mtu_black_hole", "packet_loss")
    ]
    return found


async def test_closed_port_is_an_issue_of_the_node_that_does_not_answer() -> None:
    [issue] = (await find([NODE1, NODE2, NODE3], {"n1": silent(2)})).issues
    assert (issue.key, issue.summary, issue.since) == (KEY, "node node2 is cut off from node1", NOW - 60)
    assert issue.cause == "node1 gets no answer from node2 at 10.0.0.2, port 29997/tcp"
    assert issue.fix.startswith("open ports 20000-29999 (tcp and udp) and 4789/udp between node1 and node2")


@pytest.mark.parametrize(
    ("nats", "cause", "fix"),
    [
        (("", ""), "through the mesh", "open port 4788/udp on node2 (10.0.0.2) and node1 (10.0.0.1);"),
        (("", "192.0.2.2"), "through the mesh", "open port 4788/udp on node1 (10.0.0.1);"),
        (("192.0.2.1", "192.0.2.2"), "both are behind NAT", "open and forward port 4788/udp to node1 at 192.0.2.1, or"),
    ],
)
async def test_fix_on_the_mesh_depends_on_nat(nats: tuple[str, str], cause: str, fix: str) -> None:
    nodes = [with_mesh(NODE1, nat=nats[0]), with_mesh(NODE2, nat=nats[1])]
    [issue] = (await find(nodes, {"n1": silent(2), "n2": silent(1)})).issues
    assert issue.cause.endswith(cause)
    assert issue.fix.startswith(fix)


async def test_fix_on_the_mesh_is_not_a_port_if_a_node_reports_the_cause() -> None:
    overlapped = replace(with_mesh(NODE2), description=NodeDescription(mesh=MeshReport(problem="the range overlaps")))
    [issue] = (await find([with_mesh(NODE1), overlapped], {"n1": silent(2)})).issues
    assert issue.fix.startswith("fix this on node2: the range overlaps")


async def test_black_hole_names_the_size_that_arrives() -> None:
    [issue] = (await find([NODE1, NODE2], {"n1": FaultReport([PeerFault("n2", 40, PathMtu(1400, 1500))])})).issues
    assert issue.key == "mtu_black_hole/n2"
    assert issue.cause == "full-size packets from node1 to node2 are lost: 1400 bytes arrive, 1500 do not"


async def test_node_that_is_cut_off_from_299_is_one_issue() -> None:
    others = [number for number in range(1, 301) if number != 2]
    reports = {f"n{number}": silent(2) for number in others} | {"n2": silent(*others)}
    [issue] = (await find([node(number) for number in range(1, 301)], reports)).issues
    assert issue.summary == "node node2 is cut off from node1, node10, node100 and 296 more"


async def test_partition_is_one_issue_and_an_unrelated_pair_is_another() -> None:
    reports = {"n1": silent(3, 4), "n2": silent(3, 4), "n3": silent(1, 2), "n4": silent(1, 2), "n5": silent(6)}
    partition, pair = (await find([node(number) for number in range(1, 7)], reports)).issues
    assert partition.cause.endswith("pairs of other nodes are broken too")
    assert pair.summary == "node node6 is cut off from node5"


@pytest.mark.parametrize(
    ("target", "report"),
    [
        pytest.param(NODE2, silent(2, for_s=20), id="brief"),
        pytest.param(replace(NODE2, state=NodeState.DOWN), silent(2), id="down"),
        pytest.param(replace(NODE2, state=NodeState.UNKNOWN), silent(2), id="upgrading"),
        pytest.param(replace(NODE2, reboot=NodeReboot(step=RebootStep.REBOOTING)), silent(2), id="rebooting"),
        pytest.param(replace(NODE2, updated_at=NOW - 10), silent(2), id="just joined"),
        pytest.param(replace(NODE2, updated_at=NOW - 40), silent(2, age_s=50), id="back since the report"),
    ],
)
async def test_no_issue_starts_or_ends(target: Node, report: FaultReport) -> None:
    found = await find([NODE1, target], {"n1": report})
    assert (found.issues, KEY in found.undecided) == ([], True)


async def test_faults_of_removed_nodes_and_of_the_reporter_itself_are_ignored() -> None:
    assert (await find([NODE1, NODE2], {"n1": silent(1, 9), "n9": silent(2)})).issues == []


async def test_alert_outlasts_a_leader_change_and_ends_once_all_nodes_report_no_fault() -> None:
    nodes, timers = (
        [NODE1, NODE2, replace(NODE3, description=replace(NODE3.description, engine_version="0.4.0"))],
        IssueTimers(),
    )
    for now_s, reports in enumerate(({}, {"n2": HEALTHY}, {"n2": HEALTHY})):
        assert timers.observe(await find(nodes, reports, fill=False), {KEY}, 100.0 * now_s) == ([], set())
    healed = await find(nodes, {"n1": HEALTHY, "n2": HEALTHY}, fill=False)  # node3 is outdated
    timers.observe(healed, {KEY}, 300.0)
    assert timers.observe(healed, {KEY}, 310.0) == ([], {KEY})


@pytest.mark.parametrize(
    ("kinds", "on_mesh", "fix"),
    [
        (["plain"], False, "allow port 4789/udp between node1 and node2, in both directions;"),
        (["encrypted"], False, "allow port 4790/udp and ESP (IP protocol 50) between node1 and node2"),
        (["plain", "encrypted"], True, "allow port 4789/udp and port 4790/udp on the mesh's interface"),
    ],
)
async def test_blocked_overlay_names_its_port(kinds: list[str], on_mesh: bool, fix: str) -> None:
    nodes = [with_mesh(NODE1), with_mesh(NODE2)] if on_mesh else [NODE1, NODE2]
    fault = PeerFault("n2", 60.0, blocked_overlays=tuple(map(OverlayKind, kinds)))
    [issue] = (await find(nodes, {"n1": FaultReport([fault])})).issues
    assert (issue.key, issue.summary) == (KEY, "node node2 cannot exchange overlay traffic with node1")
    assert issue.fix.startswith(fix)


async def test_a_node_with_lossy_links_is_one_warning() -> None:
    lossy = FaultReport([PeerFault("n2", 40, loss=0.36)])
    [issue] = (await find([NODE1, NODE2, NODE3], {"n1": lossy, "n3": lossy})).issues
    assert (issue.key, issue.severity) == ("packet_loss/n2", "warning")
    assert issue.cause.startswith("36% of the probes from node1 to node2")
