"""The peer handshake: construction, parsing and authorization of hello messages."""

from __future__ import annotations

from collections.abc import Mapping, Set
from types import MappingProxyType
from typing import Final

from google.protobuf.message import DecodeError

from swarmpy import __version__
from swarmpy.api.v1 import raft_pb2 as pb
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.manager.raft.api import RaftPeer
from swarmpy.manager.raft.types import NO_MEMBER, LogMetadata
from swarmpy.model.states import NodeRole
from swarmpy.security.names import CertificateSubject
from swarmpy.util.addresses import parse_address

PROTOCOL_MIN: Final = 1
PROTOCOL_MAX: Final = 1
MAX_PEER_ADDRESSES: Final = 64


def make_hello(
    local: LogMetadata,
    to: int,
    feature_level: int,
    *,
    addr: str = "",
    member_addresses: Mapping[int, str] = MappingProxyType({}),
) -> pb.RaftHello:
    """Build this member's hello message.

    Args:
        addr: this member's advertised `host:port`, or empty.
        member_addresses: the addresses of other members, by id.
    """
    return pb.RaftHello(
        cluster_id=local.cluster_id,
        member_id=local.member_id,
        to=to,
        protocol_min=PROTOCOL_MIN,
        protocol_max=PROTOCOL_MAX,
        feature_level=feature_level,
        version=__version__,
        addr=addr,
        places=[pb.RaftPlace(member_id=member_id, addr=entry) for member_id, entry in sorted(member_addresses.items())],
    )


def read_hello(data: bytes) -> pb.RaftHello:
    """Parse the hello in a peer's first batch.

    Raises:
        SwarmError: INVALID_ARGUMENT if the batch has no valid hello.
    """
    try:
        batch = pb.RaftBatch.FromString(data)
    except DecodeError as error:
        raise invalid(f"the first {len(data)} bytes from another manager are not a valid hello: {error}") from error
    if not batch.HasField("hello"):
        raise invalid("another manager did not send a hello")
    hello = batch.hello
    if len(hello.places) > MAX_PEER_ADDRESSES:
        raise invalid(
            f"member {hello.member_id} sent {len(hello.places)} manager addresses, the limit is {MAX_PEER_ADDRESSES}"
        )
    for addr in filter(None, (hello.addr, *(entry.addr for entry in hello.places))):
        parse_address(addr, f"a manager address from member {hello.member_id}")
    return hello


def check_hello(hello: pb.RaftHello, local: LogMetadata) -> None:
    """Reject a hello from another cluster, for another member, or with an incompatible protocol version.

    Raises:
        SwarmError: FAILED_PRECONDITION, NOT_SUPPORTED.
    """
    if hello.cluster_id != local.cluster_id:
        raise SwarmError(
            Code.FAILED_PRECONDITION,
            f"a manager of cluster {hello.cluster_id} connected to a manager of cluster {local.cluster_id}: "
            "check the addresses that the managers advertise",
        )
    if hello.to != local.member_id:
        raise SwarmError(
            Code.FAILED_PRECONDITION,
            f"member {hello.member_id} expected member {hello.to} at this address, but this is member "
            f"{local.member_id}: check the managers' addresses",
        )
    if not (hello.protocol_min <= PROTOCOL_MAX and hello.protocol_max >= PROTOCOL_MIN):
        raise SwarmError(
            Code.NOT_SUPPORTED,
            f"member {hello.member_id} (version {hello.version}) supports Raft protocol {hello.protocol_min} to "
            f"{hello.protocol_max}, but this manager supports {PROTOCOL_MIN} to {PROTOCOL_MAX}: "
            "run the same release on both",
        )


def check_caller(
    hello: pb.RaftHello,
    name: CertificateSubject,
    local: LogMetadata,
    peers: Mapping[int, RaftPeer],
    next_member_id: int | None = None,
    *,
    leader_id: int = NO_MEMBER,
    removed_nodes: Set[str] = frozenset(),
) -> None:
    """Reject a caller whose certificate does not belong to the member that it claims to be.

    Args:
        next_member_id: the lowest id that is unused as far as this member knows. A caller with this id or a higher one
            has joined more recently, and needs only a manager's certificate. It may be the only member that can bring
            the local member up to date.
        leader_id: the leader that this member is in contact with. If there is such a leader, it can bring this member
            up to date, so other new members must wait.
        removed_nodes: the ids of former managers that have been removed from the swarm.

    Raises:
        SwarmError: PERMISSION_DENIED, or UNAVAILABLE for an unknown member that is not new or must wait.
    """
    if name.cluster_id != local.cluster_id or name.role is not NodeRole.MANAGER:
        raise SwarmError(Code.PERMISSION_DENIED, f"node {name.node_id} is not a manager of this cluster")
    peer = peers.get(hello.member_id)
    if peer is None:
        if name.node_id in removed_nodes:
            raise SwarmError(Code.PERMISSION_DENIED, f"node {name.node_id} was removed from this cluster")
        is_new = next_member_id is not None and hello.member_id >= next_member_id
        if is_new and leader_id in (NO_MEMBER, hello.member_id):
            return
        raise SwarmError(
            Code.UNAVAILABLE,
            f"member {local.member_id} does not know member {hello.member_id} (not added yet, or removed)",
        )
    if peer.node_id != name.node_id:
        raise SwarmError(
            Code.PERMISSION_DENIED, f"member {hello.member_id} is node {peer.node_id}, not node {name.node_id}"
        )
