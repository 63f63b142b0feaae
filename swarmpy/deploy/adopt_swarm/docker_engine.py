"""A client for the Docker Engine API, and a reader of a Docker Swarm's objects."""

from __future__ import annotations

import contextlib
import json
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Mapping, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final, TypeAlias
from urllib.parse import urlsplit

import aiohttp

from swarmpy.docker_json.node_info import API_VERSION
from swarmpy.errors import Code, SwarmError, invalid, precondition

Document: TypeAlias = Mapping[str, Any]
_REQUEST_TIMEOUT_S: Final = 30.0
_STREAM_TIMEOUT_S: Final = 24 * 3600.0
_CHUNK_BYTES: Final = 512 * 1024


@dataclass(frozen=True)
class DockerSwarm:
    """The objects of a Docker Swarm as its API returns them. `networks` includes the engine's local networks."""

    networks: Sequence[Document] = ()
    configs: Sequence[Document] = ()
    secrets: Sequence[Document] = ()
    services: Sequence[Document] = ()
    nodes: Sequence[Document] = ()


class DockerEngine:
    """A client for a Docker engine. Requests raise SwarmError if the engine is unreachable or returns an error."""

    def __init__(self, session: aiohttp.ClientSession, host: str, prefix: str = "") -> None:
        self._session, self._host, self._prefix = session, host, prefix

    async def get(self, path: str, *, timeout_s: float = _REQUEST_TIMEOUT_S) -> Any:
        async with self._request("GET", path, timeout_s) as response:
            return self._decode(await response.text())

    async def find(self, path: str) -> Any:
        """Like `get`, but return None if the object does not exist."""
        async with self._request("GET", path, _REQUEST_TIMEOUT_S, accepted=HTTPStatus.NOT_FOUND) as response:
            return self._decode(await response.text()) if response.ok else None

    async def post(self, path: str, body: object, *, timeout_s: float) -> None:
        async with self._request("POST", path, timeout_s, body, accepted=HTTPStatus.NOT_MODIFIED) as response:
            await response.read()

    async def stream(self, path: str) -> AsyncGenerator[bytes]:
        async with self._request("GET", path, _STREAM_TIMEOUT_S) as response:
            async for chunk in response.content.iter_chunked(_CHUNK_BYTES):
                yield chunk

    @contextlib.asynccontextmanager
    async def _request(
        self, method: str, path: str, timeout_s: float, body: object = None, *, accepted: int = HTTPStatus.OK
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        host, timeout = self._host, aiohttp.ClientTimeout(total=timeout_s)
        try:
            async with self._session.request(method, self._prefix + path, json=body, timeout=timeout) as response:
                if response.status not in (HTTPStatus.OK, HTTPStatus.NO_CONTENT, accepted):
                    text = await response.text()
                    document = self._decode(text)
                    message = document.get("message", text) if isinstance(document, dict) else text
                    raise precondition(f"the Docker engine at {host} returned an error: {message}")
                yield response
        except TimeoutError as error:
            raise SwarmError(Code.DEADLINE_EXCEEDED, f"the Docker engine at {host} did not respond") from error
        except (aiohttp.ClientError, OSError) as error:
            message = f"cannot connect to the Docker engine at {host}: {error}"
            raise SwarmError(Code.UNAVAILABLE, message, retryable=False) from error

    def _decode(self, text: str) -> Any:
        try:
            return json.loads(text)
        except ValueError as error:
            raise invalid(f"{self._host} is not a Docker engine: it responded with {text[:80]!r}") from error


@contextlib.asynccontextmanager
async def connect(host: str) -> AsyncIterator[DockerEngine]:
    """Open the API of the engine at `unix:///PATH` or `tcp://HOST:PORT`."""
    url = urlsplit(host)
    if url.scheme not in ("unix", "tcp") or not (url.path if url.scheme == "unix" else url.netloc):
        raise invalid(f"--host: {host!r} is not a valid Docker host: use unix:///PATH or tcp://HOST:PORT")
    connector = aiohttp.UnixConnector(url.path) if url.scheme == "unix" else aiohttp.TCPConnector()
    base = f"http://{'docker' if url.scheme == 'unix' else url.netloc}/"
    async with aiohttp.ClientSession(base, connector=connector, read_bufsize=_CHUNK_BYTES) as session:
        version = _negotiate_version(await DockerEngine(session, host).get("version"), host)
        yield DockerEngine(session, host, f"v{version}/")


async def read_swarm(host: str) -> DockerSwarm:
    """Fetch the objects of the swarm that the Docker engine at `host` manages; see `connect`.

    Raises:
        SwarmError: the engine is unreachable or is not a swarm manager.
    """
    async with connect(host) as engine:
        objects = {kind: await engine.get(kind) for kind in ("services", "networks", "configs", "secrets", "nodes")}
        listed = {network["Id"] for network in objects["networks"]}
        # Fetch the attached networks that the listing omits, such as `host` under its swarm-scoped ID.
        for target in sorted(_attached_network_ids(objects["services"]) - listed):
            objects["networks"].append(await engine.get(f"networks/{target}?scope=swarm"))
    return DockerSwarm(**objects)


def _negotiate_version(reported: Any, host: str) -> str:
    """Return the Docker API version to use: `API_VERSION`, or the nearest version that the engine accepts."""
    try:
        newest = min(API_VERSION, str(reported["ApiVersion"]), key=_version_numbers)
        return max(newest, str(reported.get("MinAPIVersion") or newest), key=_version_numbers)
    except (KeyError, TypeError, ValueError) as error:
        raise invalid(f"{host} is not a Docker engine: it reported no valid API version") from error


def _version_numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


def _attached_network_ids(services: Iterable[Document]) -> set[str]:
    """Return the ids of the networks that services join."""
    templates = (service["Spec"]["TaskTemplate"] for service in services)
    return {network["Target"] for template in templates for network in template.get("Networks") or ()}
