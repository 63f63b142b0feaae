"""A gateway in the test's process, in front of a fake manager that records what reaches it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import tempfile
import time
from pathlib import Path

import grpc
import grpc.aio
import msgspec
import pytest

from swarmpy.client import Client
from swarmpy.errors import Code, SwarmError
from swarmpy.gateway.main import Gateway
from swarmpy.gateway.protocol import GatewaySettings, GatewayUpdate
from swarmpy.model.cluster.node import NodeDescription
from swarmpy.rpc.server import AuthAndErrorInterceptor, serving
from swarmpy.rpc.status import CREDENTIAL_KEY
from swarmpy.security import x509
from swarmpy.security.tokens import root_digest
from swarmpy.security.user_certificates import issue_gateway_certificate
from swarmpy.security.user_tokens import TOKEN_SCHEME, new_user_token
from tests.support.clock import FakeClock
from tests.support.ports import free_port

ROOT = x509.new_root("cluster", now_s=time.time())
TOKEN = new_user_token(root_digest(ROOT.cert_pem), os.urandom)


class FakeManager(grpc.GenericRpcHandler):
    """Returns the method's entry in `responses`, or an empty message, to the holders of `accepted` credentials."""

    def __init__(self):
        self.calls = []
        self.responses = {}
        self.accepted = {TOKEN_SCHEME + TOKEN.text}

    def service(self, details):
        async def respond(request, context):
            metadata = dict(context.invocation_metadata())
            self.calls.append((details.method.rpartition("/")[2], metadata))
            if metadata[CREDENTIAL_KEY] not in self.accepted:
                raise SwarmError(Code.UNAUTHENTICATED, "unknown credential")
            if isinstance(response := self.responses.get(details.method.rpartition("/")[2], b""), SwarmError):
                raise response
            return response

        return grpc.unary_unary_rpc_method_handler(respond)


class RunningGateway:
    """One manager's user port. `cert_pem` replaces the gateway's certificate for `key_pem`."""

    def __init__(self, *, has_quorum=True, cert_pem=b"", key_pem=b""):
        key_pem, now_s = key_pem or x509.new_key_pem(), time.time()
        cert_pem = cert_pem or issue_gateway_certificate(
            ROOT, x509.new_csr_pem(key_pem), ["127.0.0.1"], now_s=now_s, expires_s=now_s + 3600
        )
        settings = GatewaySettings(
            ROOT.cert_pem.decode(),
            (cert_pem + key_pem).decode(),
            "cluster",
            "node",
            "127.0.0.1",
            NodeDescription(hostname="host"),
        )
        self._first = GatewayUpdate(has_quorum, settings, {TOKEN.digest: 0.0})
        self._updates = asyncio.StreamReader()
        self._stack = contextlib.AsyncExitStack()
        self.manager = FakeManager()
        self.clock = FakeClock()

    async def __aenter__(self):
        state_dir = self.state_dir = Path(self._stack.enter_context(tempfile.TemporaryDirectory()))
        (state_dir / "run").mkdir()
        server = grpc.aio.server(handlers=(self.manager,), interceptors=(AuthAndErrorInterceptor(),))
        server.add_insecure_port(f"unix:{state_dir}/run/control.sock")
        await self._stack.enter_async_context(serving(server, 0))
        listener = self._stack.enter_context(socket.create_server(("127.0.0.1", free_port())))
        listener.setblocking(False)
        self.port = listener.getsockname()[1]
        self.host = f"127.0.0.1:{self.port}"
        self._task = asyncio.create_task(Gateway(state_dir, self._first, self.clock).run(listener, self._updates))
        return self

    def send(self, **update):
        self._updates.feed_data(msgspec.json.encode(GatewayUpdate(True, **update)) + b"\n")

    def connect(self, token=TOKEN.text):
        return Client.connect_to(self.host, token)

    async def stop(self):
        self._updates.feed_eof()
        await self._task
        await self._stack.aclose()

    async def __aexit__(self, *error):
        await self.stop()


@pytest.fixture
async def gateway():
    async with RunningGateway() as running:
        yield running
