"""Both ends of tunnels in one process, over real sockets and TLS. The node's API and its session are fakes."""

from __future__ import annotations

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, Final

import grpc
import grpc.aio
import msgspec

from scripts.cluster import until
from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import tunnels_pb2_grpc
from swarmpy.manager.access.audit.log import append
from swarmpy.manager.access.audit.trail import AuditTrail
from swarmpy.manager.api.authorization import Authorizer, peer_name
from swarmpy.manager.api.forwarding import LeaderForwarder
from swarmpy.manager.api.tunnels.broker import TunnelBroker
from swarmpy.manager.api.tunnels.opener import TunnelOpener
from swarmpy.manager.api.tunnels.proxy import NodeCallProxy
from swarmpy.manager.api.tunnels.registry import TunnelRegistry, TunnelsServicer
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.states import NodeRole, NodeState
from swarmpy.rpc.dial import SERVER, manager_channel, unix_channel
from swarmpy.rpc.handler_table import HandlerTable
from swarmpy.rpc.server import AuthAndErrorInterceptor, serving
from swarmpy.rpc.status import NODE_KEY
from swarmpy.rpc.tls import live_server_credentials
from swarmpy.security.identity import Identity
from swarmpy.security.names import CertificateSubject
from swarmpy.security.x509 import RootCaKeyPair, issue, new_csr_pem, new_key_pem
from swarmpy.util.clock import SystemClock
from swarmpy.worker.session.tunnels.runner import TunnelRunner
from tests.support.clock import FakeClock
from tests.support.new_cluster import new_cluster_state
from tests.support.store import running_store

METHOD: Final = "/swarmpy.api.v1.TaskAccess/Dial"
"""A method that the node allows without looking at its requests."""
Handler = Callable[[AsyncIterator[bytes], Any], Awaitable[None]]


async def echo(requests: AsyncIterator[bytes], context: Any) -> None:
    async for data in requests:
        await context.write(data)
    await context.write(b"end of requests")


class FakeNodeApi(grpc.GenericRpcHandler):
    """Serves every method with `handler`, and counts the calls in progress."""

    def __init__(self) -> None:
        self.handler: Handler = echo
        self.active = 0

    def service(self, details: grpc.HandlerCallDetails) -> Any:
        return grpc.stream_stream_rpc_method_handler(self._serve)

    async def _serve(self, requests: AsyncIterator[bytes], context: Any) -> None:
        self.active += 1
        try:
            await self.handler(requests, context)
        finally:
            self.active -= 1


class FakeSession:
    """Hands tunnel requests straight to a runner. The next `results_to_lose` results are lost with the session."""

    def __init__(self, dial: Callable[[str], grpc.aio.Channel], api: HandlerTable, max_tunnels: int) -> None:
        self.supports_tunnels = True
        self.results_to_lose = 0
        self.runner = TunnelRunner(dial, api, self._report, max_tunnels)
        self._results: dict[str, asyncio.Future[pb.TunnelResult]] = {}

    def _report(self, result: pb.TunnelResult) -> None:
        self._results.pop(result.id).set_result(result)

    async def request_tunnel(self, request: pb.TunnelRequest) -> pb.TunnelResult | None:
        waiting = self._results[request.id] = asyncio.get_running_loop().create_future()
        self.runner.put(request)
        result = await asyncio.shield(waiting)
        self.results_to_lose -= 1
        return None if self.results_to_lose >= 0 else result


class _Leading:
    is_leader = True

    async def read_barrier(self) -> None:
        """The only manager is always up to date."""


class TunnelRig:
    """A leading manager, the connected worker `w1`, and the worker `w2`, which has no session."""

    def __init__(self, store: Store, directory: Path, manager_limit: int, node_limit: int) -> None:
        self.store, self.directory = store, directory
        self.founding = new_cluster_state()
        self.clock = FakeClock()
        self.registry = TunnelRegistry(os.urandom, manager_limit)
        self.api, table = FakeNodeApi(), HandlerTable()
        table.add_generic_rpc_handlers((self.api,))
        self.worker = self.identity("w1")
        self.session = FakeSession(lambda to: manager_channel(self.worker, to), table, node_limit)
        self.control = unix_channel(directory / "control.sock")
        self.address = ""
        self.runner_task = asyncio.ensure_future(self.session.runner.run())

    def identity(self, node_id: str) -> Identity:
        """Return the identity of a worker of this cluster."""
        own, root_ca, key_pem = self.founding.identity, self.founding.seed.cluster.root_ca, new_key_pem()
        root = RootCaKeyPair(root_ca.cert_pem.encode(), root_ca.key_pem.encode())
        name = CertificateSubject(own.cluster_id, node_id, NodeRole.WORKER)
        cert_pem = issue(root, new_csr_pem(key_pem), name, now_s=SystemClock().now(), lifetime_s=600)
        return msgspec.structs.replace(own, node_id=node_id, role=NodeRole.WORKER, key_pem=key_pem, cert_pem=cert_pem)

    def call(self, node: str = "w1", method: str = METHOD, timeout_s: float | None = None, requests: Any = None) -> Any:
        """Start a call of raw messages to a node."""
        return self.control.stream_stream(method)(requests, metadata=((NODE_KEY, node.encode()),), timeout=timeout_s)

    async def until_closed(self) -> None:
        """Wait until no part of any tunnel remains."""

        async def is_closed() -> bool:
            return not (len(self.registry) or self.session.runner.open_count or self.api.active)

        await until(is_closed, what="all tunnels are closed")

    def create_nodes(self, tx: Transaction) -> None:
        tx.create(NODES, self.founding.seed.node)
        for name in ("w1", "w2"):
            tx.create(NODES, Node(id=name, description=NodeDescription(hostname=name), state=NodeState.READY))

    def create_servers(self) -> list[grpc.aio.Server]:
        consensus: Any = _Leading()
        forwarder = LeaderForwarder(consensus, lambda _: self.control, SystemClock())
        broker = TunnelBroker(self.store, {"w1": self.session}.get, forwarder)
        authorizer = Authorizer(self.store, self.founding.identity.cluster_id, lambda: True, workers_read=True)
        network = grpc.aio.server(interceptors=(AuthAndErrorInterceptor(authorizer.authorize),), options=SERVER)
        tunnels_pb2_grpc.add_TunnelBrokerServicer_to_server(broker, network)
        tunnels_pb2_grpc.add_TunnelsServicer_to_server(TunnelsServicer(self.registry, peer_name), network)
        credentials = live_server_credentials(lambda: self.founding.identity)
        self.address = f"127.0.0.1:{network.add_secure_port('127.0.0.1:0', credentials)}"
        audit = AuditTrail(self.store, self.clock, lambda record: self.store.update(lambda tx: append(tx, record)))
        self.opener = TunnelOpener(
            self.registry, broker.request, self.store, consensus.read_barrier, self.address, self.clock
        )
        self.proxy = NodeCallProxy(self.opener, self.store, consensus.read_barrier, audit)
        local = grpc.aio.server(handlers=(self.proxy,), interceptors=(AuthAndErrorInterceptor(),), options=SERVER)
        local.add_insecure_port(f"unix:{self.directory / 'control.sock'}")
        return [network, local]


@asynccontextmanager
async def tunnel_rig(*, manager_limit: int = 8, node_limit: int = 8) -> AsyncIterator[TunnelRig]:
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        store = await stack.enter_async_context(running_store())
        rig = TunnelRig(store, directory, manager_limit, node_limit)
        await store.update(rig.create_nodes)
        for server in rig.create_servers():
            await stack.enter_async_context(serving(server, 0.0))
        try:
            yield rig
        finally:
            await rig.control.close()
            rig.runner_task.cancel()
            await asyncio.wait([rig.runner_task])
