"""Looks into the root file systems of containers: their accounts, what fills a new volume, what users copy.

What is short is done by a thread of its own, which moves in (`root_directory`) and ends there; what may take long, or
many files, by a process of its own.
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
from swarmpy.worker.executor.container.root_directory import Beside, Directory, Move
from swarmpy.worker.image.single_flight import SingleFlight
from swarmpy.worker.oci.facts import Bind, Memory
from swarmpy.worker.oci.users import Accounts
from swarmpy.worker.own_process import OwnProcesses

MAX_KNOWN: Final = 64
"""Images whose accounts are remembered."""
_T = TypeVar("_T")


class Rootfs:
    """Reads and fills root file systems. Where one is found is said by `of` and `of_process`."""

    def __init__(self, place: Path, processes: OwnProcesses) -> None:
        """
        Args:
            place: an empty directory, made if missing, on which file systems are mounted out of everybody's sight.
        """
        self._place = place
        self._processes = processes
        self._of_images: OrderedDict[str, Accounts] = OrderedDict()
        self._reading: SingleFlight[Accounts] = SingleFlight(share_failures=False)

    def of(self, mounts: Sequence[Mount], beside: Sequence[Bind | Memory] = (), *, writable: bool = False) -> Move:
        """Return the way into a root file system that is mounted for this.

        Args:
            beside: what the container has mounted in it, outer directories first. What is in memory when it runs is
                empty, and cannot be written: it would be lost.
        """
        rows = tuple(
            Beside(one.target, one.source, one.read_only, one.recursive)
            if isinstance(one, Bind)
            else Beside(one.target)
            for one in beside
        )
        return partial(root_directory.move_in, self._place, tuple(mounts), rows, writable=writable)

    def of_process(self, pid: int, *, devices: bool = True) -> Move:
        """Return the way to the file systems that a container's process sees, but for procfs, and optionally /dev."""
        return partial(root_directory.see_as, pid, devices=devices)

    async def accounts(self, mounts: Sequence[Mount]) -> Accounts:
        """Return the texts of `/etc/passwd` and `/etc/group`; empty where there is no such file.

        Raises:
            SwarmError: INTERNAL, it cannot be mounted.
        """
        return Accounts(*await self.look(self.of(mounts), root_directory.read_accounts))

    async def image_accounts(self, chain_id: str, mounts: Sequence[Mount]) -> Accounts:
        """The same, of a root in which nothing has run yet: they are the image's, and read once for all its containers.

        Args:
            chain_id: names the image's layers.
        """
        known = self._of_images.get(chain_id)
        if known is None:
            known = self._of_images[chain_id] = await self._reading.run(chain_id, lambda: self.accounts(mounts))
        self._of_images.move_to_end(chain_id)
        if len(self._of_images) > MAX_KNOWN:
            self._of_images.popitem(last=False)
        return known

    async def accounts_of(self, pid: int) -> Accounts:
        """The same, as a container's process sees it.

        Raises:
            SwarmError: FAILED_PRECONDITION, the process has ended.
        """
        return Accounts(*await self.look(self.of_process(pid), root_directory.read_accounts))

    async def directory(self, mounts: Sequence[Mount], path: str) -> Directory | None:
        """Return what the root file system has at `path`, if that is a directory.

        Raises:
            SwarmError: INTERNAL, it cannot be mounted.
        """
        return await self.look(self.of(mounts), partial(root_directory.find_directory, path))

    async def copy(self, mounts: Sequence[Mount], source: str, target: Path) -> None:
        """Copy what is in directory `source` of the root file system into `target`, with owners, modes and times.

        Raises:
            SwarmError: INTERNAL, it cannot be mounted or copied; RESOURCE_EXHAUSTED, the disk is full.
        """
        await self._processes.run(partial(root_directory.fill, self.of(mounts), source, str(target)))

    async def look(self, move: Move, work: Callable[[], _T]) -> _T:
        """Return what `work` returns, called in a thread that lives in a root file system.

        It should be short. It must load no module and ask for no account: both would be the image's.

        Raises:
            SwarmError: INTERNAL, it cannot be mounted, or `work` failed; FAILED_PRECONDITION, the process has ended.
        """
        return await in_thread_of_its_own(partial(_in_thread, move, work))

    async def work(self, move: Move, work: Callable[..., _T], *files: IO[bytes]) -> _T:
        """Like `look`, in a process; see `OwnProcesses.run` for what it may be and what becomes of the files."""
        return await self._processes.run(partial(root_directory.inside, move, work), *files)


def _in_thread(move: Move, look: Callable[[], _T]) -> _T:
    """Call both in a thread of their own, and wait for its end: what it mounts, and its root, end with it."""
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
