"""Tests of authorization on the network port, with real certificates on both ends."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass

import grpc
import grpc.aio
import msgspec
import pytest

from swarmpy.api.v1 import control_pb2, control_pb2_grpc, node_pb2, node_pb2_grpc, stats_pb2, stats_pb2_grpc
from swarmpy.errors import Code
from swarmpy.manager.api.authorization import Authorizer, caller_node_id
from swarmpy.manager.api.cluster_reads import RedactionInterceptor
from swarmpy.manager.api.forwarding import CALLER_KEY
from swarmpy.manager.api.servicer import HealthServicer
from swarmpy.manager.stats.cluster_stats import ClusterStats
from swarmpy.manager.stats.servicer import StatsServicer
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.service_spec import ContainerSpec, Mount, ServiceSpec, TaskSpec
from swarmpy.model.states import MountType, NodeRole
from swarmpy.model.workload.service import Service
from swarmpy.rpc.dial import SERVER, manager_channel
from swarmpy.rpc.server import AuthAndErrorInterceptor
from swarmpy.rpc.status import to_error
from swarmpy.rpc.tls import live_server_credentials
from swarmpy.security.identity import Identity
from swarmpy.security.names import CertificateSubject, spiffe_uri
from swarmpy.security.x509 import RootCaKeyPair, issue, new_csr_pem, new_key_pem
from swarmpy.util.clock import SystemClock
from swarmpy.worker.membership.new_cluster import NewClusterState
from tests.support.api import control_servicer
from tests.support.new_cluster import new_cluster_state
from tests.support.store import running_store


@dataclass
class Port:
    store: Store
    founding: NewClusterState
    address: str

    def holder(self, node_id: str, role: NodeRole = NodeRole.WORKER, cluster_id: str = "") -> Identity:
        """Return an identity that the cluster's own root has signed."""
        name = CertificateSubject(cluster_id or self.founding.identity.cluster_id, node_id, role)
        root = self.founding.seed.cluster.root_ca
        key_pem = new_key_pem()
        cert_pem = issue(
            RootCaKeyPair(root.cert_pem.encode(), root.key_pem.encode()),
            new_csr_pem(key_pem),
            name,
            now_s=SystemClock().now(),
            lifetime_s=600,
        )
        return msgspec.structs.replace(
            self.founding.identity, node_id=node_id, role=role, key_pem=key_pem, cert_pem=cert_pem
        )

    async def control(self, identity: Identity) -> Code | None:
        """Make a control call; return how it was refused."""
        return await self._call(
            identity, lambda c: control_pb2_grpc.ControlStub(c).GetCluster(control_pb2.GetClusterRequest(), timeout=20)
        )

    async def stats(self, identity: Identity) -> Code | None:
        request = stats_pb2.ListNodeStatsRequest()
        return await self._call(identity, lambda c: stats_pb2_grpc.StatsStub(c).ListNodeStats(request, timeout=20))

    async def health(self, identity: Identity) -> Code | None:
        return await self._call(
            identity, lambda c: node_pb2_grpc.HealthStub(c).Check(node_pb2.HealthRequest(), timeout=20)
        )

    async def _call(self, identity: Identity, call: Callable[[grpc.aio.Channel], object]) -> Code | None:
        async with manager_channel(identity, self.address) as channel:
            try:
                await call(channel)  # type: ignore[misc]  # gRPC's calls are awaitable, whatever their stubs say
            except grpc.RpcError as error:
                return to_error(error).code
        return None


MOUNT = Mount(type=MountType.VOLUME, source="v", target="/v", driver_options={"o": "password=x"})
SECRETIVE = ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(env=("PASSWORD=x",), mounts=(MOUNT,))))


@asynccontextmanager
async def open_port(*, workers_read: bool = False) -> AsyncIterator[Port]:
    founding = new_cluster_state()

    def sow(tx: Transaction) -> None:
        tx.create(CLUSTERS, founding.seed.cluster)
        tx.create(NODES, founding.seed.node)
        tx.create(NODES, Node(id="w1"))
        tx.create(SERVICES, Service(id="s1", spec=SECRETIVE))

    async with running_store() as store:
        await store.update(sow)
        admission = Authorizer(store, founding.identity.cluster_id, lambda: True, workers_read=workers_read)
        server = grpc.aio.server(
            interceptors=(AuthAndErrorInterceptor(admission.authorize), RedactionInterceptor()), options=SERVER
        )
        control = control_servicer(store, SystemClock(), os.urandom, store)
        control_pb2_grpc.add_ControlServicer_to_server(control, server)
        stats_pb2_grpc.add_StatsServicer_to_server(StatsServicer(ClusterStats(store, SystemClock()), store), server)
        node_pb2_grpc.add_HealthServicer_to_server(HealthServicer(node_pb2.HealthResponse), server)
        port = server.add_secure_port("127.0.0.1:0", live_server_credentials(lambda: founding.identity))
        await server.start()
        try:
            yield Port(store, founding, f"127.0.0.1:{port}")
        finally:
            await server.stop(0)


async def test_control_api_is_allowed_for_managers_but_not_workers() -> None:
    async with open_port() as port:
        manager, worker = port.founding.identity, port.holder("w1")
        assert await port.control(manager) is None
        assert await port.control(worker) is Code.PERMISSION_DENIED
        assert await port.stats(manager) is None
        assert await port.stats(worker) is Code.PERMISSION_DENIED
        assert await port.health(worker) is None


async def test_worker_reads_are_opt_in_and_redacted() -> None:
    async def env(port: Port, identity: Identity) -> list[str]:
        async with manager_channel(identity, port.address) as channel:
            stub = control_pb2_grpc.ControlStub(channel)
            request = control_pb2.ListServicesRequest(page=control_pb2.Page(packed=True))
            found = await stub.ListServices(request, timeout=20)
        assert not found.rows
        container = found.services[0].service.spec.task.container
        return [*container.env, *container.mounts[0].driver_options.values()]

    async with open_port(workers_read=True) as port:
        assert await env(port, port.holder("w1")) == ["PASSWORD=", ""]
        assert await env(port, port.founding.identity) == ["PASSWORD=x", "password=x"]
        assert await port.control(port.holder("w1")) is Code.PERMISSION_DENIED
    async with open_port() as port:
        with pytest.raises(grpc.RpcError, match="cluster-reads = true"):
            await env(port, port.holder("w1"))


async def test_manager_role_is_required_in_both_row_and_certificate() -> None:
    async with open_port() as port:
        assert await port.control(port.holder("w1", NodeRole.MANAGER)) is Code.PERMISSION_DENIED
        assert await port.control(port.holder(port.founding.identity.node_id)) is Code.PERMISSION_DENIED
        assert await port.health(port.holder("nobody")) is Code.NODE_REMOVED
        assert await port.health(port.holder("w1", cluster_id="elsewhere")) is Code.PERMISSION_DENIED
        await port.store.update(lambda tx: tx.delete(NODES, "w1"))
        assert await port.health(port.holder("w1")) is Code.NODE_REMOVED


@pytest.mark.parametrize("part", ["cert", "root"])
async def test_node_of_another_cluster_fails_the_handshake(part: str) -> None:
    async with open_port() as port:
        stranger = new_cluster_state().identity
        if part == "cert":
            # It trusts our root, and we do not trust its certificate.
            ours = port.founding.identity
            stranger = msgspec.structs.replace(stranger, root_pem=ours.root_pem, cluster_id=ours.cluster_id)
        assert await port.control(stranger) is Code.UNAVAILABLE


@dataclass
class Call:
    """What a servicer is told of a call."""

    names: tuple[str, ...] = ()
    named: str = ""

    def invocation_metadata(self) -> tuple[tuple[str, str], ...]:
        return ((CALLER_KEY, self.named),) if self.named else ()

    def auth_context(self) -> dict[str, tuple[bytes, ...]]:
        return {"x509_subject_alternative_name": tuple(name.encode() for name in self.names)}


def test_only_managers_can_forward_for_other_nodes() -> None:
    worker = (spiffe_uri(CertificateSubject("c", "w1", NodeRole.WORKER)),)
    manager = (spiffe_uri(CertificateSubject("c", "m1", NodeRole.MANAGER)),)
    assert caller_node_id(Call(worker), "here") == "w1"
    assert caller_node_id(Call(worker, named="w2"), "here") == "w1"
    assert caller_node_id(Call(manager, named="w2"), "here") == "w2"
    assert caller_node_id(Call(), "here") == "here"
