"""The `Image` type, containerd garbage collection labels, and pull progress events. Pure."""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.registry.manifests import Descriptor, Index, Manifest
from swarmpy.worker.containerd import types as containerd
from swarmpy.worker.image.config import ImageConfig

IMAGE_LABEL: Final = "swarmpy.image"
"""The container label that holds the digest of the manifest from which the container was created."""
SERVICE_LABEL: Final = "swarmpy.pulled-for-service"
"""Label on image records created by a pull for a service. If any record of an image lacks this label, the image counts
as a user's own.
"""
UPLOADED_LABEL: Final = "swarmpy.uploaded"
"""Label on the layers and snapshots of an image that was uploaded to the swarm.

An image from a registry may reuse these layers and snapshots only after the registry has sent the same content.
"""
DIFF_ID_LABEL: Final = "swarmpy.diff-id"
"""Label on a layer. Its value is the layer's verified diff ID, the digest of its uncompressed content."""
CHILD_LABEL: Final = "containerd.io/gc.ref.content"
SNAPSHOT_LABEL: Final = "containerd.io/gc.ref.snapshot"
ROOT_LABEL: Final = "containerd.io/gc.root"
SOURCE_LABEL: Final = "containerd.io/distribution.source"


@dataclass(frozen=True, slots=True)
class Image:
    """A complete, unpacked local image.

    Args:
        name: the name of its containerd record, a normalised reference.
        digest: the digest that the reference points to, of an index or a manifest.
        manifest_digest: the manifest for this platform.
        config_digest: the image ID.
        chain_id: the committed snapshot that container snapshots are based on; empty if there are no layers.
        raw_config: the original config JSON.
        size_bytes: the stored size of the manifest, config and layers.
    """

    name: str
    digest: str
    manifest_digest: str
    config_digest: str
    chain_id: str
    config: ImageConfig
    raw_config: bytes
    size_bytes: int

    def with_name(self, name: str) -> Image:
        return replace(self, name=name)


@dataclass(frozen=True, slots=True)
class RootfsSnapshot:
    """A container's root file system. `is_new` means that nothing has run in it, so it still matches the image."""

    mounts: tuple[containerd.Mount, ...]
    is_new: bool


class LayerOrigin(enum.Enum):
    """Where the layers of an image come from. LOCAL means that they were built or loaded here, or already verified."""

    LOCAL = enum.auto()
    REGISTRY = enum.auto()
    SWARM = enum.auto()


class PullStage(enum.StrEnum):
    """The progress stage of an image or layer during a pull."""

    RESOLVING = "resolving"
    EXISTS = "exists"
    WAITING = "waiting"
    FETCHING = "fetching"
    FETCHED = "fetched"
    UNPACKING = "unpacking"
    DONE = "done"


@dataclass(frozen=True, slots=True)
class PullEvent:
    """A pull progress event for one layer, or for the whole image if `digest` is empty.

    `trouble` is the reason for a retry.
    """

    reference: str
    stage: PullStage
    digest: str = ""
    done_bytes: int = 0
    total_bytes: int = 0
    trouble: str = ""

    @property
    def is_progress(self) -> bool:
        """Whether this event shows progress, as opposed to resolving or waiting."""
        return self.stage not in (PullStage.RESOLVING, PullStage.WAITING)


ProgressCallback = Callable[[PullEvent], None]


def image_labels(image: Image) -> dict[str, str]:
    """Return the container labels that protect its image from `image rm` and `prune`."""
    return {IMAGE_LABEL: image.manifest_digest}


def chain_ids(diff_ids: Sequence[str]) -> tuple[str, ...]:
    """Compute the OCI chain ID of each layer. These are the names of the layers' snapshots."""
    found: list[str] = []
    for diff_id in diff_ids:
        joined = f"{found[-1]} {diff_id}" if found else ""
        found.append(f"sha256:{hashlib.sha256(joined.encode()).hexdigest()}" if joined else diff_id)
    return tuple(found)


def manifest_labels(manifest: Manifest) -> dict[str, str]:
    """Return the garbage collection labels by which a manifest retains its config and layers."""
    layers = {f"{CHILD_LABEL}.l.{position}": layer.digest for position, layer in enumerate(manifest.layers)}
    return {f"{CHILD_LABEL}.config": manifest.config.digest, **layers}


def index_labels(index: Index, chosen: Descriptor) -> dict[str, str]:
    """Return the garbage collection label by which an index retains the selected manifest."""
    return {f"{CHILD_LABEL}.m.{index.manifests.index(chosen)}": chosen.digest}


def snapshot_labels(driver: str, chain_id: str) -> dict[str, str]:
    """Return the garbage collection label by which an image config retains its snapshots."""
    return {f"{SNAPSHOT_LABEL}.{driver}": chain_id} if chain_id else {}


def source_labels(domain: str, path: str) -> dict[str, str]:
    """Return the label that records a blob's source repository, so that a push to that registry can skip the upload."""
    return {f"{SOURCE_LABEL}.{domain}": path}


def to_containerd_descriptor(found: Descriptor) -> containerd.Descriptor:
    return containerd.Descriptor(found.media_type, found.digest, found.size)


def to_registry_descriptor(found: containerd.Descriptor) -> Descriptor:
    return Descriptor(found.media_type, found.digest, found.size_bytes)


def classify_error(error: SwarmError, description: str) -> SwarmError:
    """Give a proper error code to a full disk or a lost containerd connection. Return other errors unchanged."""
    text = error.message.lower()
    if "no space left" in text or "quota exceeded" in text:
        message = f"the disk is full: {description} does not fit. Free disk space (`swarmpy image prune`) and try again"
        return SwarmError(Code.RESOURCE_EXHAUSTED, message)
    if error.code is Code.INTERNAL and "internal error from core" in text:
        # gRPC reports this when the connection breaks between a stream's request and response.
        return SwarmError(Code.UNAVAILABLE, f"lost the connection to containerd while processing {description}")
    return error
