"""The NodeAdoptions gRPC service on node.sock."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote
from weakref import WeakValueDictionary

import structlog
from msgspec.structs import replace

from swarmpy.api.v1 import adoptions_pb2 as pb
from swarmpy.api.v1 import adoptions_pb2_grpc
from swarmpy.client.adoptions import pack, unpack
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.deploys import adoption as model
from swarmpy.model.storage.volume import is_volume_name
from swarmpy.model.storage.volume_transfer import TRANSFER_LABEL
from swarmpy.registry.credentials import Credentials
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.util.clock import Clock
from swarmpy.worker.adoption import host
from swarmpy.worker.adoption.docker import DockerState
from swarmpy.worker.adoption.takeover import ProjectTakeover
from swarmpy.worker.machine import dockerd
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.programs import rsync_version
from swarmpy.worker.volume.transfers import VolumeTransfers

if TYPE_CHECKING:
    from swarmpy.deploy.adopt_swarm.docker_engine import DockerEngine

# ruff: noqa: N802  # the methods have the names that the proto gives them

_log: Final = structlog.get_logger()

_SCAN_TIMEOUT_S: Final = 30.0


class NodeAdoptionsServicer(adoptions_pb2_grpc.NodeAdoptionsServicer):
    """The gRPC service with which a node inspects Docker's Compose projects, takes them over, and hands them back.

    Args:
        pull_image: pulls a missing image as a task would, given its reference, the credentials and the stack.
    """

    def __init__(
        self,
        catalog: VolumeCatalog,
        transfers: VolumeTransfers,
        pull_image: Callable[[str, Credentials | None, str], Awaitable[None]],
        clock: Clock,
    ) -> None:
        self._catalog, self._transfers, self._pull_image, self._clock = catalog, transfers, pull_image, clock
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def SurveyNode(self, request: pb.AdoptionMessage, context: Any) -> pb.AdoptionMessage:
        query: model.SurveyQuery = unpack(request, model.SurveyQuery)
        with _file_errors():
            docker, mounting = await _ask_docker(query.paths)
            survey = await run_in_dedicated_thread(lambda: self._survey(query, docker, mounting), _SCAN_TIMEOUT_S)
        busy = frozenset(project for project, lock in self._locks.items() if lock.locked())
        return pack(replace(survey, has_docker=docker is not None, busy=busy))

    def _survey(
        self,
        query: model.SurveyQuery,
        docker: DockerState | None,
        mounting: Mapping[str, Mapping[str, model.DockerObject]],
    ) -> model.NodeSurvey:
        """Report the writers of the queried paths, and this node's volumes and Compose projects. This blocks."""
        writers = _find_writers(query, mounting)
        docker_volumes = _find_docker_volumes(query.volumes, docker)
        own = list(filter(None, map(self._catalog.local.find, query.volumes)))
        copies = frozenset(volume.name for volume in own if volume.labels.get(TRANSFER_LABEL) == model.TRANSFER_ID)
        volumes = frozenset(volume.name for volume in own) - copies
        projects = {} if docker is None else docker.summarize()
        return model.NodeSurvey(writers, docker_volumes, projects, volumes, copies)

    async def InspectProject(self, request: pb.AdoptionMessage, context: Any) -> pb.AdoptionMessage:
        query: model.ProjectQuery = unpack(request, model.ProjectQuery)
        await rsync_version()  # raises if rsync is not installed
        async with self._lock(query.project), _docker() as engine:
            return pack(await (await DockerState.read(engine)).inspect(query))

    async def PullImage(self, request: pb.AdoptionMessage, context: Any) -> pb.AdoptionMessage:
        pull: model.ImagePull = unpack(request, model.ImagePull)
        given = pull.auth
        auth = (
            Credentials(given.username, given.password, given.identity_token, given.registry_token) if given else None
        )
        await self._pull_image(pull.reference, auth, pull.stack)
        return pack(None)

    async def SaveImage(self, request: pb.AdoptionMessage, context: Any) -> None:  # type: ignore[override]  # a coroutine handler
        path = f"images/{quote(unpack(request, str), safe=':')}/get"
        async with _docker() as engine, contextlib.aclosing(engine.stream(path)) as chunks:
            await context.send_initial_metadata(())
            async for chunk in chunks:
                await context.write(pb.AdoptionMessage(data=chunk))

    async def TakeOver(self, request: pb.AdoptionMessage, context: Any) -> None:  # type: ignore[override]  # a coroutine handler
        takeover: model.Takeover = unpack(request, model.Takeover)
        async with self._takeover(takeover.adoption) as work:
            await work.run(takeover, lambda progress: context.write(pack(progress)))

    async def HandBack(self, request: pb.AdoptionMessage, context: Any) -> pb.AdoptionMessage:
        async with self._takeover(unpack(request, model.Adoption)) as work:
            return pack(await run_to_completion(work.hand_back()))

    @contextlib.asynccontextmanager
    async def _takeover(self, adoption: model.Adoption) -> AsyncIterator[ProjectTakeover]:
        async with self._lock(adoption.project), _docker() as engine:
            yield ProjectTakeover(engine, self._catalog, self._transfers, self._clock, adoption)

    def _lock(self, project: str) -> asyncio.Lock:
        """Return a project's lock. If a command is interrupted and run again, it waits for the first run's rollback."""
        return self._locks.setdefault(project, asyncio.Lock())


def _find_writers(
    query: model.SurveyQuery, mounting: Mapping[str, Mapping[str, model.DockerObject]]
) -> dict[str, tuple[model.DockerObject, ...]]:
    """Return the containers that write to each path.

    `mounting` has, for each path, the Docker containers that mount it for writing, by id.
    """
    observed, writers = host.find_writers(query.paths), {}
    for path in query.paths:
        known = {key[:12]: container for key, container in mounting.get(path, {}).items()}
        has_database = bool(known) and bool(host.find_databases(path))
        projects = query.projects if known and Path(path).is_dir() else ()
        likely = [container for container in known.values() if has_database or container.project in projects]
        writers[path] = (*likely, *(known.get(key, model.DockerObject(key)) for key in observed.get(path, ())))
    return writers


def _find_docker_volumes(
    names: Mapping[str, Sequence[str]], docker: DockerState | None
) -> dict[str, model.DockerObject]:
    """Find the Docker volume that corresponds to each volume in `names`.

    `names` maps a volume to the names that it may have in Docker. The first candidate that may hold data is chosen.
    """
    counterparts = {}
    for name, candidates in names.items():
        for candidate in filter(is_volume_name, reversed(candidates)):
            if docker is None:
                volumes = [model.DockerVolume(str(root / candidate / "_data")) for root in host.VOLUME_DIRECTORIES]
            else:
                volumes = [docker.volumes[candidate]] if candidate in docker.volumes else []
            for volume in volumes:
                if not volume.is_plain or host.has_files(Path(volume.path)):
                    counterparts[name] = model.DockerObject(candidate, volume.project)
    return counterparts


async def _ask_docker(paths: Sequence[str]) -> tuple[DockerState | None, dict[str, dict[str, model.DockerObject]]]:
    """Return Docker's state, and its containers that can write to each path.

    A dockerd without a socket, such as one that is starting or listens only on TCP, counts as stopped: /proc and the
    disk then show its containers and volumes. A dockerd that accepts a request and hangs is an error.
    """
    if not (socket := await run_in_dedicated_thread(dockerd.find_docker_socket, _SCAN_TIMEOUT_S)):
        return None, {}
    try:
        async with _connect(socket) as engine:
            docker = await DockerState.read(engine)
            return docker, {path: dict(await docker.writers(path)) for path in paths}
    except SwarmError as error:
        if error.code is not Code.UNAVAILABLE:
            raise
        _log.warning("docker_unreachable", reason=error.message)
        return None, {}


@contextlib.contextmanager
def _file_errors() -> Iterator[None]:
    try:
        yield
    except TimeoutError as error:
        raise precondition("a file system of the node does not respond: check its disks and network mounts") from error
    except OSError as error:
        raise precondition(f"cannot use {error.filename or 'a file of the node'}: {error.strerror}") from error


def _connect(socket: str) -> contextlib.AbstractAsyncContextManager[DockerEngine]:
    from swarmpy.deploy.adopt_swarm.docker_engine import connect  # only nodes with Docker need an HTTP client

    return connect(f"unix://{socket}")


@contextlib.asynccontextmanager
async def _docker() -> AsyncIterator[DockerEngine]:
    with _file_errors():
        if not (socket := await run_in_dedicated_thread(dockerd.find_docker_socket, _SCAN_TIMEOUT_S)):
            raise precondition("Docker is not running on the node: start it")
        async with _connect(socket) as engine:
            yield engine
