"""Cut links between managers, with real Raft members on an in-memory network."""

from __future__ import annotations

import itertools

import pytest
from msgspec.structs import replace

from swarmpy.manager.membership.hand_over import TRANSFER_PAUSE_S
from swarmpy.manager.store.tables import NODES
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.states import NodeRole
from swarmpy.model.workload.absence import MAX_MISSED_HEARTBEATS
from tests.support.manager_links import READ_S, managers


async def test_a_cut_off_manager_has_a_leader_again_before_its_node_is_marked_down():
    async with managers(3) as group:
        group.cut((1, 3))
        assert not await group.serves_reads(3)
        await group.wait((MAX_MISSED_HEARTBEATS - 1) * ClusterSpec().heartbeat_period_s - READ_S)
        assert {member.node.leader_id for member in group.net.running} == {2}
        assert await group.serves_reads(3)


@pytest.mark.parametrize(
    ("cuts", "transfers"),
    [
        ([(2, 3)], []),
        ([(1, 5), (2, 5), (3, 5)], [4]),
        ([(1, 4), (1, 5), (2, 5)], [3]),
        ([(1, 5), (2, 3), (4, 5)], []),
        (list(itertools.product([5], range(1, 5))), []),
    ],
    ids=["two followers", "one bridge", "the best of two", "each lacks one", "isolated"],
)
async def test_leadership_moves_only_to_a_manager_that_reaches_more(cuts, transfers):
    async with managers(5) as group:
        group.cut(*cuts)
        await group.wait(8)
        assert group.transfers == transfers


async def test_a_manager_with_a_stalled_disk_causes_no_transfer():
    async with managers(3) as group:
        group.net[3].stop()
        group.stalled.add(3)
        await group.wait(8)
        assert group.probes
        assert not group.transfers


@pytest.mark.parametrize(("firewalled", "transfers"), [({(3, 1)}, [2]), ({(3, 2)}, []), ({(3, 1), (3, 2)}, [])])
async def test_a_link_counts_only_if_both_managers_can_connect(firewalled, transfers):
    async with managers(3) as group:
        group.firewalled = firewalled
        await group.wait(TRANSFER_PAUSE_S + 8)
        assert group.transfers == transfers


async def test_a_one_way_link_is_found_although_that_manager_cannot_take_over():
    async with managers(3) as group:
        await group.demote(3)
        group.firewalled = {(3, 1)}
        await group.wait(8)
        assert group.transfers == [2]


async def test_a_manager_whose_worker_is_down_causes_no_transfer():
    async with managers(3) as group:
        group.without_worker.add(3)
        await group.wait(8)
        assert group.probes
        assert not group.transfers


async def test_a_short_cut_causes_no_transfer():
    async with managers(3) as group:
        group.cut((1, 3))
        await group.wait(2.5)
        group.net.cut.clear()
        await group.wait(5)
        assert group.probes
        assert not group.transfers


async def test_a_demoted_successor_is_not_asked():
    async with managers(3) as group:
        node = group.store.view().get(NODES, "2")
        changed = replace(node, spec=replace(node.spec, role=NodeRole.WORKER))
        await group.store.update(lambda tx: tx.update(NODES, changed))
        group.cut((1, 3))
        await group.wait(8)
        assert (group.probes, group.transfers) == (0, [])


async def test_leadership_that_is_handed_back_stays_for_a_while():
    async with managers(3) as group:
        group.cut((1, 3))
        await group.wait(8)
        group.lead(1)
        await group.wait(TRANSFER_PAUSE_S - 8)
        assert group.transfers == [2]
        await group.wait(12)
        assert group.transfers == [2, 2]
