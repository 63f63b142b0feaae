"""Backups of swarm images, as bundles of blobs beside the swarm's state.

A bundle is a tar file with those blobs of one image that the repository did not have yet, so a one-line change adds a
few kilobytes. The bytes pass through the leader, because no other node may have the password of this repository.
"""

from __future__ import annotations

import asyncio
import hashlib
import tarfile
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, aclosing
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias

from swarmpy.backup.restic.process import CHUNK_BYTES
from swarmpy.backup.restic.repository import Repository, Write
from swarmpy.backup.restic.snapshots import Bundle
from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.manager.policy.swarm_images import image_uses, ready_holders
from swarmpy.manager.store.tables import SWARM_IMAGES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.swarm_image import ImageBlob, SwarmImage

if TYPE_CHECKING:
    from swarmpy.client.node_client import NodeClient

Connect: TypeAlias = Callable[[str], AbstractAsyncContextManager["NodeClient"]]
IDLE_TIMEOUT_S: Final = 60.0
"""How long a node that is sending an image may be silent. The backup of the swarm's state waits for the images."""


@dataclass(frozen=True, slots=True)
class HeldImage:
    """An image, and the nodes that store it and are up."""

    image: SwarmImage
    holders: Sequence[Node]


class _HolderError(Exception):
    """A node failed to supply an image's blob. Unlike a failure of the backup target, this affects only one image."""


def images_in_use(view: StoreView) -> list[HeldImage]:
    """Return the images that services run or can roll back to, with the images that they run first."""
    uses = image_uses(view)
    ordered = sorted(uses, key=lambda image_id: (not any(use.is_current for use in uses[image_id]), image_id))
    images = filter(None, (view.get(SWARM_IMAGES, image_id) for image_id in ordered))
    return [HeldImage(image, ready_holders(view, image)) for image in images]


def bundles_by_digest(bundles: Sequence[Bundle]) -> dict[str, Bundle]:
    """Return the newest bundle that has each blob, given the bundles oldest first."""
    return {digest: bundle for bundle in bundles for digest in bundle.digests}


async def save_images(repository: Repository, images: Sequence[HeldImage], connect: Connect) -> tuple[set[Bundle], str]:
    """Save the image blobs that a backup repository lacks.

    Return the bundles (tar files of blobs) that the images need, and an error message that is empty if all were saved.
    """
    if not images:
        return set(), ""
    stored, problems = bundles_by_digest(await repository.bundles()), []
    for held in images:
        if not (blobs := [blob for blob in held.image.blobs if blob.digest not in stored]):
            continue
        try:
            stored |= bundles_by_digest([await _save_bundle(repository, blobs, held.holders, connect)])
        except _HolderError as error:
            problems.append(f"{held.image.id}: {error}; bring a holder back, or upload the image again")
        except SwarmError as error:  # the other images would fail too; the much smaller state backup may succeed
            problems.insert(0, f"{held.image.id}: {error.message}")
            break
    needed = {stored[blob.digest] for held in images for blob in held.image.blobs if blob.digest in stored}
    others = f" (and {len(problems) - 1} more)" if len(problems) > 1 else ""
    return needed, f"cannot save {problems[0]}{others}" if problems else ""


async def _save_bundle(
    repository: Repository, blobs: Sequence[ImageBlob], holders: Sequence[Node], connect: Connect
) -> Bundle:
    failures = []
    for node in holders:
        try:
            return await repository.save_bundle([blob.digest for blob in blobs], partial(_pack, blobs, node, connect))
        except _HolderError as error:
            failures.append(f"node {node.name}: {error}")
    raise _HolderError("; ".join(failures) or "no node that holds it is up")


async def _pack(blobs: Sequence[ImageBlob], node: Node, connect: Connect, write: Write) -> None:
    """Fetch blobs from a node and write them as a tar file, with the paths of an OCI layout."""
    try:
        async with connect(node.id) as calls:
            for blob in blobs:
                header, hasher = tarfile.TarInfo(_path(blob)), hashlib.sha256()
                header.size = blob.size_bytes
                await write(header.tobuf(tarfile.GNU_FORMAT))
                async with aclosing(calls.image_copies.read(blob.digest)) as chunks:
                    while chunk := await asyncio.wait_for(anext(chunks, b""), IDLE_TIMEOUT_S):
                        hasher.update(chunk)
                        await write(chunk)
                if f"sha256:{hasher.hexdigest()}" != blob.digest:
                    raise _HolderError(f"its copy of {blob.digest} is damaged")
                await write(bytes(-blob.size_bytes % tarfile.BLOCKSIZE))
    except TimeoutError as error:
        raise _HolderError(f"it sent nothing for {IDLE_TIMEOUT_S:g} s") from error
    except SwarmError as error:
        raise _HolderError(error.message) from error
    await write(bytes(2 * tarfile.BLOCKSIZE))


async def restore_image(
    repository: Repository, stored: Mapping[str, Bundle], image: SwarmImage, node: NodeClient
) -> None:
    """Give a node the blobs of an image that it lacks. `stored` has the repository's bundles by digest.

    Raises:
        SwarmError: NOT_FOUND if the repository lacks one; the errors of restic and of the node, which verifies digests.
    """
    if not all(blob.digest in stored for blob in image.blobs):
        raise not_found("it has no backup of the image")
    missing_layers = {missing.blob.digest for missing in await node.image_copies.prepare(image, (), ())}
    blobs = [blob for blob in image.blobs if not blob.diff_id or blob.digest in missing_layers]
    for bundle in {stored[blob.digest] for blob in blobs}:
        async with repository.read_stream(bundle.point) as stream:
            await _unpack(stream, [blob for blob in blobs if stored[blob.digest] == bundle], image.stack, node)
    await node.image_copies.verify(image, ())


async def _unpack(stream: asyncio.StreamReader, blobs: Collection[ImageBlob], stack: str, node: NodeClient) -> None:
    """Send some of the blobs in a bundle to a node, and read the rest of the bundle."""
    wanted = {_path(blob): blob for blob in blobs}
    while wanted:
        try:
            header = tarfile.TarInfo.frombuf(await _read(stream, tarfile.BLOCKSIZE), "utf-8", "replace")
        except tarfile.HeaderError as error:
            raise SwarmError(Code.CORRUPT, f"the backup lacks {min(wanted)}: {error}") from error
        chunks = _chunks(stream, header.size)
        if (blob := wanted.pop(header.name, None)) is not None:
            await node.image_copies.restore(stack, blob, chunks)
        async for _ in chunks:
            pass
        await _read(stream, -header.size % tarfile.BLOCKSIZE)
    while await stream.read(CHUNK_BYTES):
        pass


async def _chunks(stream: asyncio.StreamReader, size_bytes: int) -> AsyncIterator[bytes]:
    for offset in range(0, size_bytes, CHUNK_BYTES):
        yield await _read(stream, min(CHUNK_BYTES, size_bytes - offset))


async def _read(stream: asyncio.StreamReader, size_bytes: int) -> bytes:
    try:
        return await stream.readexactly(size_bytes)
    except asyncio.IncompleteReadError as error:
        raise SwarmError(Code.CORRUPT, "the backup ends early: run `swarmpy backup verify`") from error


def _path(blob: ImageBlob) -> str:
    return f"blobs/{blob.digest.replace(':', '/')}"
