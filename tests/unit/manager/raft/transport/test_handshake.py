"""The peer handshake: cluster and member IDs, protocol version, and certificate identity."""

from __future__ import annotations

import pytest

from swarmpy.api.v1 import raft_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.api import RaftPeer
from swarmpy.manager.raft.transport.handshake import (
    MAX_PEER_ADDRESSES,
    check_caller,
    check_hello,
    make_hello,
    read_hello,
)
from swarmpy.manager.raft.types import LogMetadata
from swarmpy.model.states import NodeRole
from swarmpy.security.names import CertificateSubject

ME = LogMetadata("c1", 2)
PEERS = {1: RaftPeer("node1", "127.0.0.1:1")}


def hello(member_id: int = 1, cluster_id: str = "c1", to: int = 2) -> pb.RaftHello:
    return make_hello(LogMetadata(cluster_id, member_id), to, 1)


def test_hello_round_trips() -> None:
    found = read_hello(pb.RaftBatch(hello=hello()).SerializeToString())
    check_hello(found, ME)
    check_caller(found, CertificateSubject("c1", "node1", NodeRole.MANAGER), ME, PEERS)


@pytest.mark.parametrize("data", [b"", b"\xff\xff", pb.RaftBatch(messages=[pb.RaftMessage()]).SerializeToString()])
def test_first_message_must_be_a_hello(data: bytes) -> None:
    with pytest.raises(SwarmError) as caught:
        read_hello(data)
    assert caught.value.code is Code.INVALID_ARGUMENT


def test_hello_carries_member_addresses() -> None:
    said = make_hello(
        LogMetadata("c1", 1), 2, 1, addr="10.0.0.1:2377", member_addresses={4: "[fd00::4]:1", 3: "m3.example:2"}
    )
    found = read_hello(pb.RaftBatch(hello=said).SerializeToString())
    assert found.addr == "10.0.0.1:2377"
    assert [(place.member_id, place.addr) for place in found.places] == [(3, "m3.example:2"), (4, "[fd00::4]:1")]


@pytest.mark.parametrize(
    "said",
    [
        make_hello(LogMetadata("c1", 1), 2, 1, addr=":2377"),
        make_hello(LogMetadata("c1", 1), 2, 1, member_addresses={3: "10.0.0.1:99999"}),
        make_hello(
            LogMetadata("c1", 1), 2, 1, member_addresses=dict.fromkeys(range(MAX_PEER_ADDRESSES + 1), "10.0.0.1:1")
        ),
    ],
    ids=["its own address", "another's", "too many"],
)
def test_invalid_member_addresses_are_rejected(said: pb.RaftHello) -> None:
    with pytest.raises(SwarmError) as caught:
        read_hello(pb.RaftBatch(hello=said).SerializeToString())
    assert caught.value.code is Code.INVALID_ARGUMENT


def newer() -> pb.RaftHello:
    found = hello()
    found.protocol_min = found.protocol_max = 9
    return found


@pytest.mark.parametrize(
    ("said", "code"),
    [
        (hello(cluster_id="c2"), Code.FAILED_PRECONDITION),
        (hello(to=3), Code.FAILED_PRECONDITION),
        (newer(), Code.NOT_SUPPORTED),
    ],
)
def test_hello_for_another_recipient_is_rejected(said: pb.RaftHello, code: Code) -> None:
    with pytest.raises(SwarmError) as caught:
        check_hello(said, ME)
    assert caught.value.code is code


@pytest.mark.parametrize(
    ("member_id", "name", "code"),
    [
        (1, CertificateSubject("c2", "node1", NodeRole.MANAGER), Code.PERMISSION_DENIED),
        (1, CertificateSubject("c1", "node1", NodeRole.WORKER), Code.PERMISSION_DENIED),
        (1, CertificateSubject("c1", "node9", NodeRole.MANAGER), Code.PERMISSION_DENIED),
        (5, CertificateSubject("c1", "node1", NodeRole.MANAGER), Code.UNAVAILABLE),
        (6, CertificateSubject("c1", "node6", NodeRole.WORKER), Code.PERMISSION_DENIED),
        (6, CertificateSubject("c2", "node6", NodeRole.MANAGER), Code.PERMISSION_DENIED),
    ],
)
def test_mismatched_certificate_is_rejected(member_id: int, name: CertificateSubject, code: Code) -> None:
    with pytest.raises(SwarmError) as caught:
        check_caller(hello(member_id), name, ME, PEERS, next_member_id=6)
    assert caught.value.code is code


def test_a_new_member_is_admitted_only_without_another_leader_and_if_it_was_not_removed() -> None:
    caller = (hello(6), CertificateSubject("c1", "node6", NodeRole.MANAGER), ME, PEERS, 6)
    check_caller(*caller)
    check_caller(*caller, leader_id=6)
    for leader_id in (1, ME.member_id):
        with pytest.raises(SwarmError, match="does not know member 6"):
            check_caller(*caller, leader_id=leader_id)
    with pytest.raises(SwarmError, match="was removed"):
        check_caller(*caller, removed_nodes={"node6"})
