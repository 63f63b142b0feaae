"""This manager's Raft membership record: loaded from disk, or obtained by asking the other managers to add it."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import grpc
import msgspec
import structlog
import tenacity

from swarmpy.api.v1 import membership_pb2 as pb
from swarmpy.api.v1 import membership_pb2_grpc
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.api import RaftPeer
from swarmpy.manager.raft.driver import bootstrap
from swarmpy.manager.raft.log import storage
from swarmpy.manager.raft.log.crypt import AesGcmCipher, StorageCipher
from swarmpy.manager.raft.log.disk import OsDisk
from swarmpy.manager.raft.log.key_file import key_file_path, load_or_create_key
from swarmpy.manager.raft.types import LogMetadata
from swarmpy.model import features
from swarmpy.model.base import Model
from swarmpy.model.cluster.seed import SEED_FILE
from swarmpy.rpc.dial import manager_channel
from swarmpy.rpc.status import to_error
from swarmpy.security.identity import Identity
from swarmpy.util.clock import Clock
from swarmpy.util.files import write_atomic
from swarmpy.util.ids import RandomBytes, new_id

log = structlog.get_logger()

RECORD_FILE: Final = "place.msgpack"
LOG_DIRECTORY: Final = "raft"
FIRST_MEMBER_ID: Final = 1

CALL_DEADLINE_S: Final = 20.0


class InitialRaftPeer(Model, frozen=True):
    """Another manager's node id and address, as recorded when this manager joined.

    They identify the peer until the node rows have been replicated.
    """

    node_id: str
    addr: str


class RaftMemberRecord(Model, frozen=True):
    """The contents of `place.msgpack`. `member_id` is 0 while the join request `request_id` is still pending."""

    member_id: int = 0
    request_id: str = ""
    members: dict[int, InitialRaftPeer] = msgspec.field(default_factory=dict)

    @property
    def peers(self) -> Mapping[int, RaftPeer]:
        return {member_id: RaftPeer(peer.node_id, peer.addr) for member_id, peer in self.members.items()}


async def load_or_join(
    directory: Path,
    identity: Identity,
    own_addr: str,
    clock: Clock,
    random_bytes: RandomBytes,
    *,
    feature_level: int,
    node_key: bytes = b"",
) -> tuple[RaftMemberRecord, StorageCipher]:
    """Return this manager's membership record and the log's cipher, joining the group and creating the log if needed.

    A manager that has lost its log joins again as a new member, because the old member's votes are lost.

    Args:
        directory: the manager's state directory; created if missing.
        node_key: encrypts the log's key on a locked node; otherwise empty.

    Raises:
        SwarmError: CORRUPT or FAILED_PRECONDITION, the files on disk are unusable or the other managers reject the
            join.
    """
    record, sealer = _load_or_create(directory, identity, random_bytes, node_key)
    if record.member_id:
        return record, sealer
    response = await request_join(identity, own_addr, record.request_id, clock, feature_level=feature_level)
    members = {m.member_id: InitialRaftPeer(node_id=m.node_id, addr=m.addr) for m in response.members}
    members.pop(response.member_id, None)
    record = RaftMemberRecord(member_id=response.member_id, request_id=record.request_id, members=members)
    _save(directory / RECORD_FILE, record)
    metadata = LogMetadata(identity.cluster_id, record.member_id)
    bootstrap(directory / LOG_DIRECTORY, metadata, salt=_new_salt(random_bytes), joins=True, sealer=sealer)
    log.info("joined_as_learner", member=record.member_id)
    return record, sealer


async def request_join(
    identity: Identity, own_addr: str, request_id: str, clock: Clock, *, feature_level: int = features.LEVEL
) -> pb.JoinManagersResponse:
    """Ask the other managers to add this one to the Raft group, retrying with backoff until one does.

    Args:
        request_id: reused across retries and restarts, so that the manager gets only one member id.

    Raises:
        SwarmError: a manager rejected the join permanently.
    """
    others = [address for address in identity.managers if address != own_addr]
    if not others:
        raise SwarmError(
            Code.FAILED_PRECONDITION,
            "this manager has no Raft log and knows no other manager to join: leave the swarm with `swarmpy swarm "
            "leave --force`, then join again",
        )
    request = pb.JoinManagersRequest(request_id=request_id, addr=own_addr, feature_level=feature_level)

    async def try_each_manager() -> pb.JoinManagersResponse:
        failure: SwarmError | None = None
        for address in others:
            async with manager_channel(identity, address) as channel:
                try:
                    stub = membership_pb2_grpc.MembershipStub(channel)
                    response: pb.JoinManagersResponse = await stub.JoinManagers(request, timeout=CALL_DEADLINE_S)
                except grpc.RpcError as error:
                    failure = to_error(error)
                    log.warning("manager_join_failed", manager=address, reason=failure.message)
                    if not _is_transient(failure):
                        raise failure from error
                else:
                    return response
        assert failure is not None, "there is at least one other manager"
        raise failure

    return await tenacity.AsyncRetrying(
        retry=tenacity.retry_if_exception(_is_transient),
        wait=tenacity.wait_random_exponential(multiplier=0.1, max=2.0),
        sleep=clock.sleep,
        reraise=True,
    )(try_each_manager)


def _is_transient(failure: BaseException) -> bool:
    """Return whether a failed join should be retried.

    Any other error stops this manager permanently, so an internal error of another manager counts as transient.
    """
    return isinstance(failure, SwarmError) and (failure.retryable or failure.code is Code.INTERNAL)


def _load_or_create(
    directory: Path, identity: Identity, random_bytes: RandomBytes, node_key: bytes
) -> tuple[RaftMemberRecord, StorageCipher]:
    """Return the stored record and the log's cipher; create the log of a founding manager.

    A record with member id 0 means that this manager has yet to join the Raft group.
    """
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    path, raft = directory / RECORD_FILE, directory / LOG_DIRECTORY
    has_log = storage.exists(OsDisk(), raft)
    record = _load(path)
    must_exist = has_log and storage.is_encrypted(OsDisk(), raft)
    key = load_or_create_key(key_file_path(raft), random_bytes, must_exist=must_exist, node_key=node_key)
    sealer = AesGcmCipher((key,), random_bytes, key_file_path(raft))
    if has_log:
        # The first release had no member file and supported only one manager.
        return (record if record.member_id else RaftMemberRecord(member_id=FIRST_MEMBER_ID)), sealer
    if (directory / SEED_FILE).exists():
        record = RaftMemberRecord(member_id=FIRST_MEMBER_ID)
        _save(path, record)
        bootstrap(raft, LogMetadata(identity.cluster_id, FIRST_MEMBER_ID), salt=_new_salt(random_bytes), sealer=sealer)
        return record, sealer
    if record.member_id:
        log.warning("raft_log_missing", member=record.member_id, consequence="rejoining as a new member")
    if record.member_id or not record.request_id:
        record = RaftMemberRecord(request_id=new_id(random_bytes))
        _save(path, record)
    return record, sealer


def _new_salt(random_bytes: RandomBytes) -> int:
    return int.from_bytes(random_bytes(8), "big")


def _load(path: Path) -> RaftMemberRecord:
    try:
        return msgspec.msgpack.decode(path.read_bytes(), type=RaftMemberRecord)
    except FileNotFoundError:
        return RaftMemberRecord()
    except msgspec.DecodeError as error:
        raise SwarmError(
            Code.CORRUPT,
            f"{path} is corrupt ({error}): run `swarmpy swarm leave --force` on this node, then join again",
        ) from error


def _save(path: Path, record: RaftMemberRecord) -> None:
    write_atomic(path, msgspec.msgpack.encode(record))
