"""Reads the objects of a Docker Swarm from the Engine API of one of its managers."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeAlias
from urllib.parse import urlsplit

import aiohttp

from swarmpy.docker_json.node_info import API_VERSION
from swarmpy.errors import Code, SwarmError, invalid

Document: TypeAlias = Mapping[str, Any]
_REQUEST_TIMEOUT_S: Final = 30.0


@dataclass(frozen=True)
class DockerSwarm:
    """The objects of a Docker Swarm as its API returns them. `networks` includes the engine's local networks."""

    networks: Sequence[Document] = ()
    configs: Sequence[Document] = ()
    secrets: Sequence[Document] = ()
    services: Sequence[Document] = ()
    nodes: Sequence[Document] = ()


async def read_swarm(host: str) -> DockerSwarm:
    """Fetch the objects of the swarm that a Docker engine manages.

    Args:
        host: `unix:///PATH` or `tcp://HOST:PORT`.

    Raises:
        SwarmError: the engine is unreachable or is not a swarm manager.
    """
    url = urlsplit(host)
    if url.scheme not in ("unix", "tcp") or not (url.path if url.scheme == "unix" else url.netloc):
        raise invalid(f"--host: {host!r} is not a valid Docker host: use unix:///PATH or tcp://HOST:PORT")
    connector = aiohttp.UnixConnector(url.path) if url.scheme == "unix" else aiohttp.TCPConnector()
    base = f"http://{'docker' if url.scheme == 'unix' else url.netloc}/"
    timeout = aiohttp.ClientTimeout(total=_REQUEST_TIMEOUT_S)
    async with aiohttp.ClientSession(base, connector=connector, timeout=timeout) as session:
        prefix = f"v{await _negotiate_version(session, host)}"
        kinds = ("services", "networks", "configs", "secrets", "nodes")
        found = {kind: await _get(session, host, f"{prefix}/{kind}") for kind in kinds}
        listed = {network["Id"] for network in found["networks"]}
        for target in sorted(
            _attached_network_ids(found["services"]) - listed
        ):  # unlisted swarm-scoped IDs, such as for `host`
            found["networks"].append(await _get(session, host, f"{prefix}/networks/{target}?scope=swarm"))
    return DockerSwarm(**found)


async def _negotiate_version(session: aiohttp.ClientSession, host: str) -> str:
    """Return the API version that our parsers follow, or the nearest that the engine accepts."""
    reported = await _get(session, host, "version")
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


async def _get(session: aiohttp.ClientSession, host: str, path: str) -> Any:
    try:
        async with session.get(path) as response:
            status, text = response.status, await response.text()
        body = json.loads(text)
    except TimeoutError as error:
        raise SwarmError(Code.DEADLINE_EXCEEDED, f"the Docker engine at {host} did not respond") from error
    except (aiohttp.ClientError, OSError) as error:
        raise SwarmError(Code.UNAVAILABLE, f"cannot connect to the Docker engine at {host}: {error}") from error
    except ValueError as error:
        raise invalid(f"{host} is not a Docker engine: it responded with {text[:80]!r}") from error
    if status != 200:
        message = body.get("message", text) if isinstance(body, dict) else text
        raise SwarmError(Code.FAILED_PRECONDITION, f"the Docker engine at {host} returned an error: {message}")
    return body
