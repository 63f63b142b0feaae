from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.model.networking.endpoints import EndpointsUpdate, NodeAddress
from swarmpy.model.networking.mesh import MeshPeer
from swarmpy.worker.network.peers.monitor import can_probe
from swarmpy.worker.session.metrics import PeerMetrics
from tests.support.peer_monitor import OWN, B, C, Rig, running


def metrics(rig: Rig) -> dict[str, float]:
    samples = (sample for family in PeerMetrics(rig.monitor).collect() for sample in family.samples)
    return {" ".join((one.name.removeprefix("swarmpy_worker_"), *one.labels.values())): one.value for one in samples}


async def test_drop_and_return_are_reported_and_counted(tmp_path: Path) -> None:
    async with running(tmp_path) as rig:
        assert rig.targets.keys() == {"b", "c"}
        rig.lost.add(B.address)
        await rig.clock.advance(5)
        assert rig.changes == [{"b"}]
        assert rig.monitor.silent_for_s() == {"b": pytest.approx(4.85, abs=0.15)}
        assert metrics(rig) == {"peers": 2, "peer_unreachable b": 1, "peer_drops_total b": 1}
        rig.lost.clear()
        await rig.clock.advance(3)
        assert rig.changes == [{"b"}, set()]
        assert metrics(rig) == {"peers": 2, "peer_unreachable b": 0, "peer_drops_total b": 1}


@pytest.mark.parametrize(
    "update",
    [
        EndpointsUpdate(2, removed_nodes=("b",)),
        EndpointsUpdate(2, complete=True, nodes=(OWN, C)),
        EndpointsUpdate(2, nodes=(NodeAddress("b", "10.0.0.9"),)),
    ],
)
async def test_verdict_is_forgotten_when_the_peer_is_removed_or_changes_its_address(
    tmp_path: Path, update: EndpointsUpdate
) -> None:
    async with running(tmp_path) as rig:
        rig.lost.add(B.address)
        await rig.clock.advance(1)
        rig.monitor.apply_update(update)
        await rig.clock.advance(0.5)
        assert rig.changes == [{"b"}, set()]
        assert B.address not in rig.targets.values()


@pytest.mark.parametrize("was_marked_down", [False, True])
async def test_peer_that_may_have_rebooted_unnoticed_gets_time_to_report_its_dead_tasks(tmp_path, was_marked_down):
    async with running(tmp_path) as rig:
        rig.lost.add(B.address)
        await rig.clock.advance(10)
        rig.monitor.apply_update(EndpointsUpdate(2, nodes=(NodeAddress("b", B.address, is_down=was_marked_down),)))
        await rig.clock.advance(10)
        rig.lost.clear()
        rig.monitor.apply_update(EndpointsUpdate(3, nodes=(B,)))
        await rig.clock.advance(3)
        assert rig.monitor.unreachable == (set() if was_marked_down else {"b"})
        await rig.clock.advance(9)
        assert rig.changes == [{"b"}, set()]

        rig.lost.add(B.address)  # the managers' verdict on the first outage says nothing about this one
        await rig.clock.advance(20)
        rig.lost.clear()
        await rig.clock.advance(9)
        assert rig.monitor.unreachable == {"b"}


async def interrupt(rig, duration_s, *rows):
    rig.lost |= {row.address for row in rows}
    await rig.clock.advance(duration_s)
    rig.lost.clear()
    await rig.clock.advance(3)


async def test_wait_for_a_report_outlasts_a_short_interruption_and_ends_with_the_report(tmp_path):
    async with running(tmp_path) as rig:
        await interrupt(rig, 20, B)
        await interrupt(rig, 1, B)
        assert rig.changes == [{"b"}]
        rig.monitor.apply_update(EndpointsUpdate(2, nodes=(NodeAddress("b", B.address, boot_id="new"),)))
        await rig.clock.advance(1.5)
        assert rig.changes == [{"b"}, set()]


async def test_no_report_is_awaited_if_another_peer_is_lost_too(tmp_path):
    async with running(tmp_path) as rig:
        await interrupt(rig, 20, B, C)
        assert rig.monitor.unreachable == set()
        await rig.clock.advance(125)
        await interrupt(rig, 20, B)
        assert rig.monitor.unreachable == {"b"}
        rig.lost.add(C.address)
        await rig.clock.advance(1.2)
        assert rig.monitor.unreachable == {"c"}


async def test_verdict_survives_the_complete_update_of_a_new_leader(tmp_path: Path) -> None:
    async with running(tmp_path) as rig:
        rig.lost.add(B.address)
        await rig.clock.advance(1)
        rig.monitor.apply_update(EndpointsUpdate(2, complete=True, nodes=(OWN, B, C)))
        await rig.clock.advance(5)
        assert rig.changes == [{"b"}]


async def test_restarted_worker_drops_a_peer_that_had_answered_the_previous_one(tmp_path: Path) -> None:
    async with running(tmp_path, lost=[C.address]):
        pass
    async with running(tmp_path, lost=[B.address, C.address]) as rig:
        await rig.clock.advance(4)
        assert rig.changes == [{"b"}]


async def test_node_that_cannot_probe_drops_no_peer(tmp_path: Path) -> None:
    async with running(tmp_path) as rig:
        rig.is_exhausted = True
        await rig.clock.advance(5)
        assert (rig.changes, rig.monitor.silent_for_s()) == ([], {})


async def test_new_peer_that_never_answers_is_dropped_only_on_the_mesh(tmp_path: Path) -> None:
    async with running(tmp_path) as rig:
        rig.lost = {"10.0.0.4", "10.253.0.5"}
        new = NodeAddress("d", "10.0.0.4"), NodeAddress("e", "10.253.0.5", mesh=MeshPeer("10.253.0.5", "key"))
        rig.monitor.apply_update(EndpointsUpdate(2, nodes=new))
        await rig.clock.advance(5)
        assert rig.changes == [{"e"}]
        assert rig.monitor.silent_for_s().keys() == {"d", "e"}


@pytest.mark.parametrize(
    ("source", "address"),
    [
        ("127.0.0.2", "10.0.0.2"),
        ("10.0.0.1", "127.0.0.2"),
        ("10.0.0.1", "fd00::2"),
        ("10.0.0.1", "0.0.0.0"),
        ("10.0.0.1", "example.com"),
    ],
)
def test_addresses_that_are_never_probed(source: str, address: str) -> None:
    assert not can_probe(source, address)


async def test_idle_peer_is_probed_in_every_round_once_it_gets_traffic(tmp_path):
    async with running(tmp_path) as rig:
        await rig.grow_idle()
        rig.idle.remove(B.address)
        rig.sent.clear()
        await rig.clock.advance(6)
        assert (rig.sent.pop("b"), len(rig.sent), set(rig.sent.values())) == (20, 39, {2})


async def test_idle_peer_does_not_wait_for_its_turn_once_the_managers_report_it_down(tmp_path):
    async with running(tmp_path) as rig:
        await rig.grow_idle()
        rig.sent.clear()
        while not rig.sent["b"]:
            await rig.clock.advance(0.3)
        await rig.clock.advance(0.3)
        rig.lost.add(B.address)
        rig.monitor.apply_update(EndpointsUpdate(3, nodes=(NodeAddress("b", B.address, is_down=True),)))
        await rig.clock.advance(0.7)
        assert rig.changes == [{"b"}]


async def test_loss_on_the_link_to_an_idle_peer_is_found_and_its_end_is_seen_soon(tmp_path):
    async with running(tmp_path) as rig:
        await rig.grow_idle()
        rig.loss = {"b": 0.36}
        await rig.clock.advance(90)
        assert [fault.node_id for fault in rig.monitor.lossy_peers()] == ["b"]
        rig.loss = {}
        await rig.clock.advance(45)
        assert rig.monitor.lossy_peers() == []
