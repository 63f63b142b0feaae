"""`swarmpy builder`: builds, and their cache on this machine."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from swarmpy.cli.batch import print_reclaimed_space
from swarmpy.cli.confirmation import confirm, force_option
from swarmpy.cli.flags.times import parse_time_flag
from swarmpy.cli.image.build import build
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.session import Session
from swarmpy.errors import SwarmError
from swarmpy.util import units

if TYPE_CHECKING:
    from swarmpy.image_build.cache import BuildCache


@click.group(cls=CommandGroup)
def builder() -> None:
    """Manage builds."""


@builder.command()
@click.option("-a", "--all", "every", is_flag=True, help="Also remove the cache of each image's latest build.")
@force_option
@click.option(
    "--filter",
    "filters",
    multiple=True,
    metavar="KEY=VALUE",
    help="Only remove what was built before a time: until. Other filters are ignored.",
)
@click.option("--keep-storage", metavar="BYTES", help="Remove nothing unless the cache is larger than this.")
@click.pass_obj
def prune(session: Session, every: bool, force: bool, filters: Sequence[str], keep_storage: str | None) -> None:
    """Remove buildah's build cache on this machine."""
    import asyncio

    from swarmpy.image_build.cache import find_build_cache

    times = (value for key, _, value in (text.partition("=") for text in filters) if key in ("until", "unused-for"))
    before = min((parse_time_flag("filter", text, session.now()) for text in times), default=math.inf)
    kept_bytes = units.parse_memory_bytes(keep_storage) if keep_storage else 0
    removed = "all dangling images" + (", and those that swarmpy has built," if every else "")
    if (cache := find_build_cache(session.environ)) is None:
        print_reclaimed_space(session, 0)
    elif force or confirm(session, f"WARNING! This will remove {removed} from buildah's storage."):
        asyncio.run(_prune(session, cache, before, kept_bytes, every=every))


async def _prune(session: Session, cache: BuildCache, before: float, kept_bytes: int, *, every: bool) -> None:
    if (size_bytes := await cache.size_bytes()) <= kept_bytes:
        print_reclaimed_space(session, 0)
        return
    for image in await cache.images():
        if image.created < before and (references := image.removable(every=every)):
            try:
                await cache.remove(references)
            except SwarmError as error:  # for example, a running build uses the image
                session.warn(f"Warning: {error.message}")
    left_bytes = await cache.size_bytes()
    print_reclaimed_space(session, max(0, size_bytes - left_bytes))
    if every and before == math.inf and await cache.images():
        session.warn(
            f"buildah's storage still has {units.human_bytes(left_bytes)} of base images and other programs' images: "
            "`buildah images` lists them, and `buildah rmi` removes them"
        )


builder.add_command(build)
