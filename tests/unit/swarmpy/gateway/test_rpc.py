"""The client's transport and the gateway's gRPC proxy, over real TLS."""

from __future__ import annotations

import os
import time
from pathlib import Path

import grpc
import pytest

from swarmpy.api.v1 import node_pb2, node_pb2_grpc
from swarmpy.client import Client
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.node import NodeDescription
from swarmpy.model.states import NodeRole
from swarmpy.rpc.convert import to_proto
from swarmpy.rpc.dial import user_port_channel
from swarmpy.rpc.policy import POLICIES
from swarmpy.rpc.server import serving
from swarmpy.rpc.status import CREDENTIAL_KEY, SOURCE_KEY, to_error
from swarmpy.security import x509
from swarmpy.security.names import CertificateSubject
from swarmpy.security.user_tokens import new_user_token
from swarmpy.worker.host_faults.disk import stall_fault
from tests.unit.swarmpy.gateway.conftest import ROOT, TOKEN, RunningGateway

LIST = "/swarmpy.api.v1.Control/ListServices"
AUTHORIZATION = ("authorization", f"Bearer {TOKEN.text}")


async def call(gateway, method, *metadata, request=b""):
    """Make a call without the client, and return its error code or None."""
    async with user_port_channel(gateway.host, ROOT.cert_pem) as channel:
        try:
            await channel.unary_unary(method)(request, metadata=metadata, timeout=30)
        except grpc.RpcError as error:
            return to_error(error).code
    return None


async def failure(work):
    with pytest.raises(SwarmError) as raised:
        await work
    return raised.value


async def test_the_manager_gets_the_token_and_source_and_no_metadata_that_the_caller_chose(gateway):
    chosen = ((CREDENTIAL_KEY, "certificate:00"), (SOURCE_KEY, "10.9.9.9"), ("swarmpy-caller", "node"))
    assert await call(gateway, LIST, AUTHORIZATION, *chosen, ("swarmpy-stale", "1")) is None
    ((_, metadata),) = gateway.manager.calls
    del metadata["user-agent"]
    assert metadata == {CREDENTIAL_KEY: f"token:{TOKEN.text}", SOURCE_KEY: "127.0.0.1", "swarmpy-stale": "1"}


@pytest.mark.parametrize("metadata", [(), (("authorization", "certificate:00"),), ((CREDENTIAL_KEY, "anonymous"),)])
async def test_a_call_without_a_token_does_not_reach_the_manager(gateway, metadata):
    assert await call(gateway, LIST, *metadata) is Code.UNAUTHENTICATED
    assert not gateway.manager.calls


@pytest.mark.parametrize(
    "method", ["CA/RenewCertificate", "LocalNode/Leave", "Membership/AdmitNode", "Control/Unknown"]
)
async def test_methods_for_nodes_are_not_forwarded(gateway, method):
    assert await call(gateway, f"/swarmpy.api.v1.{method}", AUTHORIZATION) is Code.PERMISSION_DENIED
    assert not gateway.manager.calls


async def test_the_client_describes_the_manager_but_has_no_node(gateway):
    async with gateway.connect() as client:
        assert (await client.node.info()).description.hostname == "host"
        assert "--node" in (await failure(client.containers.list())).message


class StalledWorker(node_pb2_grpc.LocalNodeServicer):
    async def Info(self, request, context):  # noqa: N802  # gRPC's name
        description = NodeDescription(program_faults=(stall_fault(Path("/state")),))
        return node_pb2.InfoResponse(description=to_proto(description))


async def test_an_error_names_the_disk_that_keeps_the_manager_from_working(gateway):
    worker = grpc.aio.server()
    node_pb2_grpc.add_LocalNodeServicer_to_server(StalledWorker(), worker)
    worker.add_insecure_port(f"unix:{gateway.state_dir}/run/node.sock")
    gateway.manager.responses["ListServices"] = SwarmError(Code.UNAVAILABLE, "the swarm has no leader")
    async with serving(worker, 0), gateway.connect() as client:
        await client.nodes.list()
        error = await failure(client.services.list(timeout_s=0.2))
    assert "the manager on host cannot work, because the disk of /state does not respond" in error.message


async def test_failed_logins_stop_reaching_the_manager_while_a_valid_token_from_that_address_works(gateway):
    async with gateway.connect(new_user_token(TOKEN.root_digest, os.urandom).text) as wrong:
        for _ in range(10):
            assert (await failure(wrong.services.list())).code is Code.UNAUTHENTICATED
        error = await gateway.clock.run_until_complete(failure(wrong.services.list()))
    assert (error.code, len(gateway.manager.calls)) == (Code.RESOURCE_EXHAUSTED, 10)
    async with gateway.connect() as client:
        assert await client.services.list() == []


async def test_an_anonymous_method_is_limited_in_size_and_rate(gateway, monkeypatch):
    monkeypatch.setitem(POLICIES, LIST, POLICIES["/swarmpy.api.v1.Sso/Login"])
    gateway.manager.accepted = {"anonymous"}
    assert await call(gateway, LIST, request=bytes(65 * 1024)) is Code.INVALID_ARGUMENT
    async with Client.connect_to(gateway.host, root_digest=TOKEN.root_digest) as client:
        for _ in range(19):
            assert await client.services.list() == []
        assert (await failure(client.nodes.list())).code is Code.UNAUTHENTICATED
    assert await gateway.clock.run_until_complete(call(gateway, LIST)) is Code.RESOURCE_EXHAUSTED
    assert len(gateway.manager.calls) == 19


async def test_a_token_is_not_sent_to_another_cluster(gateway):
    async with gateway.connect(new_user_token("0" * 50, os.urandom).text) as client:
        error = await failure(client.services.list())
    assert (error.code, gateway.manager.calls) == (Code.UNAUTHENTICATED, [])
    assert "another cluster" in error.message


@pytest.mark.parametrize("role", NodeRole)
async def test_a_nodes_certificate_does_not_pass_for_the_gateways(gateway, role):
    key_pem, name = x509.new_key_pem(), CertificateSubject("cluster", "node", role)
    cert_pem = x509.issue(ROOT, x509.new_csr_pem(key_pem), name, now_s=time.time(), lifetime_s=3600)
    async with (
        RunningGateway(cert_pem=cert_pem, key_pem=key_pem) as node,
        Client.connect_to(f"{node.host},{gateway.host}", TOKEN.text) as client,
    ):
        await client.services.list()
    assert (len(node.manager.calls), len(gateway.manager.calls)) == (0, 1)


async def test_the_client_prefers_a_manager_with_a_quorum_and_fails_over(gateway):
    async with (
        RunningGateway(has_quorum=False) as isolated,
        Client.connect_to(f"{isolated.host},{gateway.host}", TOKEN.text) as client,
    ):
        await client.services.list()
        await gateway.stop()
        await client.services.list()
    assert (len(gateway.manager.calls), len(isolated.manager.calls)) == (1, 1)


async def test_the_error_names_every_host(gateway):
    await gateway.stop()
    async with Client.connect_to(f"{gateway.host},127.0.0.2:{gateway.port}", TOKEN.text, timeout_s=0.01) as client:
        error = await failure(client.services.list())
    assert (error.code, error.message.count("connection refused")) == (Code.UNAVAILABLE, 2)
