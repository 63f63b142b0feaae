"""The per-request context for handlers, the state that they share, and response helpers."""

from __future__ import annotations

import asyncio
import functools
import re
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import aclosing, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import MappingProxyType
from typing import Final

import msgspec
import structlog
from aiohttp import HttpVersion11, web

from swarmpy.client import Client
from swarmpy.client.sessions import ContainerSession
from swarmpy.docker_json.fields import JsonObject
from swarmpy.engine_api import container_ids, queries
from swarmpy.engine_api.caches import ContainerSummaryCache, ServiceDocumentCache, TaskSpecCache
from swarmpy.engine_api.errors import ApiError, translate_error
from swarmpy.engine_api.execs import ExecRegistry
from swarmpy.engine_api.profiles import SocketAccessProfile
from swarmpy.engine_api.projects import ProjectSocketScope
from swarmpy.errors import Code, SwarmError
from swarmpy.event_bus import EventBus
from swarmpy.image_build.buildkit.build import Builder
from swarmpy.image_build.buildkit.control import BuildKit
from swarmpy.image_build.buildkit.session import SessionRegistry
from swarmpy.model.spec.labels import PruneFilter, parse_prune_filter
from swarmpy.model.states import NodeRole
from swarmpy.util import lenient_json
from swarmpy.util.clock import SystemClock
from swarmpy.util.suppress import suppress_code

log = structlog.get_logger()

_INTEGER: Final = re.compile(r"[-+]?[0-9]{1,18}")
JSON: Final = "application/json"
TAR: Final = "application/x-tar"
NO_HEADERS: Final[Mapping[str, str]] = MappingProxyType({})
_MAX_MESSAGE_CHARACTERS: Final = 4000
MAX_BODY_BYTES: Final = 16 * 1024 * 1024


@dataclass
class EngineState:
    """State shared by all requests.

    `now` returns Unix time. `pause_s` is the delay between retries while waiting for a manager. `reader` is a client
    for reading cluster state from the managers, set on nodes with `cluster-reads` enabled.
    """

    client: Client
    state_dir: Path
    reader: Client | None = None
    execs: ExecRegistry = field(default_factory=ExecRegistry)
    documents: ServiceDocumentCache = field(default_factory=ServiceDocumentCache)
    summaries: ContainerSummaryCache = field(default_factory=ContainerSummaryCache)
    prunes: EventBus = field(default_factory=lambda: EventBus(SystemClock()))
    now: Callable[[], float] = time.time
    pause_s: float = 5.0
    task_specs: TaskSpecCache = field(default_factory=TaskSpecCache)
    _sessions: dict[str, ContainerSession] = field(default_factory=dict)
    _background: set[asyncio.Task[None]] = field(default_factory=set)

    @functools.cached_property
    def buildkit(self) -> BuildKit:
        """The BuildKit protocol server, created on first use."""
        sessions = SessionRegistry()
        return BuildKit(Builder(self.client, sessions, self.build_temp_dir, self.now), sessions)

    @contextmanager
    def register_session(self, container_id: str, session: ContainerSession) -> Iterator[None]:
        """Register `session` as the container's attach session during the block, so that resize requests can use it."""
        self._sessions[container_id] = session
        try:
            yield
        finally:
            if self._sessions.get(container_id) is session:
                del self._sessions[container_id]

    def get_session(self, container_id: str) -> ContainerSession | None:
        return self._sessions.get(container_id)

    async def run_in_background(self, work: AsyncGenerator[None]) -> None:
        """Run `work` as a background task and return once it first yields. Errors before that are raised here."""
        started: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        async def run() -> None:
            try:
                async for _ in work:
                    if not started.done():
                        started.set_result(None)
            except Exception as error:  # noqa: BLE001  # passed to the waiting caller, or else logged
                if started.done():
                    log.warning("background_work_failed", reason=str(error))
                else:
                    started.set_exception(error)
            if not started.done():
                started.set_result(None)

        task = asyncio.create_task(run())
        self._background.add(task)
        task.add_done_callback(self._background.discard)
        await started

    async def client_for(self, *, reads: bool) -> Client:
        """Return the client to use for a request: `reader` for cluster reads on a worker, else the node's client."""
        if self.reader is None or not reads:
            return self.client
        node = await self.client.node.info()
        return self.reader if node.cluster_id and node.role is NodeRole.WORKER else self.client

    @property
    def build_temp_dir(self) -> Path:
        """The directory for temporary build files. It is emptied when this process starts."""
        return self.state_dir / "builds"

    @property
    def is_busy(self) -> bool:
        """Whether background work, attach sessions or execs are active, so that the process must not exit."""
        return bool(self._background or self._sessions) or self.execs.any_running

    async def resolve_container(self, ref: str) -> str:
        """Resolve a Docker container ID, ID prefix or name to a reference that the node understands.

        Raises:
            ApiError: 404, no such container; 400, the prefix is ambiguous.
        """
        ref = ref.removeprefix("/")
        own_id = container_ids.from_docker_id(ref)
        if own_id is not None:
            return own_id
        if not container_ids.is_id_prefix(ref):
            return ref
        # Avoid a listing if the node has matched the ID in Docker's form. It also matches its own IDs, and hostnames.
        with suppress_code(Code.NOT_FOUND, Code.INVALID_ARGUMENT):
            match = (await self.client.containers.get(ref)).id
            if container_ids.match_prefix(ref, (match,)) and not match.startswith(ref):
                return match
        known = await self.client.containers.list(every=True)
        named = [container.id for container in known if container.name == ref]
        found = named or container_ids.match_prefix(ref, (container.id for container in known))
        if len(found) > 1:
            raise ApiError(400, f"multiple IDs found with provided prefix: {ref}")
        if not found:
            raise ApiError(404, f"No such container: {ref}")
        return found[0]


class ApiCall:
    """One API request, with its API version, its socket's access profile, and the shared `EngineState`."""

    def __init__(
        self,
        request: web.Request,
        engine: EngineState,
        version: tuple[int, int],
        profile: SocketAccessProfile = SocketAccessProfile.FULL,
        project: ProjectSocketScope | None = None,
        client: Client | None = None,
    ) -> None:
        self.request = request
        self.engine = engine
        self.client = client or engine.client
        self.version = version
        self.profile = profile
        self.project = project
        self._client_refs: dict[str, str] = {}

    def path_param(self, name: str) -> str:
        """Return a path parameter."""
        return self.request.match_info[name]

    async def path_container(self) -> str:
        """Resolve the container in the request path; see `resolve_container`."""
        return await self.resolve_container(self.path_param("id"))

    async def resolve_container(self, ref: str) -> str:
        """Resolve a Docker container ID or name to a reference that the node understands.

        A socket that is limited to one project responds with 404 for the containers of other projects.
        """
        found = await self.engine.resolve_container(ref)
        self._client_refs[found] = ref
        if self.project is None:
            return found
        container = await self.client.containers.get(found)
        if not self.project.owns(container.config.task.container.labels):
            raise ApiError(404, f"No such container: {ref}")
        return container.id

    def to_api_error(self, error: SwarmError) -> ApiError:
        """Convert an error to an `ApiError`, replacing internal container IDs with the references the client used."""
        found = translate_error(error)
        for own_id, ref in self._client_refs.items():
            found.message = found.message.replace(own_id, ref)
        return found

    def is_visible(self, labels: Mapping[str, str]) -> bool:
        """Return whether an object with these labels is visible on this socket."""
        return self.project is None or self.project.owns(labels)

    def query(self, name: str, default: str = "") -> str:
        return self.request.query.get(name, default)

    def query_bool(self, name: str, *, default: bool = False) -> bool:
        return queries.parse_bool(self.request.query[name]) if name in self.request.query else default

    def query_int(self, name: str) -> int | None:
        """Return an integer query parameter, or None if it is absent.

        Raises:
            ApiError: 400, it is not an integer.
        """
        text = self.query(name)
        if text and not _INTEGER.fullmatch(text):
            raise ApiError(400, f"invalid value {text!r} for {name}: must be an integer of at most 18 digits")
        return int(text) if text else None

    def object_version(self, what: str) -> int:
        """Return the `version` query parameter: the object version that an update is based on.

        Raises:
            ApiError: 400, it is missing; without it, one update could overwrite another.
        """
        version = self.query_int("version")
        if version is None:
            raise ApiError(400, f"invalid {what} version '': the version that the update is based on is required")
        return version

    def query_time(self, name: str) -> float:
        """Return a time query parameter as Unix time, or 0 if it is absent."""
        return queries.parse_time(self.query(name), self.engine.now())

    def filters(self, known: Iterable[str]) -> dict[str, tuple[str, ...]]:
        return queries.parse_filters(self.query("filters"), known)

    def prune_filters(self, filters: queries.Filters) -> PruneFilter:
        """Parse the filters of a prune request (those in `PRUNE_FILTERS`)."""
        return parse_prune_filter(filters, lambda text: queries.parse_time(text, self.engine.now()))

    @asynccontextmanager
    async def stream(
        self, content_type: str, headers: Mapping[str, str] = NO_HEADERS
    ) -> AsyncIterator[web.StreamResponse]:
        """Stream a response: send the headers now, and end the body when the block exits."""
        response = web.StreamResponse(headers={"Content-Type": content_type, **headers})
        if self.request.version >= HttpVersion11:
            response.enable_chunked_encoding()  # for HTTP/1.0, closing the connection ends the body
        await response.prepare(self.request)
        yield response
        await response.write_eof()

    async def send(
        self, chunks: AsyncGenerator[bytes], content_type: str, headers: Mapping[str, str] = NO_HEADERS
    ) -> web.StreamResponse:
        """Stream `chunks` as the response. An error before the first piece becomes a normal error response."""
        async with aclosing(chunks):
            first = await anext(chunks, b"")
            async with self.stream(content_type, headers) as response:
                await response.write(first)
                async for chunk in chunks:
                    await response.write(chunk)
                return response

    async def body(self) -> JsonObject:
        """Parse the JSON request body.

        Raises:
            ApiError: 400, it is not JSON or is too large.
        """
        data = await self.request.read()
        if not data.strip():
            return JsonObject({})
        kind = self.request.headers.get("Content-Type", JSON)
        if not kind.casefold().startswith(JSON):
            raise ApiError(400, f"unsupported Content-Type header ({kind}): must be '{JSON}'")
        try:
            return JsonObject(lenient_json.parse(data))
        except ValueError as error:
            raise ApiError(400, f"invalid JSON: {error}") from error


def json_response(document: object, status: int = 200) -> web.Response:
    """Return a JSON response. The content type has no charset, because Go clients compare it exactly."""
    return web.Response(status=status, body=json_line(document), headers={"Content-Type": JSON})


def json_line(document: object) -> bytes:
    return msgspec.json.encode(document) + b"\n"


def empty_response(status: int = 204) -> web.Response:
    """Return a response without a body."""
    return web.Response(status=status)


def error_response(error: ApiError) -> web.Response:
    """Return an error response.

    The message may quote the request, so it is shortened if necessary, and unpaired surrogates are escaped.
    """
    text = error.message.encode(errors="backslashreplace").decode()
    if len(text) > _MAX_MESSAGE_CHARACTERS:
        text = f"{text[: _MAX_MESSAGE_CHARACTERS // 2]} ... {text[-_MAX_MESSAGE_CHARACTERS // 2 :]}"
    return json_response({"message": text}, error.status)
