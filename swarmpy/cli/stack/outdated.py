"""`swarmpy stack outdated`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from swarmpy.cli.output.formats import is_default_table, list_options, show_list
from swarmpy.cli.session import Session
from swarmpy.errors import Code, SwarmError, not_found

if TYPE_CHECKING:
    from swarmpy.cli.service.images import ServiceImageResolver
    from swarmpy.client import Client
    from swarmpy.model.service import Service

_COLUMNS: Final = {"SERVICE": "Name", "IMAGE": "Image", "STATUS": "Status", "DETAILS": "Details"}
_MAX_LOOKUPS: Final = 8


class _Finding(NamedTuple):
    row: dict[str, Any]
    warning: str = ""


@click.command("outdated")
@list_options
@click.argument("names", metavar="[STACK...]", nargs=-1)
@click.pass_obj
def stack_outdated(session: Session, format_: str, quiet: bool, names: Sequence[str]) -> None:
    """List the services whose image tag has moved in its registry (default: of all stacks).

    Nothing is pulled or changed. The status is `vanished` where the registry has deleted the deployed digest, and
    `unknown` where it could not be asked.
    """

    async def work(client: Client) -> list[_Finding]:
        from swarmpy.client import ServiceFilter
        from swarmpy.model.spec import STACK_LABEL

        entries = await client.services.list(ServiceFilter(labels={STACK_LABEL: ""}))
        listed = [entry.service for entry in entries]
        if missing := [name for name in names if all(service.stack != name for service in listed)]:
            raise not_found(f"nothing found in stack: {missing[0]}")
        chosen = [service for service in listed if not names or service.stack in names]
        return await _check(session, client, chosen)

    findings = session.run(work)
    rows = [finding.row for finding in findings]
    show_list(session, _COLUMNS, rows, format_=format_, quiet=quiet, key="Name")
    if quiet or not is_default_table(format_):
        return
    for warning in filter(None, (finding.warning for finding in findings)):
        session.warn(warning)
    if any(row["Status"] == "outdated" for row in rows):
        session.warn(
            "To update one, run `swarmpy stack deploy --resolve-image always STACK SERVICE`. If its file names a "
            "digest, change that first."
        )


async def _check(session: Session, client: Client, services: Sequence[Service]) -> list[_Finding]:
    """Return the services that are outdated, whose digest has vanished, or whose status is unknown.

    Each tag is looked up once, with a HEAD request, which registries do not count as a pull. Indexes are only fetched
    for a tag that has moved.
    """
    import asyncio

    from swarmpy.cli.service.images import ResolveImagePolicy, ServiceImageResolver

    resolver = ServiceImageResolver(session, client, ResolveImagePolicy.ALWAYS, with_auth=False)
    by_name = sorted(services, key=lambda service: service.name)
    limit = asyncio.Semaphore(_MAX_LOOKUPS)

    async def look_up(name: str) -> None:
        async with limit:
            await resolver.latest(name)

    await asyncio.gather(*map(look_up, {name for service in by_name if (name := _tag(service) or _pinned(service))}))
    return [finding for service in by_name if (finding := await _check_service(client, resolver, service))]


async def _check_service(client: Client, resolver: ServiceImageResolver, service: Service) -> _Finding | None:
    from swarmpy.cli.stack.state import vanished_warning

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
        return _Finding(row | {"Status": "vanished", "Details": details}, warning)
    return _Finding(row) if tag else None


def _pinned(service: Service) -> str:
    """Return the service's image if it is a registry's digest; otherwise an empty string."""
    from swarmpy.stack.vanished_images import can_vanish

    image = service.spec.task.container.image
    return image if can_vanish(image) else ""


def _short(digest: str) -> str:
    return digest.partition(":")[2][:12]


def _tag(service: Service) -> str:
    """Return the normalized name and tag of a service's image; empty if it has no tag that can move."""
    from dataclasses import replace

    from swarmpy.model.swarm_image import is_swarm_image
    from swarmpy.registry.reference import parse_reference

    image = service.spec.task.container.image
    if not image or is_swarm_image(image):
        return ""
    name = parse_reference(image)
    return "" if name.digest and not name.tag else replace(name, tag=name.tag or "latest", digest="").familiar()


async def _running_digest(client: Client, service: Service, tag: str) -> str:
    from swarmpy.cli.service.node_images import digests_on_nodes
    from swarmpy.cli.stack.state import task_nodes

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
