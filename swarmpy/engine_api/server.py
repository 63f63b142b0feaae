"""The HTTP server: API version checks, access control, common headers, and JSON error responses."""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias

import structlog
from aiohttp import web

from swarmpy.docker_json.node_info import API_VERSION, ENGINE_VERSION, MIN_API_VERSION
from swarmpy.engine_api.call import JSON, MAX_BODY_BYTES, ApiCall, EngineState, error_response, json_response
from swarmpy.engine_api.errors import ApiError, translate_error
from swarmpy.engine_api.half_close import track_requests
from swarmpy.engine_api.profiles import RouteAccessLevel, SocketAccessProfile, allows, view_for_route
from swarmpy.engine_api.projects import ProjectSocketScope
from swarmpy.engine_api.redaction import View
from swarmpy.engine_api.routes import ROUTES, Route
from swarmpy.errors import SwarmError

log = structlog.get_logger()

_PREFIX: Final = "/v{version:[0-9.]+}"
_VERSION_PATTERN: Final = re.compile(r"(\d{1,9})\.(\d{1,9})")
_HEADERS: Final = {
    "Api-Version": API_VERSION,
    "Ostype": "linux",
    "Docker-Experimental": "false",
    "Server": f"Docker/{ENGINE_VERSION} (linux)",
}
NOT_FOUND: Final = "page not found"
MAX_HEADER_BYTES: Final = 1024 * 1024
"""The size limit for request headers, which is the same as Docker's.

dockerode repeats whole container and service specs in the query string, and build credentials are long too.
"""
_SHUTDOWN_TIMEOUT_S: Final = 2.0
_CLUSTER_ROUTES: Final = ("/services", "/tasks", "/nodes", "/networks")

RequestHandler: TypeAlias = Callable[[web.Request], Awaitable[web.StreamResponse]]


def make_app(
    engine: EngineState,
    profile: SocketAccessProfile = SocketAccessProfile.FULL,
    project: ProjectSocketScope | None = None,
) -> web.Application:
    """Return the aiohttp application for one socket."""
    return build_app(lambda route: make_handler(engine, route, profile, project))


def build_app(handler_for: Callable[[Route], RequestHandler]) -> web.Application:
    """Return an aiohttp application that serves each route, with and without a version prefix."""
    app = web.Application(middlewares=[track_requests, _error_middleware], client_max_size=MAX_BODY_BYTES)
    for route in ROUTES:
        handle = handler_for(route)
        for path in (route.path, _PREFIX + route.path):
            if route.method == "GET" and not any(r.method == "HEAD" and r.path == route.path for r in ROUTES):
                app.router.add_get(path, handle, allow_head=True)
            else:
                app.router.add_route(route.method, path, handle)
    app.on_response_prepare.append(_common_headers)
    return app


def make_runner(app: web.Application, idle_s: float) -> web.AppRunner:
    """Return the runner for an application; idle connections are kept open for `idle_s`."""
    return web.AppRunner(
        app,
        handler_cancellation=True,
        access_log=None,
        shutdown_timeout=_SHUTDOWN_TIMEOUT_S,
        keepalive_timeout=idle_s,
        max_line_size=MAX_HEADER_BYTES,
        max_field_size=MAX_HEADER_BYTES,
    )


def make_handler(
    engine: EngineState,
    route: Route,
    profile: SocketAccessProfile = SocketAccessProfile.FULL,
    project: ProjectSocketScope | None = None,
) -> RequestHandler:
    """Return the aiohttp handler of a route."""
    view = view_for_route(profile, route.path)

    async def handle(request: web.Request) -> web.StreamResponse:
        version = _request_version(request)
        if not allows(profile, route.access, route.path):
            log.warning("request_denied", profile=profile, method=request.method, path=request.path)
            raise ApiError(
                403, f"{request.method} {route.path} is not allowed on this socket: its profile is {profile}"
            )
        client = await engine.client_for(
            reads=route.path.startswith(_CLUSTER_ROUTES) and route.access is RouteAccessLevel.INSPECT
        )
        call = ApiCall(request, engine, version, profile, project, client)
        try:
            response = await route.handler(call)
        except SwarmError as error:
            raise call.to_api_error(error) from error
        return response if view is None else _apply_view(response, view)

    return handle


def _apply_view(response: web.StreamResponse, view: View) -> web.StreamResponse:
    """Return a JSON response redacted by `view`. Handlers that stream redact their own output."""
    if not isinstance(response, web.Response) or response.headers.get("Content-Type") != JSON:
        return response
    body = response.body if isinstance(response.body, bytes) else b"null"
    return json_response(view(json.loads(body)), response.status)


def _request_version(request: web.Request) -> tuple[int, int]:
    """Return the API version in the request path, or the newest if there is none.

    Raises:
        ApiError: 400, the version is invalid or unsupported.
    """
    text = request.match_info.get("version", API_VERSION)
    match = _VERSION_PATTERN.fullmatch(text)
    if match is None:
        raise ApiError(400, f"invalid version {text!r}")
    requested = int(match[1]), int(match[2])
    if requested < _parse_version(MIN_API_VERSION):
        raise ApiError(
            400,
            f"client version {text} is too old. Minimum supported API version is {MIN_API_VERSION}, "
            "please upgrade your client to a newer version",
        )
    if requested > _parse_version(API_VERSION):
        raise ApiError(400, f"client version {text} is too new. Maximum supported API version is {API_VERSION}")
    return requested


def _parse_version(version: str) -> tuple[int, int]:
    major, minor = version.split(".")
    return int(major), int(minor)


@web.middleware
async def _error_middleware(request: web.Request, handler: RequestHandler) -> web.StreamResponse:
    """Convert every exception to a Docker-style error response."""
    try:
        return await handler(request)
    except ApiError as error:
        return error_response(error)
    except SwarmError as error:
        return error_response(translate_error(error))
    except web.HTTPRequestEntityTooLarge as error:
        return error_response(ApiError(413, f"the body is longer than {MAX_BODY_BYTES} bytes: {error.reason}"))
    except web.HTTPException:
        normalized = re.sub("/{2,}", "/", request.path)
        if normalized != request.path:  # e.g. `/containers//web/json`: names in container lists start with a slash
            return web.Response(
                status=308, headers={"Location": str(request.rel_url.with_path(normalized, keep_query=True))}
            )
        return error_response(ApiError(404, NOT_FOUND))
    except UnicodeEncodeError as error:  # JSON can contain unpaired surrogates
        return error_response(ApiError(400, f"{error.object[:60]!r} is not valid Unicode"))
    except Exception:
        log.exception("request_failed", method=request.method, path=request.path)
        return error_response(
            ApiError(500, f"{request.method} {request.path} failed: this is a bug; see the node's log for details")
        )


async def _common_headers(_request: web.Request, response: web.StreamResponse) -> None:
    for name, value in _HEADERS.items():
        response.headers[name] = value
