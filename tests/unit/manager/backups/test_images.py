"""Bundles of swarm images' blobs, with a repository and nodes in memory."""

from __future__ import annotations

import asyncio
import io
import tarfile
from contextlib import asynccontextmanager, nullcontext
from types import SimpleNamespace

import pytest

from swarmpy.backup.restic.snapshots import Bundle
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.backups.images import HeldImage, bundles_by_digest, restore_image, save_images
from swarmpy.model.spec.swarm_image import ImageBlob, SwarmImage
from swarmpy.model.storage.backup import BackupPoint
from swarmpy.registry.manifests import digest_of

BASE = b"base" * 300_000


def image(name: str) -> SwarmImage:
    manifest, *layers = contents(name).values()
    blobs = [ImageBlob(digest_of(data), len(data), diff_id=digest_of(data)) for data in layers]
    return SwarmImage(name, blobs=(ImageBlob(digest_of(manifest), len(manifest)), *blobs))


def contents(*names: str) -> dict[str, bytes]:
    return {digest_of(data): data for name in names for data in (f"manifest {name}".encode(), BASE, name.encode())}


class FakeRepository:
    def __init__(self, fault: str = "") -> None:
        self.streams: dict[Bundle, bytes] = {}
        self._fault = fault

    async def bundles(self):
        return list(self.streams)

    async def save_bundle(self, digests, produce):
        if self._fault:
            raise precondition(self._fault)
        parts, name = [], str(len(self.streams))

        async def write(data):
            parts.append(data)

        await produce(write)
        bundle = Bundle(name, BackupPoint(name), frozenset(digests))
        self.streams[bundle] = b"".join(parts)
        return bundle

    @asynccontextmanager
    async def read_stream(self, point):
        reader = asyncio.StreamReader()
        reader.feed_data(next(data for bundle, data in self.streams.items() if bundle.point == point))
        reader.feed_eof()
        yield reader
        assert reader.at_eof()


class FakeNode:
    def __init__(self, name: str, blobs: dict[str, bytes]) -> None:
        self.id = self.name = name
        self.blobs, self.image_copies, self.received = blobs, self, []

    async def read(self, digest):
        if digest not in self.blobs:
            raise SwarmError(Code.NOT_FOUND, "no such blob")
        yield self.blobs[digest]

    async def prepare(self, wanted, documents, known_digests):
        return [SimpleNamespace(blob=layer) for layer in wanted.layers if layer.digest not in self.blobs]

    async def restore(self, stack, blob, chunks):
        self.blobs[blob.digest] = b"".join([chunk async for chunk in chunks])
        self.received.append(blob.digest)

    async def verify(self, wanted, unverified):
        assert all(blob.digest in self.blobs for blob in wanted.blobs)


async def save(repository, **holders: list[FakeNode]):
    nodes = {node.id: node for some in holders.values() for node in some}
    held = [HeldImage(image(name), some) for name, some in holders.items()]
    return await save_images(repository, held, lambda node_id: nullcontext(nodes[node_id]))


async def restore(repository, name, node):
    await restore_image(repository, bundles_by_digest(await repository.bundles()), image(name), node)


async def test_a_shared_layer_is_saved_and_restored_once():
    repository, holder, new = FakeRepository(), FakeNode("a", contents("one", "two")), FakeNode("b", {})
    await save(repository, one=[holder])
    assert await save(repository, two=[holder]) == (set(repository.streams), "")
    _, second = repository.streams.values()
    with tarfile.open(fileobj=io.BytesIO(second)) as archive:
        assert [archive.extractfile(member).read() for member in archive] == [b"manifest two", b"two"]
    await restore(repository, "two", new)
    assert new.blobs == contents("two")
    await restore(repository, "one", new)
    assert new.blobs == holder.blobs and len(new.received) == len(new.blobs)


async def test_a_saved_image_needs_no_holder():
    repository = FakeRepository()
    saved = await save(repository, one=[FakeNode("a", contents("one"))])
    assert await save(repository, one=[]) == saved


async def test_a_damaged_or_missing_copy_is_not_saved_and_stops_no_other_image():
    repository, good = FakeRepository(), FakeNode("good", contents("two"))
    bad = [FakeNode("damaged", contents("one", "two") | {digest_of(BASE): BASE[::-1]}), FakeNode("empty", {})]
    needed, problem = await save(repository, one=bad, two=[*bad, good])
    assert [bundle.digests for bundle in needed] == [contents("two").keys()] and len(repository.streams) == 1
    assert f"one: node damaged: its copy of {digest_of(BASE)} is damaged; node empty: no such blob" in problem


async def test_a_failure_of_the_target_is_reported_once():
    holder = FakeNode("a", contents("one", "two"))
    assert await save(FakeRepository("it is full"), one=[holder], two=[holder]) == (
        set(),
        "cannot save one: it is full",
    )


async def test_a_missing_or_truncated_backup_is_an_error():
    repository = FakeRepository()
    await save(repository, one=[FakeNode("a", contents("one"))])
    with pytest.raises(SwarmError, match="no backup of the image"):
        await restore(repository, "two", FakeNode("b", {}))
    repository.streams = {bundle: data[:5000] for bundle, data in repository.streams.items()}
    with pytest.raises(SwarmError, match="ends early"):
        await restore(repository, "one", FakeNode("b", {}))
