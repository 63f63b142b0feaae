"""Helpers for image tests against a real containerd."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import run

from swarmpy.registry.platforms import Platform
from swarmpy.registry.settings import RegistrySettings
from swarmpy.registry.transport import RegistryRetryPolicy
from swarmpy.util.clock import SystemClock
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.types import Mount
from swarmpy.worker.image.fetch import abort_ingest
from swarmpy.worker.image.store import ImageStore
from tests.support.images import Entry

DRIVER = "overlayfs"


async def clear(client: ContainerdConnection) -> None:
    """Delete everything that a test created, and assert that garbage collection leaves no content or snapshots."""
    for container in await client.containers.list():
        await client.containers.delete(container.id)
    for found in await client.snapshots(DRIVER).list('labels."swarmpy.snapshot"'):
        await client.snapshots(DRIVER).remove(found.name)
    for lease in await client.leases.list():
        await client.leases.delete(lease.id)
    for ingest in await client.content.list_ingests():
        await abort_ingest(client, ingest.ref)  # containerd may abort it first: its writer just disconnected
    for record in await client.images.list():
        await client.images.delete(record.name)
    await client.leases.create("sweep")
    await client.leases.delete("sweep", sync=True)
    assert await client.content.list() == ()
    assert await client.snapshots(DRIVER).list() == ()


def make_images(
    client: ContainerdConnection, settings: RegistrySettings | None = None, *, attempts: int = 2
) -> ImageStore:
    return ImageStore(
        client,
        DRIVER,
        settings or RegistrySettings(),
        clock=SystemClock(),
        rng=random.Random(3),
        platform=Platform("linux", "amd64"),
        retry_policy=RegistryRetryPolicy(attempts=attempts, idle_s=1.0, first_pause_s=0.01),
    )


@contextmanager
def mounted(mounts: tuple[Mount, ...], mount_point: Path) -> Iterator[Path]:
    """Mount a snapshot."""
    mount_point.mkdir(exist_ok=True)
    (mount,) = mounts
    options = ",".join(mount.options)
    run(["mount", "-t", mount.type, *(["-o", options] if options else []), mount.source, str(mount_point)], check=True)
    try:
        yield mount_point
    finally:
        run(["umount", str(mount_point)], check=True)


def random_file(size_bytes: int, name: str = "big", seed: int = 1) -> Entry:
    return Entry(name, random.Random(seed).randbytes(size_bytes))
