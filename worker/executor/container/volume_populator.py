"""Population of empty volumes with the image's files at the mount target."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.util.trees import is_empty_directory
from swarmpy.worker.containerd.types import Mount
from swarmpy.worker.executor.container.rootfs import RootfsAccess
from swarmpy.worker.executor.container.tree_copy import FileMetadata
from swarmpy.worker.volume.store import VolumeStore

EMPTY_CHECK_TIMEOUT_S: Final = 30.0
"""Timeout for checking whether a volume on a file server is empty."""


class VolumePopulator:
    """Populates this node's volumes from images. Non-empty volumes are left unchanged."""

    def __init__(self, volumes: VolumeStore, rootfs: RootfsAccess) -> None:
        self._volumes = volumes
        self._rootfs = rootfs
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def populate(self, name: str, target: str, root: Sequence[Mount], *, again: bool) -> None:
        """Populate a volume on the node's local disk.

        Args:
            again: also populate an empty volume that was used before, as Docker does for each new container.
        """
        async with self._lock(name):
            if (path := await asyncio.to_thread(self._volumes.begin_populate, name, again=again)) is not None:
                await self._copy_from_image(path, target, root)
                await asyncio.to_thread(self._volumes.finish_populate, name)

    def _lock(self, name: str) -> asyncio.Lock:
        return self._locks.setdefault(name, asyncio.Lock())

    async def _copy_from_image(self, path: Path, target: str, root: Sequence[Mount]) -> None:
        """Copy the image's directory at `target` into `path`.

        If the directory is empty, its owner and mode are still copied, so that a non-root container can write there.
        """
        found = await self._rootfs.find_directory(root, target)
        if found is not None and found.is_empty:
            await asyncio.to_thread(found.marks.apply_to_directory, path)
        elif found is not None:
            await self._rootfs.copy(root, target, path)

    async def populate_mounted(self, volume: str, path: Path, target: str, root: Sequence[Mount]) -> None:
        """Populate a mounted volume, which other nodes may be populating too and which may forbid chown.

        File servers with root squashing may even deny reading it. Access is therefore required only if the image has
        files to copy; most database images have an empty directory there.

        Raises:
            SwarmError: FAILED_PRECONDITION if root cannot read or write the volume; UNAVAILABLE if another node is
                populating the volume.
        """
        async with self._lock(volume):
            await self._populate_mounted(volume, path, target, root)

    async def _populate_mounted(self, volume: str, path: Path, target: str, root: Sequence[Mount]) -> None:
        found = await self._rootfs.find_directory(root, target)
        if found is not None and found.is_empty:
            await _chown_to_image_user(path, found.marks)
            return
        if found is None or not await _is_empty(volume, path, target):
            return
        try:
            await self._rootfs.copy(root, target, path)
        except SwarmError as error:
            if error.code is not Code.INTERNAL:
                raise
            if isinstance(error.__cause__, FileExistsError):
                message = f"another node is currently populating volume {volume}"
                raise SwarmError(Code.UNAVAILABLE, message) from error
            raise precondition(
                f"cannot copy {target} from the image to volume {volume} ({error.__cause__}); mount it with "
                "volume-nocopy"
            ) from error


async def _chown_to_image_user(path: Path, metadata: FileMetadata) -> None:
    """Chown an empty, root-owned volume to the image's user, if the file server allows it."""

    def apply_metadata() -> None:
        if metadata.uid and path.stat().st_uid == 0 and is_empty_directory(path):
            metadata.apply_to_directory(path)

    with contextlib.suppress(OSError):
        await run_in_dedicated_thread(apply_metadata, EMPTY_CHECK_TIMEOUT_S)


async def _is_empty(volume: str, path: Path, target: str) -> bool:
    """Return whether a mounted volume is empty.

    Raises:
        SwarmError: FAILED_PRECONDITION if the check times out or access is denied.
    """
    try:
        return await run_in_dedicated_thread(lambda: is_empty_directory(path), EMPTY_CHECK_TIMEOUT_S)
    except TimeoutError as error:
        raise precondition(f"volume {volume} did not respond within {EMPTY_CHECK_TIMEOUT_S:g} s") from error
    except OSError as error:
        raise precondition(
            f"root on this node cannot read volume {volume} ({(error.strerror or str(error)).lower()}), so it cannot "
            f"be populated from {target} in the image; mount it with volume-nocopy"
        ) from error
