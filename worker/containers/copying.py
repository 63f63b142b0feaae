"""Files into containers and out of them, and what a container has changed in its image.

The work is done by a process that lives in the container's root directory, volumes included: of one that runs, as its
process sees it, but for /proc; of another, as the next run will. So no link in a container, and nothing that its
programs do meanwhile, leads to a file of the host. Archives come and go through a pipe.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from functools import partial
from typing import Final

from swarmpy.errors import not_supported
from swarmpy.worker.containerd.types import Mount
from swarmpy.worker.containers import container_files
from swarmpy.worker.containers.api import ContainerApi
from swarmpy.worker.containers.container_files import PIECE_BYTES, FileStat
from swarmpy.worker.containers.pipes import read_some, widen, write_all
from swarmpy.worker.executor.container.root_directory import Move, read_accounts, with_read_only_root, without_mounts
from swarmpy.worker.image.types import Image
from swarmpy.worker.oci.users import Accounts, resolve

MOST_CHANGES: Final = 256


async def stat_file(api: ContainerApi, ref: str, path: str, *, follow: bool = False) -> FileStat:
    """Return what a path in a container is.

    Raises:
        SwarmError: NOT_FOUND, there is no such container, or no such file in it.
    """
    async with _way(api, ref) as move:
        work = partial(container_files.look_at, ref, path, follow=follow)
        return await api.containers.rootfs.look(move, work)


async def copy_out(
    api: ContainerApi, ref: str, path: str, send: Callable[[bytes], Awaitable[object]], *, follow: bool = False
) -> None:
    """Send a tar archive with a file of a container, or a directory with all in it.

    Of no path it has all files that are the container's own: nothing of what is mounted in it.
    """
    reading, writing = os.pipe2(os.O_CLOEXEC)
    os.set_blocking(reading, False)
    widen(reading)
    with os.fdopen(reading, "rb", buffering=0), os.fdopen(writing, "wb", buffering=0) as out:

        async def pack() -> None:
            with out:  # or the other end would never end
                async with _way(api, ref, bare=not path, devices=not container_files.is_root(path)) as move:
                    work = partial(container_files.pack, ref, path, follow=follow)
                    await api.containers.rootfs.work(move, work, out)

        async with asyncio.TaskGroup() as group:
            group.create_task(pack())
            while piece := await read_some(reading, PIECE_BYTES):
                await send(piece)


async def copy_in(
    api: ContainerApi,
    ref: str,
    path: str,
    pieces: AsyncIterator[bytes],
    *,
    owners: bool = False,
    replace: bool = False,
    as_user: bool = False,
) -> None:
    """Unpack a tar archive in a directory of a container.

    Args:
        owners: whether owners are as in the archive, not root.
        replace: whether a file may take the place of a directory, and a directory that of a file.
        as_user: whether all files go to the container's user, if it has one.

    Raises:
        SwarmError: NOT_FOUND, there is no such directory; INVALID_ARGUMENT, it is not an archive.
    """
    reading, writing = os.pipe2(os.O_CLOEXEC)
    os.set_blocking(writing, False)
    widen(writing)
    with os.fdopen(reading, "rb", buffering=0) as source, os.fdopen(writing, "wb", buffering=0) as into:

        async def unpack() -> None:
            with source:
                async with _way(api, ref) as move:
                    owner = await _owner(api, ref, move) if as_user else None
                    work = partial(container_files.unpack, ref, path, owners=owners, replace=replace, owner=owner)
                    await api.containers.rootfs.work(move, work, source)

        async with asyncio.TaskGroup() as group:
            group.create_task(unpack())
            with into:
                try:
                    async for piece in pieces:
                        await write_all(writing, piece)
                except BrokenPipeError:
                    pass  # the archive was over before its bytes were, or its unpacking failed and says why


async def _owner(api: ContainerApi, ref: str, move: Move) -> tuple[int, int] | None:
    """Return the uid and gid that a container runs as; None if neither it nor its image names a user."""
    container = api.get(ref)
    name = container.config.task.container.user or container.inherited.user
    if not name:
        return None
    user = resolve(name, (), Accounts(*await api.containers.rootfs.look(move, read_accounts)))
    return user.uid, user.gid


async def changes(api: ContainerApi, ref: str) -> AsyncGenerator[list[tuple[str, str]]]:
    """Yield what a container has changed in its image's files, in order: kind (A, C or D) and path of each.

    Raises:
        SwarmError: NOT_SUPPORTED, the storage driver keeps no layer to look into.
    """
    container = api.get(ref)
    mounts = await (await api.containers.images.open()).mounts(container.id)
    if len(mounts) != 1 or mounts[0].type != "overlay":
        raise not_supported("`container diff` under another storage driver than overlayfs")
    options = dict(option.partition("=")[::2] for option in mounts[0].options)
    rows = partial(container_files.changes, options["upperdir"], tuple(options.get("lowerdir", "").split(":")))
    async with aclosing(api.containers.processes.each(partial(container_files.in_parts, rows, MOST_CHANGES))) as parts:
        async for part in parts:
            yield part


@asynccontextmanager
async def _way(api: ContainerApi, ref: str, *, bare: bool = False, devices: bool = True) -> AsyncIterator[Move]:
    """Have a container's root directory where it can be found: with `bare` nothing is mounted in it, to read only."""
    container = api.get(ref)
    containers = api.containers
    if container.state.pid:  # overlayfs does not allow a second mount of layers that are being written
        move = containers.rootfs.of_process(container.state.pid, devices=devices)
        yield partial(without_mounts, move) if bare else move
        return
    images = await containers.images.open()
    image: Image | None = api.files(container.id).image()
    if image is None:
        yield containers.rootfs.of(await images.mounts(container.id), writable=True)
        return
    root = (await images.snapshot(container.id, image)).mounts
    if bare:
        yield containers.rootfs.of(tuple(map(_to_read, root)), writable=True)
        return
    async with containers.preparation.mounts.at_rest(api.assignment(container.id), image, root) as beside:
        move = containers.rootfs.of(root, beside, writable=True)
        yield partial(with_read_only_root, move) if container.config.task.container.read_only else move


def _to_read(mount: Mount) -> Mount:
    """Return an overlay without a layer to write to: the container may be started meanwhile."""
    options = dict(option.partition("=")[::2] for option in mount.options)
    if mount.type != "overlay" or "upperdir" not in options:
        return mount
    layers = f"lowerdir={options['upperdir']}:{options['lowerdir']}"
    rest = (one for one in mount.options if not one.startswith(("upperdir=", "workdir=", "lowerdir=")))
    return Mount(mount.type, mount.source, (*rest, layers))
