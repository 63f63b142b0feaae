"""A prune skips the volumes that services need, from the moment at which the worker has been told of them."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import ENCODER, EndpointsUpdate, ServiceEndpoint
from swarmpy.model.spec.labels import PruneFilter
from swarmpy.worker.session.endpoints import DataPlaneConnection, EndpointUpdateForwarder
from swarmpy.worker.volume.api import VolumeApi
from swarmpy.worker.volume.reservations import VolumeReservations
from tests.support.clock import FakeClock
from tests.support.volume_node import VolumeNode


class Member(VolumeNode):
    """A node of a swarm whose data plane is down, and so saves no endpoints."""

    def __init__(self, state: Path) -> None:
        super().__init__(state)
        reservations = VolumeReservations()
        self.api = VolumeApi(self.catalog, reserved=reservations.patterns)
        self.forwarder = EndpointUpdateForwarder(self._connect, FakeClock(), random.Random(0), (reservations,))
        for name in ("db", "wiki"):
            self.volumes.ensure(name)

    async def _connect(self) -> DataPlaneConnection:
        raise SwarmError(Code.UNAVAILABLE, "the data plane is down")

    def receive(self, revision: int, *needed: str, removed: tuple[str, ...] = (), complete: bool = False) -> None:
        services = tuple(ServiceEndpoint(service_id=name, name=name, vip_index=1, volumes=(name,)) for name in needed)
        update = EndpointsUpdate(revision=revision, complete=complete, services=services, removed_services=removed)
        self.forwarder.forward(ENCODER.encode(update))

    async def prune(self) -> tuple[str, ...]:
        return (await self.api.prune(PruneFilter(), every=True)).names


async def test_prune_follows_each_update_at_once(tmp_path: Path) -> None:
    node = Member(tmp_path)
    node.receive(1, "db", complete=True)
    node.receive(2, "wiki")
    assert await node.prune() == ()
    node.receive(3, removed=("db",))
    assert await node.prune() == ("db",)
    node.receive(4, complete=True)
    assert await node.prune() == ("wiki",)


async def test_update_that_a_new_session_repeats_is_ignored(tmp_path: Path) -> None:
    node = Member(tmp_path)
    node.receive(3, "db", "wiki", complete=True)
    node.receive(2, removed=("db",))
    assert await node.prune() == ()


@pytest.mark.parametrize("updates", [[], [(5, False)], [(5, True), (0, True)]], ids=["none", "partial", "peers_only"])
async def test_prune_of_named_volumes_is_refused_until_the_services_are_known(tmp_path: Path, updates) -> None:
    node = Member(tmp_path)
    for revision, complete in updates:
        node.receive(revision, complete=complete)
    anonymous = await node.api.create("", {}, {})
    with pytest.raises(SwarmError, match=r"which volumes.*swarmpy volume rm"):
        await node.prune()
    assert (await node.api.prune(PruneFilter(), every=False)).names == (anonymous.name,)
    assert len(node.volumes.list()) == 2


async def test_volume_that_a_service_reserves_during_a_prune_is_kept(tmp_path: Path) -> None:
    node = Member(tmp_path)
    node.receive(1, complete=True)
    with node.volumes.watched(lambda _: node.receive(2, "wiki")):
        assert await node.prune() == ("db",)
