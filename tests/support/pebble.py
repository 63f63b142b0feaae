"""Pebble, Let's Encrypt's test CA, with its own DNS server and behind a proxy that records and disturbs requests.

Everything listens on loopback. Every name resolves to `address`, where Pebble validates HTTP-01 challenges.
"""

from __future__ import annotations

import asyncio
import base64
import json
import os
import ssl
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import aiohttp
from aiohttp import web

from scripts.cluster import until
from swarmpy.security.server_certificates import issue_internal, new_internal_root
from tests.support.ports import free_port
from tests.support.swarm import is_listening

LOCALHOST: Final = "127.0.0.1"
NEW_ACCOUNT, NEW_ORDER, CHALLENGE = "/sign-me-up", "/order-plz", "/chalZ/"
FINALIZE, DOWNLOAD = "/finalize-order/", "/certZ/"
DIRECTORY, ORDER, AUTHORIZATION = "/dir", "/my-order/", "/authZ/"
"""The prefixes of Pebble's paths."""

_ENVIRONMENT: Final = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"}
_BAD_NONCE: Final = {"type": "urn:ietf:params:acme:error:badNonce"}
_RELAYED_HEADERS: Final = ("content-type", "link", "location", "replay-nonce", "retry-after")


class Pebble:
    """A running CA. `ca_pem` verifies the server at `directory`.

    Attributes:
        accepted: the paths of the requests that Pebble accepted.
        responses: by path prefix, makes a response that is sent instead of asking Pebble, or returns None.
        edits: by path prefix, changes the JSON of Pebble's response in place, to act like another CA.
        orders: the payloads of all requests for a new order.
        after: by path prefix, runs once when Pebble has accepted a request, before the client gets the response.
    """

    def __init__(self, session: aiohttp.ClientSession, ca_pem: str) -> None:
        self._session, self.ca_pem = session, ca_pem
        self.port, self.pebble_port, self.management_port = free_port(), free_port(), free_port()
        self.directory = f"https://localhost:{self.port}/dir"
        self.accepted: list[str] = []
        self.responses: dict[str, Callable[[], web.Response | None]] = {}
        self.edits: dict[str, Callable[[dict[str, Any]], object]] = {}
        self.orders: list[dict[str, Any]] = []
        self.after: dict[str, Callable[[], object]] = {}

    def suggest_renewal(self, start_s: float, end_s: float) -> None:
        """Serve renewal information (RFC 9773), which Debian's Pebble lacks. The times are relative to now."""
        start, end = (datetime.fromtimestamp(time.time() + one, UTC).isoformat() for one in (start_s, end_s))
        self.edits[DIRECTORY] = lambda urls: urls.update(renewalInfo=f"https://localhost:{self.port}/renewal-info")
        self.responses["/renewal-info/"] = lambda: web.json_response({"suggestedWindow": {"start": start, "end": end}})

    def count(self, prefix: str) -> int:
        return sum(path.startswith(prefix) for path in self.accepted)

    async def client_context(self) -> ssl.SSLContext:
        """Return a context that trusts the certificates that this CA issues."""
        async with self._session.get(f"https://localhost:{self.management_port}/roots/0") as response:
            return ssl.create_default_context(cadata=await response.text())

    async def relay(self, request: web.BaseRequest) -> web.Response:
        response = await self._respond(request)
        response.force_close()  # an idle blocking client would never complete the TLS shutdown at the end of a test
        return response

    async def _respond(self, request: web.BaseRequest) -> web.Response:
        if request.path == NEW_ORDER:
            self.orders.append(json.loads(base64.urlsafe_b64decode((await request.json())["payload"] + "==")))
        for prefix, respond in self.responses.items():
            if request.path.startswith(prefix) and (scripted := respond()) is not None:
                return scripted
        url = f"https://localhost:{self.pebble_port}{request.path_qs}"
        sent = self._session.request(request.method, url, headers=request.headers, data=await request.read() or None)
        async with sent as response:
            body = await response.read()
        if request.path == NEW_ORDER and response.ok and json.loads(body)["status"] == "ready":
            # Despite PEBBLE_AUTHZREUSE=0, one order in a hundred reuses an authorization and needs no challenge.
            # Clients repeat a request whose nonce is rejected, so the test gets another order instead.
            self.orders.pop()
            headers = {"Replay-Nonce": response.headers["Replay-Nonce"]}
            return web.json_response(_BAD_NONCE, status=400, headers=headers, content_type="application/problem+json")
        if response.ok:
            self.accepted.append(request.path)
            for prefix in [one for one in self.after if request.path.startswith(one)]:
                self.after.pop(prefix)()
            for edit in [one for prefix, one in self.edits.items() if request.path.startswith(prefix)]:
                edit(document := json.loads(body))
                body = json.dumps(document).encode()
        headers = [(name, value) for name, value in response.headers.items() if name.lower() in _RELAYED_HEADERS]
        return web.Response(status=response.status, body=body, headers=headers)


@asynccontextmanager
async def run_pebble(
    directory: Path,
    address: str,
    http_port: int,
    *,
    lifetime_s: int = 86400,
    eab_keys: Mapping[str, str] | None = None,
    resolver: str = "",
) -> AsyncIterator[Pebble]:
    """Run a CA with its files in `directory`. With `eab_keys` (base64url, by key id), it requires account binding.

    A `resolver`, given as HOST:PORT, replaces its own DNS server.
    """
    root = new_internal_root("pebble", time.time())
    server, pem = issue_internal(root, "localhost", time.time()), directory / "pebble.pem"
    pem.write_bytes(server.chain_pem + server.key_pem)
    serving = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    serving.load_cert_chain(pem)
    connector = aiohttp.TCPConnector(ssl=ssl.create_default_context(cadata=root.cert_pem.decode()))
    async with aiohttp.ClientSession(connector=connector) as session, AsyncExitStack() as stack:
        ca, dns_port = Pebble(session, root.cert_pem.decode()), free_port()
        config = {
            "listenAddress": f"{LOCALHOST}:{ca.pebble_port}",
            "managementListenAddress": f"{LOCALHOST}:{ca.management_port}",
            "certificate": str(pem),
            "privateKey": str(pem),
            "httpPort": http_port,
            "certificateValidityPeriod": lifetime_s,
            "externalAccountBindingRequired": bool(eab_keys),
            "externalAccountMACKeys": dict(eab_keys or {}),
        }
        (directory / "pebble.json").write_text(json.dumps({"pebble": config}))
        dns = f"{LOCALHOST}:{dns_port}"
        listeners = (f"-dns01={dns}", f"-management={LOCALHOST}:{free_port()}", "-http01=", "-https01=", "-tlsalpn01=")
        for command in (
            ("pebble-challtestsrv", f"-defaultIPv4={address}", "-defaultIPv6=", *listeners),
            ("pebble", f"-config={directory / 'pebble.json'}", f"-dnsserver={resolver or dns}"),
        ):
            await stack.enter_async_context(running(command, directory / f"{command[0]}.log"))

        async def is_ready() -> bool:
            return all(is_listening(LOCALHOST, port) for port in (dns_port, ca.pebble_port, ca.management_port))

        await until(is_ready, what="Pebble listens")
        runner = web.ServerRunner(web.Server(ca.relay), shutdown_timeout=0.1)
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, LOCALHOST, ca.port, ssl_context=serving).start()
        yield ca


@asynccontextmanager
async def running(command: tuple[str, ...], log: Path) -> AsyncIterator[None]:
    with log.open("wb") as output:
        environment = {"PATH": os.environ["PATH"], **_ENVIRONMENT}
        process = await asyncio.create_subprocess_exec(
            *command, stdout=output, stderr=subprocess.STDOUT, env=environment
        )
    try:
        yield
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()
