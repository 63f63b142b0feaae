"""Tests of the bootstrap port, with real TLS on loopback."""

from __future__ import annotations

import asyncio
import gc
import os
import ssl
from asyncio.sslproto import SSLProtocol
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial

import msgspec
import pytest
from msgspec.structs import replace

from scripts.cluster import until
from swarmpy.api.v1 import node_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.ca import bootstrap
from swarmpy.manager.ca.authority import CertificateAuthority
from swarmpy.manager.ca.bootstrap import BootstrapServer, admit_node
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.node import NodeDescription
from swarmpy.model.features import LAST_RELEASE
from swarmpy.model.networking.mesh import MeshPhase, MeshSpec, MeshStatus
from swarmpy.model.states import Availability, NodeRole, NodeState
from swarmpy.rpc.bootstrap import MAX_FRAME_BYTES, read_frame
from swarmpy.security.identity import Identity
from swarmpy.security.names import CertificateSubject, from_alternative_names
from swarmpy.security.tls_server import server_context
from swarmpy.security.x509 import new_csr_pem, new_key_pem, valid_from, validity
from swarmpy.util.addresses import Address
from swarmpy.util.clock import SystemClock
from swarmpy.worker.membership.join import JoinResult, request_join
from tests.support.clock import settle
from tests.support.new_cluster import new_cluster_state
from tests.support.ports import free_port
from tests.support.store import running_store

Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


@dataclass
class Door:
    """A cluster's bootstrap port."""

    store: Store
    authority: CertificateAuthority
    identity: Identity
    address: Address
    worker_token: str
    manager_token: str


def door_of(authority: CertificateAuthority) -> BootstrapServer:
    return BootstrapServer(authority.root, partial(admit_node, authority), SystemClock())


@asynccontextmanager
async def open_door() -> AsyncIterator[Door]:
    founding = new_cluster_state()

    def sow(tx: Transaction) -> None:
        tx.create(CLUSTERS, founding.seed.cluster)
        tx.create(NODES, founding.seed.node)

    async with running_store() as store:
        await store.update(sow)
        authority = CertificateAuthority(store, SystemClock(), os.urandom)
        address = Address("127.0.0.1", free_port())
        async with door_of(authority).serve(lambda: founding.identity, address):
            tokens = founding.seed.cluster.join_tokens
            yield Door(store, authority, founding.identity, address, tokens.worker, tokens.manager)


@asynccontextmanager
async def listening(handler: Handler) -> AsyncIterator[Address]:
    """Serve plain TCP: what stands at an address that is no manager."""
    server = await asyncio.start_server(handler, "127.0.0.1", 0)
    async with server:
        yield Address("127.0.0.1", server.sockets[0].getsockname()[1])


async def join(address: Address, token: str, *, request_id: str = "r", deadline_s: float = 10.0) -> JoinResult:
    return await request_join(
        address,
        token,
        hostname="w1",
        availability=Availability.PAUSE,
        request_id=request_id,
        deadline_s=deadline_s,
    )


async def refusal(address: Address, token: str, *, deadline_s: float = 10.0) -> SwarmError:
    with pytest.raises(SwarmError) as raised:
        await join(address, token, deadline_s=deadline_s)
    return raised.value


async def test_only_a_swarm_with_a_mesh_refuses_a_node_that_cannot_take_part() -> None:
    async with open_door() as door:
        join_without_wg = partial(
            request_join, door.address, door.worker_token, hostname="w1", availability=Availability.ACTIVE
        )
        assert not (await join_without_wg(request_id="a", mesh_problem="install wg")).is_mesh_required
        cluster = get_cluster(door.store.view())
        with_mesh = replace(cluster, spec=replace(cluster.spec, mesh=MeshSpec("10.253.0.0/20")))
        await door.store.update(lambda tx: tx.update(CLUSTERS, with_mesh))
        before = list(door.store.view().all(NODES))
        with pytest.raises(SwarmError, match="cannot join the swarm's mesh: install wg"):
            await join_without_wg(request_id="b", mesh_problem="install wg")
        assert list(door.store.view().all(NODES)) == before
        assert (await join(door.address, door.worker_token)).is_mesh_required
        for phase, is_required in ((MeshPhase.PREPARING, False), (MeshPhase.SWITCHING, True)):
            converting = replace(get_cluster(door.store.view()), mesh_status=MeshStatus(phase=phase))
            await door.store.update(lambda tx, row=converting: tx.update(CLUSTERS, row))
            assert (await join_without_wg(request_id=phase.name)).is_mesh_required is is_required


async def test_the_worker_token_admits_a_worker() -> None:
    async with open_door() as door:
        admission = await join(door.address, door.worker_token)
        row = door.store.view().get(NODES, admission.node_id)
        assert row is not None
        assert (row.name, row.state, row.spec.availability) == ("w1", NodeState.DOWN, Availability.PAUSE)
        assert (admission.role, admission.cluster_id) == (NodeRole.WORKER, door.identity.cluster_id)
        assert admission.root_pem == door.identity.root_pem
        lifetime_s = admission.expires_at - admission.issued_at
        assert lifetime_s == ClusterSpec().node_cert_expiry_s
        again = await join(door.address, door.worker_token)
        assert again.node_id == admission.node_id, "the same request is the same node"
        other = await join(door.address, door.worker_token, request_id="other")
        assert other.node_id != admission.node_id
        assert len(door.store.view().all(NODES)) == 3


async def test_the_manager_token_admits_a_manager() -> None:
    async with open_door() as door:
        admission = await join(door.address, door.manager_token)
        row = door.store.view().get(NODES, admission.node_id)
        assert row is not None
        assert (row.spec.role, row.manager, admission.role) == (NodeRole.MANAGER, None, NodeRole.MANAGER)


async def test_wrong_tokens_are_rejected() -> None:
    async with open_door() as door:
        wrong = door.worker_token[:-1] + ("a" if door.worker_token[-1] != "a" else "b")
        error = await refusal(door.address, wrong)
        assert (error.code, "wrong or was rotated" in error.message) == (Code.PERMISSION_DENIED, True)
        error = await refusal(door.address, new_cluster_state().seed.cluster.join_tokens.worker)
        assert error.code is Code.PERMISSION_DENIED
        assert "is not for the cluster at" in error.message
        error = await refusal(door.address, "SWMTKN-1-abc")
        assert (error.code, "malformed" in error.message) == (Code.INVALID_ARGUMENT, True)
        assert len(door.store.view().all(NODES)) == 1, "who is refused leaves nothing behind"


async def test_joining_a_non_manager_reports_a_clear_error() -> None:
    token = new_cluster_state().seed.cluster.join_tokens.worker

    async def garbage(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1)
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        await writer.drain()
        writer.close()

    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1)
        writer.close()

    async def silence(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        writer.close()

    async with listening(garbage) as address:
        error = await refusal(address, token)
        assert (error.code, "is not a swarm manager" in error.message) == (Code.FAILED_PRECONDITION, True)
    async with listening(hang_up) as address:
        error = await refusal(address, token)
        assert error.code in (Code.UNAVAILABLE, Code.FAILED_PRECONDITION)
        assert str(address) in error.message
        assert ": ;" not in error.message
    async with listening(silence) as address:
        error = await refusal(address, token, deadline_s=0.2)
        assert (error.code, "did not respond within 0.2 s" in error.message) == (Code.UNAVAILABLE, True)
    error = await refusal(Address("127.0.0.1", free_port()), token)
    assert (error.code, "connection refused" in error.message) == (Code.UNAVAILABLE, True)


async def test_tls_server_with_another_protocol_is_not_a_manager() -> None:
    identity = new_cluster_state().identity

    async def babble(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"\xff" * 64)
        await reader.read()
        writer.close()

    context = server_context(identity.cert_pem + identity.key_pem)
    server = await asyncio.start_server(babble, "127.0.0.1", 0, ssl=context)
    async with server:
        address = Address("127.0.0.1", server.sockets[0].getsockname()[1])
        error = await refusal(address, new_cluster_state().seed.cluster.join_tokens.worker)
        assert (error.code, "sent an unexpected response" in error.message) == (Code.FAILED_PRECONDITION, True)


def unverified() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


async def say(address: Address, data: bytes) -> pb.BootstrapResponse:
    reader, writer = await asyncio.open_connection(address.host, address.port, ssl=unverified())
    try:
        writer.write(data)
        await writer.drain()
        return await read_frame(reader, pb.BootstrapResponse)
    finally:
        writer.transport.abort()


def frame(message: pb.BootstrapRequest) -> bytes:
    data = message.SerializeToString()
    return len(data).to_bytes(4, "big") + data


async def test_invalid_frames_get_an_error_response() -> None:
    async with open_door() as door:
        too_large = (MAX_FRAME_BYTES + 1).to_bytes(4, "big")
        assert "too large" in (await say(door.address, too_large)).error.message
        assert (await say(door.address, b"\0\0\0\2\xff\xff")).error.code == Code.INVALID_ARGUMENT.value
        assert "get_root or issue" in (await say(door.address, b"\0\0\0\0")).error.message
        issue = pb.IssueCertificateRequest(token=door.worker_token, csr_pem=b"nonsense", request_id="r")
        answer = await say(door.address, frame(pb.BootstrapRequest(issue_certificate=issue)))
        assert "signing request cannot be read" in answer.error.message
        issue.csr_pem = new_csr_pem(new_key_pem())
        issue.request_id = ""
        answer = await say(door.address, frame(pb.BootstrapRequest(issue_certificate=issue)))
        assert "request_id is missing" in answer.error.message
        assert len(door.store.view().all(NODES)) == 1


async def test_too_many_calls_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bootstrap, "CALLS_BURST", 2)
    monkeypatch.setattr(bootstrap, "CALLS_PER_SECOND", 0.0)
    async with open_door() as door:
        await join(door.address, door.worker_token)
        error = await refusal(door.address, door.worker_token)
        assert (error.code, "try again" in error.message) == (Code.RESOURCE_EXHAUSTED, True)


async def test_idle_connection_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bootstrap, "REQUEST_DEADLINE_S", 0.2)
    async with open_door() as door:

        async def connect() -> tuple[asyncio.StreamReader, asyncio.StreamWriter] | None:
            try:
                return await asyncio.open_connection(door.address.host, door.address.port, ssl=unverified())
            except ConnectionError:  # on a busy machine, the handshake can miss the deadline
                return None

        reader, writer = await until(connect, what="a handshake succeeds")
        async with asyncio.timeout(10):
            assert await reader.read() == b""
        writer.transport.abort()


async def test_connections_are_limited_and_queued_joins_are_served(monkeypatch: pytest.MonkeyPatch) -> None:
    """TLS takes memory for each connection before anybody knows who it is: beyond a few, the others wait."""
    monkeypatch.setattr(bootstrap, "MAX_CONNECTIONS", 2)
    monkeypatch.setattr(bootstrap, "REQUEST_DEADLINE_S", 0.5)
    async with open_door() as door:
        silent = [await asyncio.open_connection(door.address.host, door.address.port) for _ in range(2)]
        ended = [asyncio.ensure_future(reader.read()) for reader, _ in silent]
        await settle()
        monkeypatch.setattr(bootstrap, "REQUEST_DEADLINE_S", 60.0)  # the short deadline is only for the silent ones
        assert (await join(door.address, door.worker_token)).role is NodeRole.WORKER
        assert any(end.done() for end in ended), "the joiner was served while both places were taken"
        async with asyncio.timeout(10):
            assert await asyncio.gather(*ended) == [b"", b""]
        for _, writer in silent:
            writer.transport.abort()


async def test_failed_handshake_leaves_no_reference_cycles() -> None:
    """Each connection has 256 kB of buffers: a flood of bad handshakes outruns full collections."""
    gc.collect()
    gc.disable()
    try:
        async with open_door() as door:
            before = sum(isinstance(thing, SSLProtocol) for thing in gc.get_objects())
            for _ in range(3):
                reader, writer = await asyncio.open_connection(door.address.host, door.address.port)
                writer.write(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(600))
                async with asyncio.timeout(10):
                    await reader.read()
                writer.transport.abort()
            for _ in range(100):  # the loop lets go of a closed connection in the turns that follow
                await asyncio.sleep(0)
            assert sum(isinstance(thing, SSLProtocol) for thing in gc.get_objects()) == before
    finally:
        gc.enable()


async def test_port_in_use_is_reported() -> None:
    async with open_door() as door:
        with pytest.raises(SwarmError, match=r"for joining nodes: address already in use$") as refused:
            async with BootstrapServer(door.authority.root, partial(admit_node, door.authority), SystemClock()).serve(
                lambda: door.identity, door.address
            ):
                raise AssertionError("two servers on one port")
        assert refused.value.code is Code.FAILED_PRECONDITION


async def test_only_existing_nodes_can_renew_certificates() -> None:
    async with open_door() as door:
        admission = await join(door.address, door.worker_token)
        name = CertificateSubject(admission.cluster_id, admission.node_id, NodeRole.MANAGER)
        issued = door.authority.renew(name, new_csr_pem(new_key_pem()))
        assert issued.name.role is NodeRole.WORKER, "the row says the role, not the holder"
        issued_at, expires_at = validity(issued.cert_pem)
        assert expires_at - issued_at == ClusterSpec().node_cert_expiry_s
        await door.store.update(lambda tx: tx.delete(NODES, admission.node_id))
        with pytest.raises(SwarmError, match="was removed"):
            door.authority.renew(name, new_csr_pem(new_key_pem()))


@pytest.mark.parametrize("release", ["0.4.0", LAST_RELEASE])
async def test_node_certificate_does_not_depend_on_a_clock_unless_the_node_is_outdated(release: str) -> None:
    async with open_door() as door:
        admission = await join(door.address, door.worker_token)
        assert admission.valid_from == 0.0
        node = door.store.view().get(NODES, admission.node_id)
        assert node is not None
        described = msgspec.structs.replace(node, description=NodeDescription(engine_version=release))
        await door.store.update(lambda tx: tx.update(NODES, described))
        name = CertificateSubject(admission.cluster_id, node.id, NodeRole.WORKER)
        cert_pem = door.authority.renew(name, new_csr_pem(new_key_pem())).cert_pem
        assert valid_from(cert_pem) == (validity(cert_pem)[0] - 3600 if release == "0.4.0" else 0.0)


def test_foreign_alternative_names_identify_no_node() -> None:
    assert from_alternative_names([b"worker.c.swarmpy", b"spiffe://other/worker/n", b"\xff"]) is None


async def test_frames_survive_any_split() -> None:
    reader = asyncio.StreamReader()
    message = pb.BootstrapRequest(get_root=pb.GetRootRequest())
    for byte in frame(message):
        reader.feed_data(bytes([byte]))
    assert await read_frame(reader, pb.BootstrapRequest) == message
    reader.feed_data(b"\0\0\0\5ab")
    reader.feed_eof()
    with pytest.raises(SwarmError, match="closed the connection"):
        await read_frame(reader, pb.BootstrapRequest)


async def test_handshake_without_a_request_does_not_stop_the_server() -> None:
    """As the health check of a balancer does."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    async with open_door() as door:
        _, writer = await asyncio.open_connection(door.address.host, door.address.port, ssl=context)
        writer.close()
        await writer.wait_closed()
        admission = await request_join(
            door.address, door.worker_token, hostname="w1", availability=Availability.ACTIVE, request_id="r1"
        )
        assert admission.role is NodeRole.WORKER
