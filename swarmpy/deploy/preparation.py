"""The steps that `stack deploy` and `stack plan` share: pin images, keep protections, and check volumes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.compose.convert import ConvertedStack
from swarmpy.compose.protection import keep_protection
from swarmpy.compose.removals import find_removals, find_stopped
from swarmpy.compose.volume_switch import check_no_switch
from swarmpy.compose.warning_format import join_words
from swarmpy.errors import Code, SwarmError

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.image_resolver import ServiceImageResolver
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.model.workload.service import Service


async def resolve_images(
    resolver: ServiceImageResolver, services: Iterable[StackService], existing: Iterable[Service]
) -> list[StackService]:
    """Return the services with their images pinned as the resolver's policy requires, given the deployed ones."""
    before = {service.name: service.spec for service in existing}
    return [
        replace(service, spec=await resolver.resolve(service.spec, before.get(service.spec.name)))
        for service in services
    ]


def keep_deployed_protection(
    listener: MessageListener, desired: ConvertedStack, existing: Iterable[Service]
) -> ConvertedStack:
    """Return the stack with the deployed backup and volume affinity settings that its Compose file does not mention."""
    kept, notes = keep_protection(desired, existing)
    for note in notes:
        listener.warn(f"Note: {note}")
    return kept


def report_removals(
    listener: MessageListener, desired: Sequence[StackService], existing: Sequence[Service], *, prune: bool
) -> None:
    """Warn about the routes, route restrictions, published ports, backups and last replicas that a deploy removes."""
    deployed, specs = [service.spec for service in existing], [service.spec for service in desired]
    for removal in find_removals(deployed, specs, prune=prune):
        listener.warn(f"Warning: this deploy removes {removal}")
    if stopped := find_stopped(deployed, specs):
        listener.warn(f"Warning: this deploy stops {join_words(stopped)}, since the file asks for 0 replicas")


async def check_volumes(client: Client, name: str, desired: ConvertedStack, existing: Sequence[Service]) -> None:
    """Raise FAILED_PRECONDITION if an ambiguous volume declaration would switch the stack away from its data."""
    if not desired.ambiguous_volumes:
        return
    try:
        on_node = await client.volumes.list()
    except SwarmError as error:
        if error.code is not Code.FAILED_PRECONDITION:
            raise
        on_node = []  # this node runs no containers
    specs, deployed = [service.spec for service in desired.services], [service.spec for service in existing]
    check_no_switch(name, desired.ambiguous_volumes, specs, deployed, on_node)
