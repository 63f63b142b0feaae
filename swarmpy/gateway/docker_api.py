"""Docker's API for users with a client certificate: the Engine API's handlers, with a client that acts as the user."""

from __future__ import annotations

import dataclasses
from collections import OrderedDict
from pathlib import Path
from typing import Final

from aiohttp import web

from swarmpy.client import Client
from swarmpy.engine_api.caches import ServiceDocumentCache, TaskSpecCache
from swarmpy.engine_api.call import EngineState
from swarmpy.engine_api.errors import ApiError
from swarmpy.engine_api.routes import Handler, Route
from swarmpy.engine_api.server import RequestHandler, build_app, make_handler
from swarmpy.errors import SwarmError
from swarmpy.gateway.connections import ConnectionTable
from swarmpy.gateway.manager_link import ManagerLink
from swarmpy.gateway.networks import inspect_network
from swarmpy.gateway.registry_login import RegistryLogins
from swarmpy.security.user_tokens import CERTIFICATE_SCHEME
from swarmpy.util.aio.exception_groups import unwrap_exception_group

MAX_CERTIFICATES: Final = 1000
"""Exec instances are kept for this many client certificates, the most recently used."""

# A trailing * matches the rest of a route's path. The manager authorizes what the handlers of these routes do.
CLUSTER_ROUTES: Final = (
    *("/_ping", "/version", "/info", "/events", "/auth"),
    *("/services*", "/tasks*", "/configs*", "/secrets*", "/nodes*"),
    *("/networks", "/networks/", "/networks/create", "/networks/{id}"),
    *("/swarm", "/swarm/update", "/swarm/unlockkey"),
    *("/containers/{id}/json", "/containers/{id}/exec", "/exec/*"),  # for tasks, which are reached through the manager
)


def is_served(route: Route) -> bool:
    """Return whether users may call a route. Unlisted routes act on the node itself, without roles or audit."""
    return any(
        route.path.startswith(pattern[:-1]) if pattern.endswith("*") else route.path == pattern
        for pattern in CLUSTER_ROUTES
    )


class DockerApi:
    """Serves each request as the owner of its connection's certificate."""

    def __init__(self, connections: ConnectionTable, manager: ManagerLink, state_dir: Path) -> None:
        self._connections = connections
        self._manager = manager
        self._state_dir = state_dir
        self._engines: OrderedDict[str, EngineState] = OrderedDict()
        self._own_handlers: dict[tuple[str, str], Handler] = {
            ("POST", "/auth"): RegistryLogins().handle,
            ("GET", "/networks/{id}"): inspect_network,
        }

    def make_app(self) -> web.Application:
        return build_app(self._make_handler)

    def _make_handler(self, route: Route) -> RequestHandler:
        is_allowed = is_served(route)
        route = route._replace(handler=self._own_handlers.get((route.method, route.path), route.handler))

        async def handle(request: web.Request) -> web.StreamResponse:
            engine = await self._log_in(request)
            if not is_allowed:
                raise ApiError(
                    403,
                    f"{route.method} {route.path} is not served on the user port, because it acts on a single node: "
                    "use services and stacks, or run this on the node",
                )
            try:
                with unwrap_exception_group():
                    return await make_handler(engine, route)(request)
            except (ApiError, SwarmError):
                if request.writer.output_size and request.transport is not None:
                    request.transport.close()  # an error response would corrupt the stream that has started
                raise

        return handle

    async def _log_in(self, request: web.Request) -> EngineState:
        peer: bytes = request.get_extra_info("peername") or b""
        connection = self._connections.get(peer.removeprefix(b"\0").decode(errors="replace"))
        digest = connection.certificate
        if not digest:
            await self._manager.count_failure(connection)
            raise ApiError(401, "this port needs a client certificate: an admin creates one with `swarmpy user bundle`")
        client = Client(await self._manager.log_in(connection, CERTIFICATE_SCHEME + digest, digest))
        engine = self._engines.pop(digest, None) or EngineState(client, self._state_dir)
        self._engines[digest] = engine
        if len(self._engines) > MAX_CERTIFICATES:
            self._engines.popitem(last=False)
        # Use new caches for each request: cached responses would outlive a change of the user's permissions.
        return dataclasses.replace(engine, client=client, documents=ServiceDocumentCache(), task_specs=TaskSpecCache())
