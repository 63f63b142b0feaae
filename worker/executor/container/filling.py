"""Begins new volumes with what the image has in their place."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.own_thread import in_thread_of_its_own
from swarmpy.worker.containerd.types import Mount
from swarmpy.worker.executor.container.copying import Marks
from swarmpy.worker.executor.container.rootfs import Rootfs
from swarmpy.worker.volume.store import Volumes

LOOK_S: Final = 30.0
"""How long a task waits for a file server to say whether there is anything in a volume."""


class Filling:
    """Fills the volumes of one node; one that holds anything stays as it is."""

    def __init__(self, volumes: Volumes, rootfs: Rootfs) -> None:
        self._volumes = volumes
        self._rootfs = rootfs
        self._alone: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def fill(self, name: str, target: str, root: Sequence[Mount], *, again: bool) -> None:
        """Fill a volume on the node's disk.

        Args:
            again: fill it if it is empty, although it has been in use. Docker does so for each new container.
        """
        async with self._lock(name):
            if (place := await asyncio.to_thread(self._volumes.begin_to_fill, name, again=again)) is not None:
                await self._begin(place, target, root)
                await asyncio.to_thread(self._volumes.end_to_fill, name)

    def _lock(self, name: str) -> asyncio.Lock:
        return self._alone.setdefault(name, asyncio.Lock())

    async def _begin(self, place: Path, target: str, root: Sequence[Mount]) -> None:
        """Make a directory what the image has at `target`.

        An empty one counts, too: where an image does not run as root, its owner is who may write there.
        """
        found = await self._rootfs.directory(root, target)
        if found is not None and found.is_empty:
            await asyncio.to_thread(found.marks.give_directory, place)
        elif found is not None:
            await self._rootfs.copy(root, target, place)

    async def fill_mounted(self, volume: str, place: Path, target: str, root: Sequence[Mount]) -> None:
        """Fill a volume that other nodes may be filling, too, and that may not let this one choose owners.

        It may not even let this node look into it: many file servers take root for nobody. So that must succeed only
        where the image has something to give; the images of most databases have an empty directory there.

        Raises:
            SwarmError: FAILED_PRECONDITION, it does not let root look, or write; UNAVAILABLE, another node fills it.
        """
        async with self._lock(volume):
            await self._fill_mounted(volume, place, target, root)

    async def _fill_mounted(self, volume: str, place: Path, target: str, root: Sequence[Mount]) -> None:
        found = await self._rootfs.directory(root, target)
        if found is not None and found.is_empty:
            await _hand_over(place, found.marks)
            return
        if found is None or not await _is_empty(volume, place, target):
            return
        try:
            await self._rootfs.copy(root, target, place)
        except SwarmError as error:
            if error.code is not Code.INTERNAL:
                raise
            if isinstance(error.__cause__, FileExistsError):
                sentence = f"another node is just filling the volume {volume}"
                raise SwarmError(Code.UNAVAILABLE, sentence) from error
            raise precondition(
                f"what the image has at {target} cannot be copied to the volume {volume}"
                f" ({error.__cause__}): mount it with volume-nocopy"
            ) from error


async def _hand_over(place: Path, marks: Marks) -> None:
    """Give an empty volume to the image's user if it is still root's, and its file server lets this node do it."""

    def give() -> None:
        if marks.uid and place.stat().st_uid == 0 and next(place.iterdir(), None) is None:
            marks.give_directory(place)

    with contextlib.suppress(OSError):
        await in_thread_of_its_own(give, LOOK_S)


async def _is_empty(volume: str, place: Path, target: str) -> bool:
    """Tell whether there is nothing in a mounted volume.

    Raises:
        SwarmError: FAILED_PRECONDITION, nobody says it in time, or not to this node's root.
    """
    try:
        return await in_thread_of_its_own(lambda: next(place.iterdir(), None) is None, LOOK_S)
    except TimeoutError as error:
        raise precondition(f"the volume {volume} does not answer within {LOOK_S:g} s") from error
    except OSError as error:
        raise precondition(
            f"this node's root may not look into the volume {volume} ({(error.strerror or str(error)).lower()}), and so"
            f" not give it what the image has at {target}: mount it with volume-nocopy"
        ) from error
