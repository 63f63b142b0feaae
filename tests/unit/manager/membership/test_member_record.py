"""Tests of a manager's stored Raft membership record."""

from __future__ import annotations

import os
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from swarmpy.api.v1 import membership_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.membership.member_record import (
    LOG_DIRECTORY,
    RECORD_FILE,
    InitialRaftPeer,
    RaftMemberRecord,
    load_or_join,
)
from swarmpy.manager.raft.api import RaftPeer
from swarmpy.manager.raft.log import storage
from swarmpy.manager.raft.log.disk import OsDisk
from swarmpy.model.cluster.seed import SEED_FILE
from swarmpy.security.identity import Identity
from swarmpy.util.clock import SystemClock
from tests.support.membership_server import MembershipServer, first_manager_identity, membership_server

OWN = "127.0.0.9:2377"


@pytest.fixture(scope="module")
def founded() -> Identity:
    return first_manager_identity()


@pytest.fixture
async def other(founded: Identity) -> AsyncIterator[MembershipServer]:
    async with membership_server(founded) as server:
        yield server


@pytest.fixture
def identity(founded: Identity, other: MembershipServer) -> Identity:
    return msgspec.structs.replace(founded, managers=(other.address,))


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    path = tmp_path / "manager"
    path.mkdir()
    return path


def given(member_id: int) -> pb.JoinManagersResponse:
    answer = pb.JoinManagersResponse(member_id=member_id, feature_level=2)
    answer.members.add(member_id=1, node_id="n1", addr="m1:2377")
    answer.members.add(member_id=member_id, node_id="n9", addr=OWN)
    return answer


async def take(directory: Path, identity: Identity) -> RaftMemberRecord:
    return (await load_or_join(directory, identity, OWN, SystemClock(), os.urandom, feature_level=2))[0]


async def test_founding_manager_is_the_first_member(
    directory: Path, identity: Identity, other: MembershipServer
) -> None:
    (directory / SEED_FILE).write_bytes(b"the rows to begin with")
    assert await take(directory, identity) == RaftMemberRecord(member_id=1)
    assert storage.is_encrypted(OsDisk(), directory / LOG_DIRECTORY)
    (directory / SEED_FILE).unlink()
    assert await take(directory, identity) == RaftMemberRecord(member_id=1)
    assert other.joins == []


async def test_joining_manager_requests_its_member_id_once(
    directory: Path, identity: Identity, other: MembershipServer
) -> None:
    other.answers = [given(4)]
    place = await take(directory, identity)
    assert (place.member_id, place.members) == (4, {1: InitialRaftPeer(node_id="n1", addr="m1:2377")})
    assert place.peers == {1: RaftPeer("n1", "m1:2377")}
    assert storage.exists(OsDisk(), directory / LOG_DIRECTORY)
    assert await take(directory, identity) == place
    assert len(other.joins) == 1


async def test_interrupted_join_is_retried_with_the_same_request_id(
    directory: Path, identity: Identity, other: MembershipServer
) -> None:
    other.answers = [SwarmError(Code.PERMISSION_DENIED, "this node is to be a worker"), given(4)]
    with pytest.raises(SwarmError, match="this node is to be a worker"):
        await take(directory, identity)
    assert (await take(directory, identity)).member_id == 4
    first, second = other.joins
    assert first.request_id == second.request_id != ""


async def test_manager_without_its_log_requests_a_new_member_id(
    directory: Path, identity: Identity, other: MembershipServer
) -> None:
    other.answers = [given(4), given(5)]
    await take(directory, identity)
    shutil.rmtree(directory / LOG_DIRECTORY)
    assert (await take(directory, identity)).member_id == 5
    first, second = other.joins
    assert first.request_id != second.request_id


async def test_log_of_the_first_release_belongs_to_the_first_member(
    directory: Path, identity: Identity, other: MembershipServer
) -> None:
    (directory / SEED_FILE).touch()
    await take(directory, identity)
    (directory / RECORD_FILE).unlink()
    assert await take(directory, identity) == RaftMemberRecord(member_id=1)


async def test_corrupt_record_is_rejected_with_a_suggested_fix(directory: Path, identity: Identity) -> None:
    (directory / RECORD_FILE).write_bytes(b"\xc1")
    with pytest.raises(SwarmError, match=r"place.msgpack is corrupt .*`swarmpy swarm leave --force`") as caught:
        await take(directory, identity)
    assert caught.value.code is Code.CORRUPT


async def test_a_log_without_its_key_is_refused(directory: Path, identity: Identity) -> None:
    (directory / SEED_FILE).touch()
    await take(directory, identity)
    (directory / "raft-key").unlink()
    with pytest.raises(SwarmError, match="raft-key") as caught:
        await take(directory, identity)
    assert caught.value.code is Code.FAILED_PRECONDITION
