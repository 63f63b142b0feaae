"""Layer unpacking on a fake containerd, with concurrent garbage collection and oversized layers."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.registry.manifests import OCI_LAYER, Descriptor
from swarmpy.worker.containerd import types as containerd
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.image.types import LayerOrigin, chain_ids
from swarmpy.worker.image.unpack import LayerUnpacker, UnpackLimits
from swarmpy.worker.machine.transient_errors import is_shortage
from tests.support.clock import FakeClock
from tests.support.registries import InstantClock

DIFF_IDS = ("sha256:1", "sha256:2")
BASE, TOP = chain_ids(DIFF_IDS)
LAYERS = tuple(Descriptor(f"{OCI_LAYER}+gzip", diff_id, 100) for diff_id in DIFF_IDS)


class FakeContainerd:
    """Snapshots with their parents, and leases. A layer's digest is what it holds; `endless` ones grow for ever."""

    def __init__(self) -> None:
        self.lease = "pull"
        self.made: dict[str, str] = {}
        self.leased: set[str] = set()
        self.endless: set[str] = set()
        self.size_bytes = 0
        self.collects_at_lease = False
        self.diff = self.leases = self

    def snapshots(self, driver: str) -> FakeContainerd:
        return self

    def collect(self) -> None:
        """Remove what is neither leased nor below what is."""
        kept = set[str]()
        for name in self.leased:
            while name in self.made:
                kept.add(name)
                name = self.made[name]
        self.made = {name: parent for name, parent in self.made.items() if name in kept}

    async def add(self, lease: str, resource: containerd.LeaseResource) -> None:
        if self.collects_at_lease:
            self.collect()
        assert (lease, resource.type) == ("pull", "snapshots/fake")
        self.leased.add(resource.id)

    async def exists(self, name: str) -> bool:
        return name in self.made

    async def prepare(self, key: str, parent: str) -> tuple[containerd.Mount, ...]:
        if parent and parent not in self.made:
            raise not_found(f"parent snapshot {parent} does not exist")
        self.made[key] = parent
        return ()

    async def apply(self, layer: containerd.Descriptor, mounts: Any) -> containerd.Descriptor:
        while layer.digest in self.endless:
            self.size_bytes += 1 << 30
            await asyncio.sleep(0)
        return layer

    async def commit(self, name: str, key: str, labels: object) -> None:
        self.made[name] = self.made.pop(key)

    async def usage(self, key: str) -> containerd.SnapshotUsage:
        return containerd.SnapshotUsage(self.size_bytes, 1)

    async def remove(self, key: str) -> None:
        if self.made.pop(key, None) is None:
            raise not_found(f"there is no snapshot {key}")


async def unpack(
    client: FakeContainerd, *, at_fetch: Any = None, limits: UnpackLimits | None = None, clock=None, **options
) -> str:
    async def fetched(layer: Descriptor) -> None:
        if at_fetch is not None:
            at_fetch()

    unpacker = LayerUnpacker("fake", limits or UnpackLimits(1 << 40, 1 << 40), clock or InstantClock())
    return await unpacker.unpack(
        cast(ContainerdConnection, client),
        LAYERS,
        DIFF_IDS,
        "web:1",
        fetched=fetched,
        watch=lambda layer, there: None,
        **options,
    )


async def test_existing_layer_is_leased_while_the_next_downloads() -> None:
    client = FakeContainerd()
    client.made[BASE] = ""  # of an image that is removed meanwhile
    assert await unpack(client, at_fetch=client.collect) == TOP
    assert client.made == {BASE: "", TOP: BASE}


async def test_layer_collected_before_it_is_leased_is_unpacked_again() -> None:
    client = FakeContainerd()
    client.made[BASE] = ""
    client.collects_at_lease = True
    assert await unpack(client) == TOP
    assert client.made == {BASE: "", TOP: BASE}


@pytest.mark.parametrize(
    ("limits", "advice"),
    [
        (UnpackLimits(512, 4096), "limit of 512B when unpacked. To allow it, raise max_unpacked_layer"),
        (UnpackLimits(4096, 1536), "limit of 1.5KiB when unpacked. To allow it, raise max_unpacked_image"),
    ],
)
async def test_size_error_names_the_limit_that_was_exceeded(limits: UnpackLimits, advice: str) -> None:
    client = FakeContainerd()
    client.size_bytes = 1024
    with pytest.raises(SwarmError, match=advice):
        await unpack(client, limits=limits)


async def test_size_limit_applies_to_small_compressed_layers() -> None:
    client = FakeContainerd()
    client.endless.add(DIFF_IDS[0])
    with pytest.raises(SwarmError, match="exceeds the limit") as caught:
        await unpack(client)
    assert caught.value.code is Code.RESOURCE_EXHAUSTED
    assert client.made == {}


class StalledLayer(FakeContainerd):
    async def apply(self, layer, mounts):
        await asyncio.Event().wait()


async def test_layer_is_scanned_only_when_it_could_have_reached_its_limit() -> None:
    clock, scans = FakeClock(0.0), []

    class GrowingLayer(StalledLayer):
        async def usage(self, key):
            scans.append(clock.monotonic())
            return containerd.SnapshotUsage(int(scans[-1] * (1 << 30)), 1)

    with pytest.raises(SwarmError, match="exceeds the limit"):
        await clock.run_until_complete(unpack(GrowingLayer(), limits=UnpackLimits(32 << 30, 1 << 40), clock=clock))
    assert scans == [16, 24, 28, 30, 31, 31.5, 32, 32.5]


async def test_layer_is_flushed_while_it_is_unpacked_and_removed_after_a_write_error(monkeypatch) -> None:
    clock, client, flushes = FakeClock(0.0), StalledLayer(), []

    async def flush(layer, mounts):
        flushes.append(clock.monotonic())
        if len(flushes) == 2:
            raise SwarmError(Code.FAILED_PRECONDITION, "Input/output error")

    monkeypatch.setattr("swarmpy.worker.image.unpack.flush_layer", flush)
    with pytest.raises(SwarmError, match="Input/output error"):
        await clock.run_until_complete(unpack(client, clock=clock))
    assert (flushes, client.made) == ([1, 2], {})


class UnreadableLayer(FakeContainerd):
    def __init__(self, is_damaged):
        super().__init__()
        self.content, self.is_damaged, self.deleted = self, is_damaged, []

    async def apply(self, layer, mounts):
        raise SwarmError(Code.INTERNAL, "invalid tar header")

    async def read_verified(self, digest):
        yield b"data"
        if self.is_damaged:
            raise SwarmError(Code.CORRUPT, "damaged")

    async def delete(self, digest):
        self.deleted.append(digest)


@pytest.mark.parametrize(
    ("origin", "is_damaged", "is_deleted"),
    [(LayerOrigin.SWARM, True, True), (LayerOrigin.REGISTRY, False, False), (LayerOrigin.LOCAL, True, False)],
)
async def test_a_damaged_layer_is_deleted_if_it_can_be_downloaded_again(origin, is_damaged, is_deleted) -> None:
    client = UnreadableLayer(is_damaged)
    with pytest.raises(SwarmError) as caught:
        await unpack(client, origin=origin)
    assert client.deleted == [DIFF_IDS[0]] * is_deleted
    assert caught.value.code is (Code.UNAVAILABLE if is_deleted else Code.INTERNAL)
    assert not is_shortage(caught.value)  # this must end, although the error may be its own cause
