"""Resolution of the images of a stack's services to digests."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from swarmpy.cli.service.images import ServiceImageResolver
    from swarmpy.model.service import Service
    from swarmpy.stack.order import StackService


async def resolve_images(
    resolver: ServiceImageResolver, services: Iterable[StackService], existing: Iterable[Service]
) -> list[StackService]:
    """Return the services with their images pinned as the resolver's policy requires, given the deployed ones."""
    before = {service.name: service.spec for service in existing}
    return [replace(one, spec=await resolver.resolve(one.spec, before.get(one.spec.name))) for one in services]
