"""The build cache: the images that builds leave in buildah's storage.

Podman and the user's own builds share that storage, so only images without a name, and swarmpy's own, are removed.
"""

from __future__ import annotations

import asyncio
import shutil
import stat
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from swarmpy.image_build.buildah import Buildah
from swarmpy.util.digest import hex_digest
from swarmpy.util.trees import ignore_error, walk_status

_OWN_PREFIXES: Final = ("localhost/swarmpy/", "localhost/swarmpy-base:", "localhost/swarmpy-built:")


def marker_name(name: str) -> str:
    """Return a second name for an image that is built for a node, which marks `name` as part of the cache."""
    return f"localhost/swarmpy-built:{hex_digest(name)}"


class CachedImage(msgspec.Struct, frozen=True):
    """A row of `buildah images --json`. `created` is a Unix time."""

    id: str
    names: tuple[str, ...] | None = None
    created: float = 0.0

    def removable(self, *, every: bool) -> list[str]:
        """Return the arguments of `buildah rmi` for this image. Without `every`, an image with a name is kept."""
        if not (names := self.names):
            return [self.id]
        return [name for name in names if every and (name.startswith(_OWN_PREFIXES) or marker_name(name) in names)]


class BuildCache:
    """The cache of the calling user. Its methods raise `SwarmError` if buildah fails."""

    def __init__(self, buildah: Buildah) -> None:
        self._buildah = buildah

    async def images(self) -> list[CachedImage]:
        """Return the images, without those of intermediate steps, which are removed with their last child."""
        return msgspec.json.decode(await self._buildah.capture("images", "--json"), type=list[CachedImage] | None) or []

    async def size_bytes(self) -> int:
        root = await self._buildah.capture("info", "--format", "{{.store.GraphRoot}}")
        return await asyncio.to_thread(_measure_bytes, Path(root))

    async def remove(self, references: list[str]) -> None:
        await self._buildah.capture("rmi", "--", *references)


def _measure_bytes(directory: Path) -> int:
    """Return a tree's disk usage. Layers can have hundreds of hard links to one file, so each link counts in part."""
    files = (info for _, info in walk_status(directory.resolve(), ignore_error) if not stat.S_ISDIR(info.st_mode))
    return round(sum(info.st_blocks * 512 / max(1, info.st_nlink) for info in files))


def find_build_cache(environ: Mapping[str, str]) -> BuildCache | None:
    """Return the cache on this machine, or None if buildah is not installed."""
    return BuildCache(Buildah(environ)) if shutil.which("buildah", path=environ.get("PATH", "")) else None
