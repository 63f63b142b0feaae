"""The search for services whose image tag has moved, as in `swarmpy stack outdated`."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from swarmpy.compose.vanished_images import can_vanish
from swarmpy.deploy.image_resolver import ResolveImagePolicy, ServiceImageResolver
from swarmpy.deploy.node_images import digests_on_nodes
from swarmpy.deploy.state import task_nodes, vanished_warning
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.registry.reference import parse_reference

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.model.workload.service import Service

_MAX_LOOKUPS: Final = 8


class OutdatedService(NamedTuple):
    """A service's fields in `stack outdated --format json`, and the warning if its digest has vanished."""

    row: dict[str, Any]
    warning: str = ""


async def find_outdated(
    listener: MessageListener, environ: Mapping[str, str], client: Client, services: Sequence[Service]
) -> list[OutdatedService]:
    """Return the services that are outdated, whose digest has vanished, or whose status is unknown.

    Each tag is looked up once, with a HEAD request, which registries do not count as a pull. Indexes are only fetched
    for a tag that has moved.
    """
    resolver = ServiceImageResolver(listener, environ, client, ResolveImagePolicy.ALWAYS, with_auth=False)
    by_name = sorted(services, key=lambda service: service.name)
    limit = asyncio.Semaphore(_MAX_LOOKUPS)

    async def look_up(name: str) -> None:
        async with limit:
            await resolver.latest(name)

    await asyncio.gather(*map(look_up, {name for service in by_name if (name := _tag(service) or _pinned(service))}))
    return [finding for service in by_name if (finding := await _check_service(client, resolver, service))]


async def _check_service(client: Client, resolver: ServiceImageResolver, service: Service) -> OutdatedService | None:
    tag, pinned = _tag(service), _pinned(service)
    if not tag and not pinned:
        return None
    latest, digest = await resolver.latest(tag or pinned), await _running_digest(client, service, tag)
    if digest and isinstance(latest, str) and await resolver.is_same_image(service.spec, f"{tag}@{digest}", latest):
        return None
    row = _row(service, tag or pinned.partition("@")[0], digest, latest)
    if pinned and (isinstance(latest, str) or latest.code is Code.NOT_FOUND) and await resolver.has_vanished(pinned):
        details = f"the registry no longer has {_short(digest)}"
        warning = await vanished_warning(client, service.spec, service)
        return OutdatedService(row | {"Status": "vanished", "Details": details}, warning)
    return OutdatedService(row) if tag else None


def _pinned(service: Service) -> str:
    """Return the service's image if it is pinned to a digest in a registry; otherwise an empty string."""
    image = service.spec.task.container.image
    return image if can_vanish(image) else ""


def _short(digest: str) -> str:
    return digest.partition(":")[2][:12]


def _tag(service: Service) -> str:
    """Return the normalized name and tag of a service's image; empty if it has no tag that can move."""
    image = service.spec.task.container.image
    if not image or is_swarm_image(image):
        return ""
    name = parse_reference(image)
    return "" if name.digest and not name.tag else replace(name, tag=name.tag or "latest", digest="").familiar()


async def _running_digest(client: Client, service: Service, tag: str) -> str:
    if digest := service.spec.task.container.image.partition("@")[2]:
        return digest
    nodes = (await task_nodes(client, [service])).get(service.name)
    digests = await digests_on_nodes(client, tag, nodes) if nodes else set()
    return digests.pop() if len(digests) == 1 else ""


def _row(service: Service, tag: str, digest: str, latest: str | SwarmError) -> dict[str, Any]:
    newest = "" if isinstance(latest, SwarmError) else latest.partition("@")[2]
    if isinstance(latest, SwarmError):
        details = latest.message
    elif not digest:
        details = "it was deployed without a digest, and its nodes report none that they agree on"
    else:
        details = f"{_short(digest)} -> {_short(newest)}"
    return {
        "Name": service.name,
        "Stack": service.stack,
        "Image": tag,
        "Status": "outdated" if digest and newest else "unknown",
        "Digest": digest,
        "LatestDigest": newest,
        "Details": details,
    }
