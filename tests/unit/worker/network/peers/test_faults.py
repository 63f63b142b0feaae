from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Collection
from pathlib import Path
from typing import cast

from msgspec.structs import replace

from swarmpy.model.networking.endpoints import EndpointsUpdate, ServiceEndpoint, ServicePort, Transport
from swarmpy.model.networking.mesh import MeshPeer
from swarmpy.model.networking.ping import OverlayKind, PathMtu, PeerFault
from swarmpy.util.addresses import ECHO_PORT
from swarmpy.worker.network.peers.echo import EchoResponder
from swarmpy.worker.network.peers.faults import PeerFaultFinder
from swarmpy.worker.network.peers.overlay import OverlayPath
from tests.support.peer_monitor import OWN, B, C, running

WORKS, BLACK_HOLE = PathMtu(1500, 1500), PathMtu(1400, 1500)


class FakeResponder:
    addresses: Collection[str] = ()

    def listen_on(self, addresses: Collection[str]) -> None:
        self.addresses = addresses

    def close(self) -> None:
        self.addresses = ()


async def test_faults_follow_silence_and_black_holes(tmp_path: Path) -> None:
    mtus: dict[str, PathMtu | None] = {B.address: WORKS, C.address: BLACK_HOLE}

    async def measure_mtu(source: str, address: str) -> PathMtu | None:
        return mtus[address]

    async with running(tmp_path) as rig, asyncio.TaskGroup() as group:
        finder, responder = PeerFaultFinder(rig.monitor, measure_mtu, {}, rig.clock), FakeResponder()
        task = group.create_task(finder.run(cast("EchoResponder", responder)))

        async def faults_after(seconds: float) -> list[tuple[str, int, PathMtu | None]] | None:
            await rig.clock.advance(seconds)
            faults = finder.faults()
            return None if faults is None else [(one.node_id, round(one.duration_s), one.mtu) for one in faults]

        assert await faults_after(5) is None
        rig.lost.add(B.address)
        assert await faults_after(10) == [("c", 10, BLACK_HOLE), ("b", 10, None)]
        mtus[C.address] = None  # its worker restarts
        own = replace(OWN, mesh=MeshPeer("10.253.0.1", "key"))
        rig.monitor.apply_update(EndpointsUpdate(2, nodes=(own, replace(B, is_down=True))))
        assert await faults_after(10) == [("c", 10, BLACK_HOLE)]
        assert responder.addresses == {OWN.address, "10.253.0.1"}
        mtus[C.address] = WORKS
        assert await faults_after(10) == []
        task.cancel()


async def test_service_that_publishes_the_echo_port_gets_it_and_no_test_datagrams(tmp_path: Path) -> None:
    tested: list[str] = []

    async def measure_mtu(source: str, address: str) -> PathMtu | None:
        tested.append(address)
        return WORKS

    async with running(tmp_path) as rig, asyncio.TaskGroup() as group:
        media = ServiceEndpoint("media", "media", ports=(ServicePort(7, ECHO_PORT, Transport.UDP),))
        rig.monitor.apply_update(EndpointsUpdate(2, services=(media,)))
        finder, responder = PeerFaultFinder(rig.monitor, measure_mtu, {}, rig.clock), FakeResponder()
        task = group.create_task(finder.run(cast("EchoResponder", responder)))
        await rig.clock.advance(3)
        assert not responder.addresses and not tested
        rig.monitor.apply_update(EndpointsUpdate(3, removed_services=("media",)))
        await rig.clock.advance(3)
        assert responder.addresses == {OWN.address} and tested
        task.cancel()


async def test_blocked_overlays_are_one_fault_of_a_peer_unless_it_is_silent(tmp_path: Path) -> None:
    async def measure_mtu(source: str, address: str) -> PathMtu | None:
        return WORKS

    async with running(tmp_path) as rig:
        now_s = rig.clock.monotonic()
        blocked = {OverlayPath("b", B.address, kind): now_s + delay_s for delay_s, kind in enumerate(OverlayKind)}
        finder = PeerFaultFinder(rig.monitor, measure_mtu, blocked, rig.clock)
        await rig.clock.advance(20)
        assert finder.faults() == (PeerFault("b", 20, blocked_overlays=tuple(OverlayKind)),)
        rig.lost.add(B.address)
        await rig.clock.advance(5)
        assert [(fault.node_id, fault.blocked_overlays) for fault in finder.faults() or ()] == [("b", ())]


async def test_lasting_packet_loss_is_a_fault_until_it_ends(tmp_path: Path) -> None:
    async def measure_mtu(source: str, address: str) -> PathMtu | None:
        return WORKS

    async with running(tmp_path) as rig:
        finder = PeerFaultFinder(rig.monitor, measure_mtu, {}, rig.clock)
        rig.loss = {"b": 0.36, "c": 0.02}
        await rig.clock.advance(60)
        [fault] = finder.faults() or ()
        assert fault.node_id == "b" and fault.duration_s > 30 and 0.2 < fault.loss < 0.5
        rig.loss, rig.lost = {}, {B.address}
        await rig.clock.advance(15)
        assert [(fault.node_id, fault.loss) for fault in finder.faults() or ()] == [("b", 0)]
        rig.lost.clear()
        await rig.clock.advance(45)
        assert finder.faults() == ()


async def test_idle_peers_take_turns_at_mtu_tests_after_their_first(tmp_path: Path) -> None:
    tested: Counter[str] = Counter()

    async def measure_mtu(source: str, address: str) -> PathMtu | None:
        tested[address] += 1
        return WORKS

    async with running(tmp_path) as rig, asyncio.TaskGroup() as group:
        await rig.grow_idle()
        finder = PeerFaultFinder(rig.monitor, measure_mtu, {}, rig.clock)
        task = group.create_task(finder.run(cast("EchoResponder", FakeResponder())))
        await rig.clock.advance(120)
        assert tested == dict.fromkeys(rig.idle, 1)
        rig.idle.remove(B.address)
        await rig.clock.advance(10)
        assert tested[B.address] == 2
        await rig.clock.advance(520)
        assert {tested[address] for address in rig.idle} == {2}
        task.cancel()
