"""Access to container root file systems, for reading accounts, populating volumes and copying files.

Short operations run in a disposable thread that is chrooted into the file system (see `chroot`). Long ones run in a
subprocess.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import IO, Final, TypeVar

from swarmpy.errors import SwarmError
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.worker.concurrency.subprocess_jobs import ForkServerClient
from swarmpy.worker.containerd.types import Mount
from swarmpy.worker.executor.container import chroot
from swarmpy.worker.executor.container.chroot import EnterRoot, ImageDirectory, RootfsSubmount
from swarmpy.worker.image.single_flight import SingleFlight
from swarmpy.worker.oci.inputs import BindMountSpec, TmpfsMountSpec
from swarmpy.worker.oci.users import PasswdAndGroupFiles

MAX_CACHED_IMAGES: Final = 64
"""Maximum number of images whose `/etc/passwd` and `/etc/group` are cached."""
_T = TypeVar("_T")


class RootfsAccess:
    """Runs operations inside container root file systems, which are selected with `for_mounts` or `for_process`."""

    def __init__(self, mount_point: Path, processes: ForkServerClient) -> None:
        """
        Args:
            mount_point: an empty directory, created if missing, used as the mount point in private mount namespaces.
        """
        self._mount_point = mount_point
        self._processes = processes
        self._accounts_cache: OrderedDict[str, PasswdAndGroupFiles] = OrderedDict()
        self._single_flight: SingleFlight[PasswdAndGroupFiles] = SingleFlight(share_failures=False)

    def for_mounts(
        self,
        mounts: Sequence[Mount],
        submounts: Sequence[BindMountSpec | TmpfsMountSpec] = (),
        *,
        writable: bool = False,
    ) -> EnterRoot:
        """Return a function that mounts a root file system and enters it.

        Args:
            submounts: the container's other mounts, outermost first. A tmpfs appears empty and is read-only, since
                writes to it would be lost.
            writable: allowed only while the container is not running.
        """
        rows = tuple(
            RootfsSubmount(submount.target, submount.source, submount.read_only, submount.recursive)
            if isinstance(submount, BindMountSpec)
            else RootfsSubmount(submount.target)
            for submount in submounts
        )
        root = tuple(mounts if writable else map(_as_read_only, mounts))
        return partial(chroot.mount_and_chroot, self._mount_point, root, rows, writable=writable)

    def for_process(self, pid: int, *, devices: bool = True) -> EnterRoot:
        """Return a function that enters a running container's mounts, without procfs and optionally without /dev."""
        return partial(chroot.enter_process_mounts, pid, devices=devices)

    async def accounts(self, mounts: Sequence[Mount]) -> PasswdAndGroupFiles:
        """Return the contents of `/etc/passwd` and `/etc/group`, empty where a file is missing.

        Raises:
            SwarmError: INTERNAL if the root file system cannot be mounted.
        """
        return PasswdAndGroupFiles(*await self.run_in_thread(self.for_mounts(mounts), chroot.read_accounts))

    async def image_accounts(self, chain_id: str, mounts: Sequence[Mount]) -> PasswdAndGroupFiles:
        """Return the contents of an image's `/etc/passwd` and `/etc/group`, cached for all containers of the image.

        Args:
            chain_id: identifies the image's layers; the cache key.
        """
        cached = self._accounts_cache.get(chain_id)
        if cached is None:
            cached = self._accounts_cache[chain_id] = await self._single_flight.run(
                chain_id, lambda: self.accounts(mounts)
            )
        self._accounts_cache.move_to_end(chain_id)
        if len(self._accounts_cache) > MAX_CACHED_IMAGES:
            self._accounts_cache.popitem(last=False)
        return cached

    async def process_accounts(self, pid: int) -> PasswdAndGroupFiles:
        """Return the contents of `/etc/passwd` and `/etc/group` as a running container's process sees them.

        Raises:
            SwarmError: FAILED_PRECONDITION if the process has exited.
        """
        return PasswdAndGroupFiles(*await self.run_in_thread(self.for_process(pid), chroot.read_accounts))

    async def find_directory(self, mounts: Sequence[Mount], path: str) -> ImageDirectory | None:
        """Describe the directory at `path` in the root file system, or return None if there is none.

        Raises:
            SwarmError: INTERNAL if the root file system cannot be mounted.
        """
        return await self.run_in_thread(self.for_mounts(mounts), partial(chroot.find_directory, path))

    async def copy(self, mounts: Sequence[Mount], source: str, target: Path) -> None:
        """Copy the contents of directory `source` in the root file system to `target`, with owners, modes and times.

        Raises:
            SwarmError: INTERNAL if mounting or copying fails; RESOURCE_EXHAUSTED if the disk is full.
        """
        await self._processes.run(partial(chroot.copy_from_root, self.for_mounts(mounts), source, str(target)))

    async def run_in_thread(self, enter_root: EnterRoot, work: Callable[[], _T]) -> _T:
        """Run `work` in a thread chrooted into a root file system, and return its result.

        `work` should be short. It must not import modules or look up accounts, because both would come
        from the image.

        Raises:
            SwarmError: INTERNAL if mounting or `work` fails; FAILED_PRECONDITION if the container's
                process has exited.
        """
        return await run_in_dedicated_thread(partial(_in_thread, enter_root, work))

    async def run_in_subprocess(self, enter_root: EnterRoot, work: Callable[..., _T], *files: IO[bytes]) -> _T:
        """Run `work` in a subprocess that is chrooted into a root file system, and return its result.

        See `ForkServerClient.stream` for the rules on `work` and `files`.
        """
        return await self._processes.run(partial(chroot.run_in_root, enter_root, work), *files)


def _in_thread(enter_root: EnterRoot, function: Callable[[], _T]) -> _T:
    """Run `enter_root` and `function` in a new thread, and wait for the result.

    The mounts and the chroot belong to that thread, so they disappear when it exits.
    """
    done: list[_T] = []
    failed: list[OSError | SwarmError] = []

    def run() -> None:
        try:
            enter_root()
            done.append(function())
        except (OSError, SwarmError) as error:
            failed.append(error)

    thread = threading.Thread(target=run, name="rootfs")
    thread.start()
    thread.join()
    if not failed:
        return done[0]
    if isinstance(failed[0], SwarmError):
        raise failed[0]
    raise chroot.rootfs_access_error(failed[0]) from failed[0]


def _as_read_only(mount: Mount) -> Mount:
    """Return a read-only form of an overlay mount, in which the writable layer is the top lower layer.

    Mounting an overlay resets its work directory, even if the mount is read-only. A container that runs on the same
    layers could then no longer change or delete its image's files.
    """
    options = dict(option.partition("=")[::2] for option in mount.options)
    if mount.type != "overlay" or "upperdir" not in options:
        return mount
    layers = f"lowerdir={options['upperdir']}:{options['lowerdir']}"
    rest = (option for option in mount.options if not option.startswith(("upperdir=", "workdir=", "lowerdir=")))
    return Mount(mount.type, mount.source, (*rest, layers))
