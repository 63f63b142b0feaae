"""One request as the handlers see it, and what they share: the node's client, commands of `exec`, waiting streams."""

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

from swarmpy import foreign_json
from swarmpy.buildkit.build import Builder
from swarmpy.buildkit.control import BuildKit
from swarmpy.buildkit.session import Sessions
from swarmpy.client import Client
from swarmpy.client.sessions import ContainerSession
from swarmpy.docker.fields import Fields
from swarmpy.engine_api import container_ids, queries
from swarmpy.engine_api.documents import ServiceDocuments, TaskSpecs
from swarmpy.engine_api.errors import ApiError, translated
from swarmpy.engine_api.execs import Execs
from swarmpy.engine_api.profiles import Profile
from swarmpy.engine_api.projects import Project
from swarmpy.engine_api.prunes import Prunes
from swarmpy.engine_api.summaries import Summaries
from swarmpy.errors import SwarmError
from swarmpy.model.labels import Pruning, asked_pruning
from swarmpy.model.states import NodeRole

log = structlog.get_logger()

_INTEGER: Final = re.compile(r"[-+]?[0-9]{1,18}")
JSON: Final = "application/json"
TAR: Final = "application/x-tar"
NO_HEADERS: Final[Mapping[str, str]] = MappingProxyType({})
_MAX_MESSAGE_CHARACTERS: Final = 4000
MOST_BODY_BYTES: Final = 16 * 1024 * 1024


@dataclass
class Engine:
    """What all calls share. `now` returns wall seconds; `pause_s` is how long what waits for a manager does not ask.

    `reader` looks at the cluster by its managers, on nodes where workers may do that.
    """

    client: Client
    state_dir: Path
    reader: Client | None = None
    execs: Execs = field(default_factory=Execs)
    documents: ServiceDocuments = field(default_factory=ServiceDocuments)
    summaries: Summaries = field(default_factory=Summaries)
    prunes: Prunes = field(default_factory=Prunes)
    now: Callable[[], float] = time.time
    pause_s: float = 5.0
    task_specs: TaskSpecs = field(default_factory=TaskSpecs)
    _sessions: dict[str, ContainerSession] = field(default_factory=dict)
    _background: set[asyncio.Task[None]] = field(default_factory=set)

    @functools.cached_property
    def buildkit(self) -> BuildKit:
        """What serves those who build by BuildKit's protocol."""
        sessions = Sessions()
        return BuildKit(Builder(self.client, sessions, self.drafts, self.now), sessions)

    @contextmanager
    def at(self, container_id: str, session: ContainerSession) -> Iterator[None]:
        """Have a session known as the one at a container: by it the container's terminal is resized."""
        self._sessions[container_id] = session
        try:
            yield
        finally:
            if self._sessions.get(container_id) is session:
                del self._sessions[container_id]

    def session_at(self, container_id: str) -> ContainerSession | None:
        return self._sessions.get(container_id)

    async def in_background(self, work: AsyncGenerator[None]) -> None:
        """Go on with `work` after it has yielded for the first time; what it raises before is raised here."""
        begun: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        async def go_on() -> None:
            try:
                async for _ in work:
                    if not begun.done():
                        begun.set_result(None)
            except Exception as error:  # noqa: BLE001  # told to who waits, or to the log
                if begun.done():
                    log.warning("background_work_failed", reason=str(error))
                else:
                    begun.set_exception(error)
            if not begun.done():
                begun.set_result(None)

        task = asyncio.create_task(go_on())
        self._background.add(task)
        task.add_done_callback(self._background.discard)
        await begun

    async def client_for(self, *, reads: bool) -> Client:
        """Return who makes a call's own calls: on a worker another one for reads."""
        if self.reader is None or not reads:
            return self.client
        node = await self.client.node.info()
        return self.reader if node.cluster_id and node.role is NodeRole.WORKER else self.client

    @property
    def drafts(self) -> Path:
        """Where files of builds lie meanwhile; what is there when this process starts is nobody's."""
        return self.state_dir / "builds"

    @property
    def is_busy(self) -> bool:
        """Whether something would be lost if this process ended now."""
        return bool(self._background or self._sessions) or self.execs.any_running

    async def container(self, ref: str) -> str:
        """Return what the node calls the container that a client names by id, name, or the beginning of an id.

        Raises:
            ApiError: 404, there is none; 400, several ids begin so.
        """
        ref = ref.removeprefix("/")
        own_id = container_ids.to_own(ref)
        if own_id is not None:
            return own_id
        if not container_ids.may_begin_one(ref):
            return ref
        known = await self.client.containers.list(every=True)
        named = [one.id for one in known if one.name == ref]
        found = named or container_ids.begins(ref, (one.id for one in known))
        if len(found) > 1:
            raise ApiError(400, f"multiple IDs found with provided prefix: {ref}")
        if not found:
            raise ApiError(404, f"No such container: {ref}")
        return found[0]


class Call:
    """A request with its shared surroundings."""

    def __init__(
        self,
        request: web.Request,
        engine: Engine,
        version: tuple[int, int],
        profile: Profile = Profile.FULL,
        project: Project | None = None,
        client: Client | None = None,
    ) -> None:
        self.request = request
        self.engine = engine
        self.client = client or engine.client
        self.version = version
        self.profile = profile
        self.project = project
        self._named: dict[str, str] = {}

    def part(self, name: str) -> str:
        """Return a part of the path."""
        return self.request.match_info[name]

    async def container(self) -> str:
        """Return the container that the path names, as the node calls it."""
        return await self.find(self.part("id"))

    async def find(self, ref: str) -> str:
        """Return the container that a client names, as the node calls it; one of another project is not there."""
        found = await self.engine.container(ref)
        self._named[found] = ref
        if self.project is None:
            return found
        one = await self.client.containers.get(found)
        if not self.project.has(one.config.task.container.labels):
            raise ApiError(404, f"No such container: {ref}")
        return one.id

    def refusal(self, error: SwarmError) -> ApiError:
        """Return what the client is told of an error, with containers called as it has called them."""
        found = translated(error)
        for own_id, ref in self._named.items():
            found.message = found.message.replace(own_id, ref)
        return found

    def sees(self, labels: Mapping[str, str]) -> bool:
        """Tell whether an object with these labels is there for who asks by this socket."""
        return self.project is None or self.project.has(labels)

    def query(self, name: str, default: str = "") -> str:
        return self.request.query.get(name, default)

    def switch(self, name: str, *, default: bool = False) -> bool:
        return queries.switch(self.request.query[name]) if name in self.request.query else default

    def number(self, name: str) -> int | None:
        """Return a whole number; None where there is none.

        Raises:
            ApiError: 400, it is something else.
        """
        text = self.query(name)
        if text and not _INTEGER.fullmatch(text):
            raise ApiError(400, f"invalid value {text!r} for {name}: it is no whole number of at most 18 digits")
        return int(text) if text else None

    def version_of(self, what: str) -> int:
        """Return the version of an object that a change is built on.

        Raises:
            ApiError: 400, there is none, which would let one change undo another.
        """
        version = self.number("version")
        if version is None:
            raise ApiError(400, f"invalid {what} version '': the version that the change is built on is missing")
        return version

    def moment(self, name: str) -> float:
        """Return wall seconds, 0 where there is no such time in the query."""
        return queries.moment(self.query(name), self.engine.now())

    def filters(self, known: Iterable[str]) -> dict[str, tuple[str, ...]]:
        return queries.filters(self.query("filters"), known)

    def pruning(self, filters: queries.Filters) -> Pruning:
        """Return what a clean-up is narrowed to by the filters of `PRUNING`."""
        return asked_pruning(filters, lambda text: queries.moment(text, self.engine.now()))

    @asynccontextmanager
    async def stream(
        self, content_type: str, headers: Mapping[str, str] = NO_HEADERS
    ) -> AsyncIterator[web.StreamResponse]:
        """Answer bit by bit: the head at once, the end when the block is left."""
        response = web.StreamResponse(headers={"Content-Type": content_type, **headers})
        if self.request.version >= HttpVersion11:
            response.enable_chunked_encoding()  # for older ones it ends with the connection
        await response.prepare(self.request)
        yield response
        await response.write_eof()

    async def send(
        self, pieces: AsyncGenerator[bytes], content_type: str, headers: Mapping[str, str] = NO_HEADERS
    ) -> web.StreamResponse:
        """Answer with pieces. What fails before the first one is an ordinary refusal."""
        async with aclosing(pieces):
            first = await anext(pieces, b"")
            async with self.stream(content_type, headers) as response:
                await response.write(first)
                async for piece in pieces:
                    await response.write(piece)
                return response

    async def body(self) -> Fields:
        """Return the JSON that came.

        Raises:
            ApiError: 400, it is none, or too long.
        """
        data = await self.request.read()
        if not data.strip():
            return Fields({})
        kind = self.request.headers.get("Content-Type", JSON)
        if not kind.casefold().startswith(JSON):
            raise ApiError(400, f"unsupported Content-Type header ({kind}): must be '{JSON}'")
        try:
            return Fields(foreign_json.parse(data))
        except ValueError as error:
            raise ApiError(400, f"invalid JSON: {error}") from error


def answer(document: object, status: int = 200) -> web.Response:
    """Return a document; Go's clients compare the content type to the letter, so it has no charset."""
    return web.Response(status=status, body=line(document), headers={"Content-Type": JSON})


def line(document: object) -> bytes:
    return msgspec.json.encode(document) + b"\n"


def done(status: int = 204) -> web.Response:
    """Return an answer without a body."""
    return web.Response(status=status)


def message(error: ApiError) -> web.Response:
    """Return an error response. Messages quote the request, which may be long, or have unpaired surrogates."""
    text = error.message.encode(errors="backslashreplace").decode()
    if len(text) > _MAX_MESSAGE_CHARACTERS:
        text = f"{text[: _MAX_MESSAGE_CHARACTERS // 2]} ... {text[-_MAX_MESSAGE_CHARACTERS // 2 :]}"
    return answer({"message": text}, error.status)
