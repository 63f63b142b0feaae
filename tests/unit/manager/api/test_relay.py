"""Tests of relaying a node's calls from a follower to the leader, with real gRPC and a fake consensus."""

from __future__ import annotations

from contextlib import asynccontextmanager
from types import SimpleNamespace

import grpc.aio
import pytest

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import dispatcher_pb2_grpc
from swarmpy.errors import Code, NotLeaderError, SwarmError, node_removed
from swarmpy.manager.api.authorization import Authorizer, caller_name, is_relayed
from swarmpy.manager.api.forwarding import CALLER_KEY, FORWARDED_KEY, LeaderForwarder
from swarmpy.manager.api.relay import NodeRelayInterceptor
from swarmpy.manager.store.tables import NODES
from swarmpy.model.cluster.node import ManagerStatus, Node
from swarmpy.model.states import NodeRole
from swarmpy.rpc.dial import unix_channel
from swarmpy.rpc.policy import PACKAGE
from swarmpy.rpc.server import AuthAndErrorInterceptor, serving
from swarmpy.rpc.status import RELAY_KEY, TO_ANY_LEADER, to_error
from swarmpy.security.names import CertificateSubject, spiffe_uri
from tests.support.clock import FakeClock
from tests.support.store import put, running_store
from tests.unit.manager.api.test_forwarding import FakeConsensus

# ruff: noqa: N802  # the methods are named by the .proto


class Leader(dispatcher_pb2_grpc.DispatcherServicer):
    async def Beat(self, request, context):
        self.metadata = dict(context.invocation_metadata())
        return pb.BeatResponse()

    async def Session(self, requests, context):
        async for request in requests:
            await context.write(pb.ManagerMessage(status_ack=pb.StatusAck(sequence=request.status.sequence)))
        raise node_removed()


class Follower(dispatcher_pb2_grpc.DispatcherServicer):
    async def Beat(self, request, context):
        raise NotLeaderError("this manager is not the leader")


@asynccontextmanager
async def serve(path, servicer, *interceptors):
    server = grpc.aio.server(interceptors=(AuthAndErrorInterceptor(), *interceptors))
    dispatcher_pb2_grpc.add_DispatcherServicer_to_server(servicer, server)
    server.add_insecure_port(f"unix:{path}")
    async with serving(server, 0), unix_channel(path) as channel:
        yield channel


@asynccontextmanager
async def managers(tmp_path):
    """Yield a stub for the follower of the leader `m1`, that leader, and the follower's consensus."""
    leader, consensus = Leader(), FakeConsensus(leader_addr="m1")
    async with serve(tmp_path / "1", leader) as to_leader:
        forwarder = LeaderForwarder(consensus, lambda _: to_leader, FakeClock())
        relay = NodeRelayInterceptor(forwarder, "follower", lambda _: "worker")
        async with serve(tmp_path / "2", Follower(), relay) as channel:
            yield dispatcher_pb2_grpc.DispatcherStub(channel), leader, consensus


async def error_of(call):
    with pytest.raises(grpc.RpcError) as raised:
        await call
    return to_error(raised.value)


async def test_follower_names_the_caller_and_passes_on_none_of_its_claims(tmp_path):
    async with managers(tmp_path) as (stub, leader, _):
        await stub.Beat(pb.BeatRequest(), metadata=(*TO_ANY_LEADER, (CALLER_KEY, "another")))
    sent = {key: value for key, value in leader.metadata.items() if key.startswith("swarmpy")}
    assert sent == {FORWARDED_KEY: "follower", CALLER_KEY: "worker"}


@pytest.mark.parametrize(
    "metadata",
    [
        pytest.param((), id="not requested"),
        pytest.param(((RELAY_KEY, "m3"),), id="for another leader"),
        pytest.param((*TO_ANY_LEADER, (FORWARDED_KEY, "m3")), id="already relayed"),
    ],
)
async def test_call_is_not_relayed(tmp_path, metadata):
    async with managers(tmp_path) as (stub, _, _):
        assert (await error_of(stub.Beat(pb.BeatRequest(), metadata=metadata))).code is Code.NOT_LEADER


async def open_session(stub):
    call = stub.Session(metadata=((RELAY_KEY, "m1"),))
    await call.write(pb.WorkerMessage(status=pb.StatusBatch(sequence=7)))
    assert (await call.read()).status_ack.sequence == 7
    return call


async def test_relayed_session_carries_its_end_and_the_leaders_error(tmp_path):
    async with managers(tmp_path) as (stub, _, _):
        call = await open_session(stub)
        await call.done_writing()
        assert (await error_of(call.read())).code is Code.NODE_REMOVED


async def test_relayed_session_ends_when_the_leader_changes(tmp_path):
    async with managers(tmp_path) as (stub, _, consensus):
        call = await open_session(stub)
        consensus.leader_addr = "m3"
        for callback in consensus.callbacks:
            callback()
        assert "the leader changed" in (await error_of(call.read())).message


def call_on_behalf_of_another(role):
    certificate = {"x509_subject_alternative_name": [spiffe_uri(CertificateSubject("c", "n", role)).encode()]}
    return SimpleNamespace(auth_context=lambda: certificate, invocation_metadata=lambda: ((CALLER_KEY, "another"),))


@pytest.mark.parametrize(("role", "caller"), [(NodeRole.MANAGER, "another"), (NodeRole.WORKER, "n")])
def test_only_a_manager_can_name_the_caller(role, caller):
    context = call_on_behalf_of_another(role)
    assert (caller_name(context).node_id, is_relayed(context)) == (caller, role is NodeRole.MANAGER)


@pytest.mark.parametrize("method", ["Dispatcher/Session", "Payloads/GetPayload"])
async def test_demoted_manager_cannot_relay_with_its_old_certificate(method):
    async with running_store() as store:
        authorizer = Authorizer(store, "c", lambda: True, workers_read=False)
        await put(store, NODES, Node(id="n", manager=ManagerStatus(raft_id=1)))
        authorizer.authorize(PACKAGE + method, call_on_behalf_of_another(NodeRole.MANAGER))
        await put(store, NODES, Node(id="n"))
        with pytest.raises(SwarmError, match="only managers may relay"):
            authorizer.authorize(PACKAGE + method, call_on_behalf_of_another(NodeRole.MANAGER))
