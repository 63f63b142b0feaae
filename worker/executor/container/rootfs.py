"""Access to container root file systems, for reading accounts, populating volumes and copying files.

Short operations run in a disposable thread that enters the root (see `root_directory`). Long ones run in a subprocess.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import IO, Final, TypeVar

from swarmpy.errors import SwarmError
from swarmpy.own_thread import in_thread_of_its_own
from swarmpy.worker.containerd.types import Mount
from swarmpy.worker.executor.container import root_directory
from swarmpy.worker.executor.container.root_directory import Directory, Move, RootfsSubmount
from swarmpy.worker.image.single_flight import SingleFlight
from swarmpy.worker.oci.facts import Bind, TmpfsMountSpec
from swarmpy.worker.oci.users import Accounts
from swarmpy.worker.own_process import ForkServerClient

MAX_KNOWN: Final = 64
"""Maximum number of images whose accounts are cached."""
_T = TypeVar("_T")


class Rootfs:
    """Runs operations inside container root file systems, which are selected with `of` or `of_process`."""

    def __init__(self, place: Path, processes: ForkServerClient) -> None:
        """
        Args:
            place: an empty directory, created if missing, used as the mount point in private mount namespaces.
        """
        self._place = place
        self._processes = processes
        self._of_images: OrderedDict[str, Accounts] = OrderedDict()
        self._reading: SingleFlight[Accounts] = SingleFlight(share_failures=False)

    def of(
        self, mounts: Sequence[Mount], beside: Sequence[Bind | TmpfsMountSpec] = (), *, writable: bool = False
    ) -> Move:
        """Return a function that mounts a root file system and enters it.

        Args:
            beside: the container's other mounts, outermost first. A tmpfs appears empty and is read-only, since writes
                to it would be lost.
        """
        rows = tuple(
            RootfsSubmount(one.target, one.source, one.read_only, one.recursive)
            if isinstance(one, Bind)
            else RootfsSubmount(one.target)
            for one in beside
        )
        return partial(root_directory.move_in, self._place, tuple(mounts), rows, writable=writable)

    def of_process(self, pid: int, *, devices: bool = True) -> Move:
        """Return a function that enters a running container's mounts, without procfs and optionally without /dev."""
        return partial(root_directory.see_as, pid, devices=devices)

    async def accounts(self, mounts: Sequence[Mount]) -> Accounts:
        """Return the contents of `/etc/passwd` and `/etc/group`, empty where a file is missing.

        Raises:
            SwarmError: INTERNAL if the root file system cannot be mounted.
        """
        return Accounts(*await self.look(self.of(mounts), root_directory.read_accounts))

    async def image_accounts(self, chain_id: str, mounts: Sequence[Mount]) -> Accounts:
        """Like `accounts`, for an unmodified root. The result is cached for all containers of the image.

        Args:
            chain_id: identifies the image's layers; the cache key.
        """
        known = self._of_images.get(chain_id)
        if known is None:
            known = self._of_images[chain_id] = await self._reading.run(chain_id, lambda: self.accounts(mounts))
        self._of_images.move_to_end(chain_id)
        if len(self._of_images) > MAX_KNOWN:
            self._of_images.popitem(last=False)
        return known

    async def accounts_of(self, pid: int) -> Accounts:
        """Like `accounts`, as seen by a running container's process.

        Raises:
            SwarmError: FAILED_PRECONDITION if the process has exited.
        """
        return Accounts(*await self.look(self.of_process(pid), root_directory.read_accounts))

    async def directory(self, mounts: Sequence[Mount], path: str) -> Directory | None:
        """Describe the directory at `path` in the root file system, or return None if there is none.

        Raises:
            SwarmError: INTERNAL if the root file system cannot be mounted.
        """
        return await self.look(self.of(mounts), partial(root_directory.find_directory, path))

    async def copy(self, mounts: Sequence[Mount], source: str, target: Path) -> None:
        """Copy the contents of directory `source` in the root file system to `target`, with owners, modes and times.

        Raises:
            SwarmError: INTERNAL if mounting or copying fails; RESOURCE_EXHAUSTED if the disk is full.
        """
        await self._processes.run(partial(root_directory.fill, self.of(mounts), source, str(target)))

    async def look(self, move: Move, work: Callable[[], _T]) -> _T:
        """Run `work` in a thread chrooted into a root file system, and return its result.

        `work` should be short. It must not import modules or look up accounts, because both would come from the image.

        Raises:
            SwarmError: INTERNAL if mounting or `work` fails; FAILED_PRECONDITION if the container's process has exited.
        """
        return await in_thread_of_its_own(partial(_in_thread, move, work))

    async def work(self, move: Move, work: Callable[..., _T], *files: IO[bytes]) -> _T:
        """Like `look`, but in a subprocess. See `ForkServerClient.run` for the rules on `work` and `files`."""
        return await self._processes.run(partial(root_directory.inside, move, work), *files)


def _in_thread(move: Move, look: Callable[[], _T]) -> _T:
    """Run `move` and `look` in a new thread and join it. Its mounts and chroot disappear when it exits."""
    done: list[_T] = []
    failed: list[OSError | SwarmError] = []

    def live() -> None:
        try:
            move()
            done.append(look())
        except (OSError, SwarmError) as error:
            failed.append(error)

    thread = threading.Thread(target=live, name="rootfs")
    thread.start()
    thread.join()
    if not failed:
        return done[0]
    if isinstance(failed[0], SwarmError):
        raise failed[0]
    raise root_directory.not_mounted(failed[0]) from failed[0]
