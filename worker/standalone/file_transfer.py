"""`cp` and `diff`: copying files to and from containers, and listing a container's file changes.

A helper process does the work inside the container's root directory, volumes included. For a running container it sees
what the container sees, except /proc; for a stopped one, what the next run will see. Neither symlinks nor concurrent
changes in the container can therefore reach host files. Archives are streamed through a pipe.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from functools import partial
from typing import Final

from swarmpy.errors import not_supported
from swarmpy.worker.executor.container.chroot import EnterRoot, read_accounts, with_read_only_root, without_mounts
from swarmpy.worker.image.types import Image
from swarmpy.worker.oci.users import PasswdAndGroupFiles, resolve_user
from swarmpy.worker.standalone import container_files
from swarmpy.worker.standalone.api import ContainerApi
from swarmpy.worker.standalone.container_files import CHUNK_BYTES, FileStat
from swarmpy.worker.standalone.pipes import grow_pipe_buffer, read_some, write_all

CHANGES_BATCH_SIZE: Final = 256


async def stat_file(api: ContainerApi, ref: str, path: str, *, follow: bool = False) -> FileStat:
    """Stat a path in a container.

    Raises:
        SwarmError: NOT_FOUND if the container or the file does not exist.
    """
    async with _container_root(api, ref) as enter_root:
        work = partial(container_files.stat_path, ref, path, follow=follow)
        return await api.containers.rootfs.run_in_thread(enter_root, work)


async def copy_out(
    api: ContainerApi, ref: str, path: str, send: Callable[[bytes], Awaitable[object]], *, follow: bool = False
) -> None:
    """Send a tar archive of a file or directory tree in a container.

    An empty path exports the whole root file system, without anything mounted into it.
    """
    read_fd, write_fd = os.pipe2(os.O_CLOEXEC)
    os.set_blocking(read_fd, False)
    grow_pipe_buffer(read_fd)
    with os.fdopen(read_fd, "rb", buffering=0), os.fdopen(write_fd, "wb", buffering=0) as out:

        async def pack() -> None:
            with out:  # close it, or the reader never sees EOF
                async with _container_root(
                    api, ref, bare=not path, devices=not container_files.is_root(path)
                ) as enter_root:
                    work = partial(container_files.pack, ref, path, follow=follow)
                    await api.containers.rootfs.run_in_subprocess(enter_root, work, out)

        async with asyncio.TaskGroup() as group:
            group.create_task(pack())
            while chunk := await read_some(read_fd, CHUNK_BYTES):
                await send(chunk)


async def copy_in(
    api: ContainerApi,
    ref: str,
    path: str,
    chunks: AsyncIterator[bytes],
    *,
    owners: bool = False,
    replace: bool = False,
    as_user: bool = False,
) -> None:
    """Extract a tar archive into a directory of a container.

    Args:
        owners: keep the owners in the archive instead of using root.
        replace: allow a file to replace a directory, and vice versa.
        as_user: make the container's user, if it has one, the owner of all files.

    Raises:
        SwarmError: NOT_FOUND if the directory does not exist; INVALID_ARGUMENT if the input is not an archive.
    """
    read_fd, write_fd = os.pipe2(os.O_CLOEXEC)
    os.set_blocking(write_fd, False)
    grow_pipe_buffer(write_fd)
    with os.fdopen(read_fd, "rb", buffering=0) as source, os.fdopen(write_fd, "wb", buffering=0) as into:

        async def unpack() -> None:
            with source:
                async with _container_root(api, ref) as enter_root:
                    owner = await _resolve_owner(api, ref, enter_root) if as_user else None
                    work = partial(container_files.unpack, ref, path, owners=owners, replace=replace, owner=owner)
                    await api.containers.rootfs.run_in_subprocess(enter_root, work, source)

        async with asyncio.TaskGroup() as group:
            group.create_task(unpack())
            with into:
                try:
                    async for chunk in chunks:
                        await write_all(write_fd, chunk)
                except BrokenPipeError:
                    pass  # trailing bytes after the archive, or extraction failed and raises its own error


async def _resolve_owner(api: ContainerApi, ref: str, enter_root: EnterRoot) -> tuple[int, int] | None:
    """Return the uid and gid that a container runs as, or None if neither it nor its image sets a user."""
    container = api.get(ref)
    name = container.config.task.container.user or container.inherited.user
    if not name:
        return None
    user = resolve_user(
        name, (), PasswdAndGroupFiles(*await api.containers.rootfs.run_in_thread(enter_root, read_accounts))
    )
    return user.uid, user.gid


async def stream_changes(api: ContainerApi, ref: str) -> AsyncGenerator[list[tuple[str, str]]]:
    """Yield a container's file changes in sorted batches, as pairs of kind (A, C or D) and path.

    Raises:
        SwarmError: NOT_SUPPORTED if the storage driver is not overlayfs.
    """
    container = api.get(ref)
    mounts = await (await api.containers.images.open()).mounts(container.id)
    if len(mounts) != 1 or mounts[0].type != "overlay":
        raise not_supported("`container diff` with a storage driver other than overlayfs")
    options = dict(option.partition("=")[::2] for option in mounts[0].options)
    rows = partial(container_files.list_changes, options["upperdir"], tuple(options.get("lowerdir", "").split(":")))
    async with aclosing(
        api.containers.processes.stream(partial(container_files.iter_batches, rows, CHANGES_BATCH_SIZE))
    ) as parts:
        async for part in parts:
            yield part


@asynccontextmanager
async def _container_root(
    api: ContainerApi, ref: str, *, bare: bool = False, devices: bool = True
) -> AsyncIterator[EnterRoot]:
    """Yield a function that chroots into the container's root file system.

    With `bare`, the file system is only for reading, and has no volumes or other mounts.
    """
    container = api.get(ref)
    containers = api.containers
    if container.state.pid:  # overlayfs does not allow a second mount of layers that are being written
        enter_root = containers.rootfs.for_process(container.state.pid, devices=devices)
        yield partial(without_mounts, enter_root) if bare else enter_root
        return
    images = await containers.images.open()
    image: Image | None = api.files(container.id).image()
    if image is None:
        yield containers.rootfs.for_mounts(await images.mounts(container.id), writable=True)
        return
    root = (await images.snapshot(container.id, image)).mounts
    if bare:
        yield containers.rootfs.for_mounts(root)
        return
    async with containers.preparer.mounts.temporary_mounts(api.assignment(container.id), image, root) as extra_mounts:
        enter_root = containers.rootfs.for_mounts(root, extra_mounts, writable=True)
        yield partial(with_read_only_root, enter_root) if container.config.task.container.read_only else enter_root
