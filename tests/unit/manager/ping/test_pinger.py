from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.ping.pinger import NODES_AT_ONCE, NodePinger
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.model.networking.ping import MAX_PING_NODES, PathMeasurement, PathMtu
from swarmpy.model.states import NodeState
from tests.support.clock import settle
from tests.support.ping_nodes import node, with_mesh

SPEC = ClusterSpec()


class FakeNodes:
    """Nodes whose paths all work, except to the `lost` addresses. They measure once `may_finish` is set."""

    def __init__(self, *, lost: Sequence[str] = (), failing: str = "") -> None:
        self.pinger = NodePinger(self._measure)
        self.measuring: set[str] = set()
        self.may_finish = asyncio.Event()
        self.may_finish.set()
        self._lost, self._failing = lost, failing

    async def statuses(self, nodes: Sequence[Node], only_with: Node | None = None) -> dict[str, str]:
        batches = self.pinger.ping(nodes, SPEC, on_mesh=False, only_with=only_with)
        return {f"{one.source_id}>{one.target_id}": one.status async for batch in batches for one in batch}

    async def _measure(self, node_id: str, source: str, targets: Sequence[tuple[str, bool]]) -> list[PathMeasurement]:
        if node_id == self._failing:
            raise SwarmError(Code.UNAVAILABLE, "no response")
        self.measuring.add(node_id)
        try:
            await self.may_finish.wait()
        finally:
            self.measuring.remove(node_id)
        return [
            PathMeasurement(20, 0)
            if address in self._lost
            else PathMeasurement(20, 19, 0.001, PathMtu(1500, 1500) if test_mtu else None)
            for address, test_mtu in targets
        ]


async def test_node_that_cannot_measure_has_one_result_and_is_tested_as_far_as_possible() -> None:
    outdated = node(3, description=NodeDescription(engine_version="0.7.0"))
    unable = node(2, state=NodeState.DOWN), outdated, node(4, state=NodeState.UNKNOWN)
    assert await FakeNodes(failing="n5").statuses([node(1), *unable, node(5)]) == {
        **dict.fromkeys(("n1>n3", "n1>n4", "n1>n5"), "ok"),
        "n2>": "node-down",
        "n3>": "older-release",
        "n4>": "not-tested",
        "n5>": "not-tested",
    }


async def test_node_that_does_not_respond_points_to_its_state() -> None:
    (result,) = await FakeNodes(failing="n2").pinger.find_failures([node(1), node(2)], SPEC, on_mesh=False)
    assert result.cause.endswith("tested no pair: no response") and "swarmpy node ls" in result.fix


async def test_one_node_is_tested_with_all_others_in_both_directions() -> None:
    nodes = [node(1), node(2), node(3)]
    assert (await FakeNodes().statuses(nodes, nodes[1])).keys() == {"n1>n2", "n2>n1", "n2>n3", "n3>n2"}


async def test_mesh_addresses_are_tested_before_the_nodes_use_them() -> None:
    nodes = [with_mesh(node(number), is_switched=False) for number in (1, 2)]
    pinger, spec = FakeNodes(lost=["10.253.0.2"]).pinger, replace(SPEC, mesh=MeshSpec())
    assert await pinger.find_failures(nodes, spec, on_mesh=False) == []
    broken, outside = await pinger.find_failures([*nodes, node(3)], spec, on_mesh=True)
    assert (broken.address, broken.fix[:18]) == ("10.253.0.2", "open port 4788/udp")
    assert outside.cause == "node3 tested no pair: it has no mesh address"


async def test_a_firewall_that_drops_the_meshs_device_is_blamed_instead_of_its_port() -> None:
    source, target = (with_mesh(node(number), is_switched=False) for number in (1, 2))
    target = replace(target, description=replace(target.description, firewall_problems=("add a rule",)))
    pinger, spec = FakeNodes(lost=["10.253.0.2"]).pinger, replace(SPEC, mesh=MeshSpec())
    (broken,) = await pinger.find_failures([source, target], spec, on_mesh=True)
    assert broken.fix == "fix the firewall on node2: add a rule"


async def test_concurrent_pings_share_a_limit_and_stop_when_cancelled() -> None:
    fake, nodes = FakeNodes(), [node(number) for number in range(1, 101)]
    fake.may_finish.clear()
    async with asyncio.TaskGroup() as group:
        pings = [group.create_task(fake.statuses(part)) for part in (nodes[:50], nodes[50:])]
        await settle()
        assert len(fake.measuring) == NODES_AT_ONCE
        for ping in pings:
            ping.cancel()
    assert fake.measuring == set()
    fake.may_finish.set()
    assert len(await fake.statuses(nodes)) == 100 * 99


async def test_too_many_nodes_are_refused() -> None:
    with pytest.raises(SwarmError, match="name the nodes to test"):
        await FakeNodes().statuses([node(1)] * (MAX_PING_NODES + 1))


@pytest.mark.parametrize(("received", "status"), [(19, "ok"), (18, "lossy"), (1, "lossy")])
async def test_packet_loss_is_reported_but_does_not_block_a_conversion(received: int, status: str) -> None:
    async def measure(*_args: object) -> list[PathMeasurement]:
        return [PathMeasurement(20, received, 0.001, PathMtu(1500, 1500))]

    pinger, nodes = NodePinger(measure), [node(1), node(2)]
    assert {result.status async for batch in pinger.ping(nodes, SPEC, on_mesh=False) for result in batch} == {status}
    assert await pinger.find_failures(nodes, SPEC, on_mesh=False) == []
