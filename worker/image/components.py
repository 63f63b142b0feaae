"""Wiring of a node's image components around one containerd client."""

from __future__ import annotations

import random
from dataclasses import dataclass
from pathlib import Path

from swarmpy.registry.platforms import Platform
from swarmpy.registry.settings import RegistrySettings
from swarmpy.registry.transport import RegistryRetryPolicy
from swarmpy.util.clock import Clock
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.image.catalog import ImageCatalog
from swarmpy.worker.image.checked_versions import CheckedVersions
from swarmpy.worker.image.committer import ContainerCommitter
from swarmpy.worker.image.compressor import LayerCompressor
from swarmpy.worker.image.exporter import Exporter
from swarmpy.worker.image.importer import Importer
from swarmpy.worker.image.peers import ImagePeers
from swarmpy.worker.image.pusher import Pusher
from swarmpy.worker.image.store import ImageStore
from swarmpy.worker.image.task_images import TaskImageProvider


@dataclass(frozen=True, slots=True)
class ImageComponents:
    """A node's image components. The executor uses `images` and `tasks`; the others serve user commands."""

    images: ImageStore
    catalog: ImageCatalog
    importer: Importer
    committer: ContainerCommitter
    exporter: Exporter
    pusher: Pusher
    tasks: TaskImageProvider


def build_image_components(
    client: ContainerdConnection,
    driver: str,
    settings: RegistrySettings,
    *,
    state_dir: Path,
    clock: Clock,
    rng: random.Random,
    platform: Platform | None = None,
    retry_policy: RegistryRetryPolicy | None = None,
    peers: ImagePeers | None = None,
) -> ImageComponents:
    """Build the image components for storage driver `driver`. The caller remains responsible for closing `client`."""
    images = ImageStore(
        client, driver, settings, clock=clock, rng=rng, platform=platform, retry_policy=retry_policy, peers=peers
    )
    exporter = Exporter(client, images.local, images.catalog, LayerCompressor(client, clock), images.platform)
    importer = Importer(client, driver, images.unpacker, clock, images.platform, images.catalog.holds)
    return ImageComponents(
        images=images,
        catalog=images.catalog,
        importer=importer,
        committer=ContainerCommitter(client, driver, importer, clock, images.platform),
        exporter=exporter,
        pusher=Pusher(client, exporter, settings, clock=clock, rng=rng, retry_policy=retry_policy),
        tasks=TaskImageProvider(images, CheckedVersions(state_dir), clock),
    )
