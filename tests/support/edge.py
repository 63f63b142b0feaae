"""A real HAProxy under an `EdgeController`, without a cluster, and a web application to route to."""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import os
import ssl
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from ipaddress import IPv4Network
from pathlib import Path
from socket import IPPROTO_TCP, TCP_CORK
from types import MappingProxyType
from typing import Final, NamedTuple

from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from scripts.cluster.polling import until
from swarmpy.api.v1 import edge_pb2
from swarmpy.daemon import haproxy
from swarmpy.model.networking.endpoints import Backend, EndpointsUpdate, HostPort, ServiceEndpoint
from swarmpy.model.networking.route import EdgeSpec, RouteSpec
from swarmpy.rpc.convert import to_proto
from swarmpy.util.clock import SystemClock
from swarmpy.worker.edge.controller import EdgeController
from swarmpy.worker.edge.plan import Source
from swarmpy.worker.edge.process import HaproxyProcess
from swarmpy.worker.edge.runtime_api import RuntimeApi
from tests.support.haproxy_supervisor import ProcessSupervisor
from tests.support.ports import free_port

LOCALHOST: Final = "127.0.0.1"
TARGET: Final = 8000


def self_signed(host: str) -> edge_pb2.EdgeCertificate:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name(
        [x509.NameAttribute(x509.NameOID.COMMON_NAME, os.urandom(8).hex())]
    )  # one client may trust several
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), now - day, now + day)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
    pem = serialization.Encoding.PEM
    return edge_pb2.EdgeCertificate(
        host=host,
        chain_pem=builder.sign(key, hashes.SHA256()).public_bytes(pem),
        key_pem=key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
    )


def trusting(certificate: edge_pb2.EdgeCertificate) -> ssl.SSLContext:
    return ssl.create_default_context(cadata=certificate.chain_pem.decode())


def serving(certificate: edge_pb2.EdgeCertificate) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with tempfile.NamedTemporaryFile() as file:
        file.write(certificate.chain_pem + certificate.key_pem)
        file.flush()
        context.load_cert_chain(file.name)
    return context


def unverified() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


class App:
    """A task. `/ws` echoes WebSocket messages, `/echo` streams the body back, and `/hold` waits for `release`.

    `/fail/NAME` is a 500 and `/drop/NAME` closes the connection, in the task with that name; `/crash` closes it in
    any task, and `/truncated` does so in the middle of the body. Other paths respond with the task's name, the path and
    the request headers, as JSON, and send each request header `X-Reply-NAME` back as NAME. `forwarded_for` in the JSON
    has the lines of that header.
    """

    def __init__(self, name: str) -> None:
        self.name, self.port = name, free_port()
        self.holding, self.release = asyncio.Event(), asyncio.Event()
        self.crashes = 0

    @contextlib.asynccontextmanager
    async def serve(self, tls: ssl.SSLContext | None = None) -> AsyncIterator[App]:
        runner = web.ServerRunner(web.Server(self._handle, max_field_size=70_000), shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, LOCALHOST, self.port, ssl_context=tls).start()
        try:
            yield self
        finally:
            await runner.cleanup()

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.path == "/ws":
            socket = web.WebSocketResponse()
            await socket.prepare(request)
            async for message in socket:
                await socket.send_str(message.data)
            return socket
        if request.path == "/echo":
            response = web.StreamResponse()
            await response.prepare(request)
            async for chunk in request.content.iter_any():
                await response.write(chunk)
            return response
        if request.path == "/truncated":
            # Send the data and the FIN in one segment. If they arrive separately, HAProxy sometimes blames the client.
            request.transport.get_extra_info("socket").setsockopt(IPPROTO_TCP, TCP_CORK, 1)
            response = web.StreamResponse()
            await response.prepare(request)
            await response.write(b"part")
            request.transport.close()
            return response
        if request.path == "/crash":
            self.crashes += 1
            request.transport.close()
        if request.path == f"/fail/{self.name}":
            return web.Response(status=500)
        if request.path == f"/drop/{self.name}":
            request.transport.close()
        if request.path == "/hold":
            self.holding.set()
            await self.release.wait()
        headers = {name.lower(): ", ".join(request.headers.getall(name)) for name in request.headers}
        reply = {name.removeprefix("x-reply-"): text for name, text in headers.items() if name.startswith("x-reply-")}
        return web.json_response(
            {
                "task": self.name,
                "path": request.raw_path,
                "headers": headers,
                "forwarded_for": request.headers.getall("x-forwarded-for", []),
            },
            headers=reply,
        )


def backend(name: str, port: int, service_id: str = "web", **fields: object) -> Backend:
    return Backend(name, service_id, 1, "node", LOCALHOST, (HostPort(TARGET, port),), **fields)


class Response(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


class SkippingClock(SystemClock):
    """The real clock, which a test can move forward."""

    skipped_s = 0.0

    def monotonic(self) -> float:
        return super().monotonic() + self.skipped_s


class EdgeRig:
    """Plays swarmpyd and the leader for one controller. By default, routes and tasks belong to the service `web`."""

    def __init__(self, directory: Path, data_addr: str = LOCALHOST, *, proxy_protocol: bool = False) -> None:
        self._proxy_protocol = proxy_protocol
        self.local_sources: list[IPv4Network] = []
        self._data_addr = data_addr
        self.http_port, self.https_port = free_port(), free_port()
        config = haproxy.PROXY_PROTOCOL_CONFIG if proxy_protocol else haproxy.CONFIG
        self.supervisor = ProcessSupervisor(directory / "run" / config)
        self.saved_endpoints = EndpointsUpdate(revision=0, complete=True)
        self.clock = SkippingClock()
        self.woken: list[str] = []
        self.service = ServiceEndpoint("web", "web")
        self.directory = directory
        self._revision = 0
        self.controller = self._new_controller()
        self._running = asyncio.create_task(self.controller.run())

    def _new_controller(self) -> EdgeController:
        process = HaproxyProcess(self.directory, [LOCALHOST], self.supervisor, proxy_protocol=self._proxy_protocol)
        api, state_path = RuntimeApi(process.admin_socket), self.directory / "routes"
        controller = EdgeController(
            process,
            api,
            state_path,
            lambda: self.saved_endpoints,
            lambda: None,
            self.clock,
            self.woken.append,
            lambda: Source(self._data_addr),
            (lambda: self.local_sources) if self._proxy_protocol else None,
        )
        controller.reset(lambda: None)
        return controller

    @property
    def haproxy(self) -> asyncio.subprocess.Process | None:
        return self.supervisor.current

    async def kill_haproxy(self) -> None:
        await self.supervisor.kill()

    async def stop_controller(self) -> None:
        self._running.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._running

    async def restart_controller(self) -> None:
        await self.stop_controller()
        self.controller = self._new_controller()
        self._running = asyncio.create_task(self.controller.run())

    async def set_routes(
        self,
        *routes: RouteSpec,
        certificates: Sequence[edge_pb2.EdgeCertificate] = (),
        htpasswd: str = "",
        service_id: str = "web",
        excluded_sources: Sequence[str] = (),
        resolved: Mapping[str, object] = MappingProxyType({}),
        **settings: object,
    ) -> None:
        """Replace all routes, and wait until they are served. `resolved` has more fields of each `EdgeRoute`."""
        self._revision += 1
        spec = EdgeSpec(**{"http_port": self.http_port, "https_port": self.https_port, **settings})
        update = edge_pb2.EdgeUpdate(
            revision=self._revision,
            complete=True,
            settings=to_proto(spec),
            acme_thumbprint="thumb-print_",
            routes=[
                edge_pb2.EdgeRoute(service_id=service_id, spec=to_proto(r), htpasswd=htpasswd, **resolved)
                for r in routes
            ],
            certificates=certificates,
            excluded_sources=excluded_sources,
        )
        self.controller.put(update)
        await self._wait_for(lambda: self.controller.status[0] == update.revision)

    async def set_tasks(self, **ports: int) -> None:
        """Replace the tasks, given as name and port, and wait until that is in effect."""
        await self.set_backends(*(backend(name, port) for name, port in ports.items()))

    async def set_backends(self, *backends: Backend) -> None:
        self._revision += 1
        self.saved_endpoints = update = EndpointsUpdate(
            revision=self._revision, complete=True, services=(self.service,), backends=backends
        )
        self.controller.apply_update(update)
        await self._wait_for(lambda: self.controller.applied == update.revision)

    async def _wait_for(self, condition) -> None:
        async def poll() -> bool:
            if self._running.done():
                self._running.result()
            return condition()

        await until(poll, what="the controller has applied the update", deadline_s=20)

    async def get(
        self, host: str, path: str = "/", *headers: str, tls: ssl.SSLContext | None = None, sni: str = ""
    ) -> Response:
        """Send a request exactly as given, which HTTP libraries would normalize."""
        port, name = (self.https_port, sni or host) if tls else (self.http_port, None)
        reader, writer = await asyncio.open_connection(LOCALHOST, port, ssl=tls, server_hostname=name)
        writer.write(
            "\r\n".join((f"GET {path} HTTP/1.1", f"Host: {host}", "Connection: close", *headers, "", "")).encode()
        )
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
        writer.close()
        status, *lines = head.decode().split("\r\n")
        return Response(int(status.split()[1]), dict(line.split(": ", 1) for line in lines), body)
