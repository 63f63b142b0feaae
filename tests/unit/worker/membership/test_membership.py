"""Tests of init, join and leave, and of their rollback on failure."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Coroutine
from pathlib import Path
from typing import Any, cast

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.seed import SEED_FILE
from swarmpy.model.states import Availability, NodeRole
from swarmpy.security import identity as identities
from swarmpy.security.identity import Identity
from swarmpy.util.addresses import Address
from swarmpy.util.clock import Clock, SystemClock
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.membership.addresses import AddressOptions
from swarmpy.worker.membership.certificate_process import CertificateRequestSubprocess
from swarmpy.worker.membership.join import JoinResult
from swarmpy.worker.membership.member import ClusterComponents
from swarmpy.worker.membership.membership import Membership
from swarmpy.worker.network.mesh.controller import MeshController
from tests.support.clock import FakeClock, settle
from tests.support.health_server import FakeHealth, manager_socket
from tests.support.membership_server import first_manager_identity, membership_server
from tests.support.supervisor import FakeSupervisor, run_fake_supervisor

MANAGER = "10.0.0.1:2377"
NOBODY = "127.0.0.1:1"
NEXT_ROOT = "the digest of a root that is just taking the place of the one that nodes trust"


class FakeCertificates:
    """A cluster that takes everybody in, in one role."""

    def __init__(self, role: NodeRole) -> None:
        self.founder = first_manager_identity()
        self.role = role
        self.doors: list[Address] = []

    async def join(self, door: Address, token: str, **_: Any) -> JoinResult:
        self.doors.append(door)
        founder = self.founder
        return JoinResult(
            cluster_id=founder.cluster_id,
            node_id="n9",
            role=self.role,
            key_pem=founder.key_pem,
            cert_pem=founder.cert_pem,
            root_pem=founder.root_pem,
            issued_at=founder.issued_at,
            expires_at=founder.expires_at,
            issuer=NEXT_ROOT,
        )


@pytest.fixture
async def supervisor(tmp_path: Path) -> AsyncIterator[FakeSupervisor]:
    async with run_fake_supervisor(tmp_path) as made:
        yield made


@pytest.fixture
async def health(tmp_path: Path, supervisor: FakeSupervisor) -> AsyncIterator[FakeHealth]:
    """A manager that serves as soon as it is started."""
    async with manager_socket(tmp_path) as made:

        def begin() -> None:
            made.serving = True

        supervisor.on_start = begin
        yield made


def no_member(*_: object) -> ClusterComponents:
    raise AssertionError("nothing here runs a membership")


def node(
    tmp_path: Path,
    role: NodeRole = NodeRole.MANAGER,
    clock: Clock | None = None,
    addr: str = "10.0.0.9",
    certificates: FakeCertificates | None = None,
) -> Membership:
    place = NodeEnvironment(tmp_path, addr, addr, "m9", "boot")
    sent = cast("CertificateRequestSubprocess", certificates or FakeCertificates(role))
    clock = clock or SystemClock()
    return Membership(place, clock, os.urandom, no_member, MeshController(place, "key", clock), sent)


async def join(membership: Membership, manager: str = MANAGER, **addresses: str) -> Identity:
    return await membership.join(
        manager, "token", AddressOptions(**addresses), join_addr="", availability=Availability.ACTIVE, request_id="r1"
    )


def contents(directory: Path) -> list[bytes]:
    """Return what is in all files below a directory."""
    return [path.read_bytes() for path in directory.rglob("*") if path.is_file()]


async def interrupted(work: Coroutine[Any, Any, object], supervisor: FakeSupervisor, call: str) -> asyncio.Task[object]:
    """Return a task that was asked to end when it had made a call to the supervisor."""
    task = asyncio.create_task(work)
    while call not in supervisor.calls:
        supervisor.asked.clear()
        await supervisor.asked.wait()
    task.cancel()
    await settle()
    return task


async def test_a_manager_joins_and_is_waited_for(
    tmp_path: Path, supervisor: FakeSupervisor, health: FakeHealth
) -> None:
    membership = node(tmp_path, NodeRole.MANAGER)
    joined = await join(membership, advertise="192.0.2.9", listen="0.0.0.0:9377")
    assert (joined.role, joined.managers) == (NodeRole.MANAGER, (MANAGER,))
    assert (joined.advertise_addr, joined.listen_addr) == ("192.0.2.9:9377", "0.0.0.0:9377")
    assert supervisor.calls == ["run"]
    assert membership.identity == identities.load(tmp_path) == joined
    with pytest.raises(SwarmError, match="This node is already part of a swarm"):
        await join(membership)


async def test_autolocked_init_writes_no_plaintext_key(
    tmp_path: Path, supervisor: FakeSupervisor, health: FakeHealth
) -> None:
    membership = node(tmp_path)
    identity, _ = await membership.init(ClusterSpec(autolock=True), Availability.ACTIVE, AddressOptions())
    files = contents(tmp_path)
    assert len(files) == 3, "the identity, the node's key, and what the manager begins with"
    assert not any(b"PRIVATE KEY" in data or b"SWMKEY" in data for data in files)
    found = identities.load(tmp_path)
    assert found is not None
    assert (found.is_locked, identity.is_locked, found.node_id) == (True, False, identity.node_id)


async def test_a_worker_starts_no_manager(tmp_path: Path, supervisor: FakeSupervisor) -> None:
    joined = await join(node(tmp_path, NodeRole.WORKER))
    assert (joined.role, supervisor.calls) == (NodeRole.WORKER, [])


async def test_join_discards_a_leftover_cluster_seed(
    tmp_path: Path, supervisor: FakeSupervisor, health: FakeHealth
) -> None:
    """Its worker may have been killed over `swarm init`, between the seed of a cluster and the identity."""
    seed = tmp_path / "manager" / SEED_FILE
    seed.parent.mkdir()
    seed.write_bytes(b"of another cluster")
    await join(node(tmp_path, NodeRole.MANAGER))
    assert not seed.exists()


async def test_join_during_root_rotation_records_the_issuer(tmp_path: Path) -> None:
    """If it did not know that, it would ask for the same certificate again, and hold the others up."""
    assert (await join(node(tmp_path, NodeRole.WORKER))).issuer == NEXT_ROOT


async def test_refused_manager_join_is_rolled_back(tmp_path: Path, supervisor: FakeSupervisor) -> None:
    def refuse() -> None:
        (tmp_path / "manager").mkdir()
        (tmp_path / "run" / "manager.error").write_text("manager: install a newer release of swarmpy on this node")

    supervisor.on_start = refuse
    membership = node(tmp_path, NodeRole.MANAGER)
    with pytest.raises(SwarmError, match=r"^install a newer release of swarmpy on this node$") as caught:
        await join(membership)
    assert caught.value.code is Code.FAILED_PRECONDITION
    assert (supervisor.calls, membership.identity, identities.load(tmp_path)) == (["run", "stop"], None, None)
    assert not (tmp_path / "manager").exists()


async def test_manager_join_completes_after_cancellation(tmp_path: Path, supervisor: FakeSupervisor) -> None:
    """It may have a vote by then: a second join in its place would take that vote away from the others."""
    async with manager_socket(tmp_path) as health:
        membership = node(tmp_path, NodeRole.MANAGER)
        first = await interrupted(join(membership), supervisor, "run")
        second = asyncio.create_task(join(membership))
        health.serving = True
        with pytest.raises(SwarmError, match="This node is already part of a swarm"):
            await second
        with pytest.raises(asyncio.CancelledError):
            await first
    assert membership.identity == identities.load(tmp_path)
    assert membership.identity is not None
    assert supervisor.calls == ["run"]


async def test_refused_manager_join_is_rolled_back_after_cancellation(
    tmp_path: Path, supervisor: FakeSupervisor
) -> None:
    membership = node(tmp_path, NodeRole.MANAGER)
    first = await interrupted(join(membership), supervisor, "run")
    (tmp_path / "run" / "manager.error").write_text("manager: promote it first")
    with pytest.raises(asyncio.CancelledError):
        await first
    assert (supervisor.calls, membership.identity, identities.load(tmp_path)) == (["run", "stop"], None, None)


async def test_manager_needed_for_quorum_cannot_leave(
    tmp_path: Path, supervisor: FakeSupervisor, health: FakeHealth
) -> None:
    certificates = FakeCertificates(NodeRole.MANAGER)
    membership = node(tmp_path, certificates=certificates)
    async with membership_server(certificates.founder) as other:
        other.refusals = [SwarmError(Code.FAILED_PRECONDITION, "bring another manager back first")]
        joined = await join(membership, other.address)
        with pytest.raises(SwarmError, match="bring another manager back first"):
            await membership.leave(force=True)
    assert (supervisor.calls, membership.identity, identities.load(tmp_path)) == (["run"], joined, joined)


async def test_leave_with_unreachable_managers_completes_after_cancellation(
    tmp_path: Path, supervisor: FakeSupervisor, health: FakeHealth
) -> None:
    membership = node(tmp_path, NodeRole.MANAGER)
    await join(membership, NOBODY)
    supervisor.slow = 3
    leaving = await interrupted(membership.leave(force=True), supervisor, "stop")
    with pytest.raises(asyncio.CancelledError):
        await leaving
    assert (supervisor.slow, membership.identity, identities.load(tmp_path)) == (-1, None, None)


async def test_a_manager_that_is_slow_stays_a_member(tmp_path: Path, supervisor: FakeSupervisor) -> None:
    clock = FakeClock()
    membership = node(tmp_path, NodeRole.MANAGER, clock)
    with pytest.raises(SwarmError, match="is not serving after") as caught:
        await clock.run_until_complete(join(membership))
    assert caught.value.code is Code.UNAVAILABLE
    assert supervisor.runs
    assert membership.identity is not None
    assert membership.identity == identities.load(tmp_path)


async def test_init_with_a_slow_manager_keeps_the_cluster(tmp_path: Path, supervisor: FakeSupervisor) -> None:
    clock = FakeClock()
    membership = node(tmp_path, clock=clock)
    with pytest.raises(SwarmError, match="is not serving after"):
        await clock.run_until_complete(membership.init(ClusterSpec(), Availability.ACTIVE, AddressOptions()))
    assert supervisor.runs
    assert membership.identity == identities.load(tmp_path) is not None


async def test_init_is_rolled_back_if_the_manager_dies(tmp_path: Path, supervisor: FakeSupervisor) -> None:
    clock = FakeClock()
    supervisor.restarts = 3
    membership = node(tmp_path, clock=clock)
    with pytest.raises(SwarmError, match="is not serving after"):
        await clock.run_until_complete(membership.init(ClusterSpec(), Availability.ACTIVE, AddressOptions()))
    assert (supervisor.calls, membership.identity, identities.load(tmp_path)) == (["run", "stop"], None, None)


async def test_changed_node_address_is_saved(tmp_path: Path, supervisor: FakeSupervisor) -> None:
    before = await join(node(tmp_path, NodeRole.WORKER))
    after = node(tmp_path, NodeRole.WORKER, addr="10.0.0.77").identity
    assert after == identities.load(tmp_path)
    assert after is not None
    assert (after.advertise_addr, after.listen_addr) == ("10.0.0.77:2377", "10.0.0.77:2377")
    assert (after.node_id, after.managers) == (before.node_id, before.managers)
    assert node(tmp_path, NodeRole.WORKER, addr="10.0.0.77").identity == after


async def test_changed_node_address_is_used_even_if_saving_fails(
    tmp_path: Path, supervisor: FakeSupervisor, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = await join(node(tmp_path, NodeRole.WORKER))

    def full(*_: object) -> None:
        raise SwarmError(Code.RESOURCE_EXHAUSTED, "the disk is full")

    monkeypatch.setattr(identities, "save", full)
    after = node(tmp_path, NodeRole.WORKER, addr="10.0.0.77").identity
    assert after is not None
    assert after.advertise_addr == "10.0.0.77:2377"
    assert identities.load(tmp_path) == before
