"""Export of a built image from buildah's storage, without the layers that the receiver already has."""

from __future__ import annotations

import asyncio
import io
import json
import tarfile
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path

import msgspec

from swarmpy.image_build.buildah import Buildah
from swarmpy.registry.manifests import OCI_CONFIG, OCI_INDEX, OCI_MANIFEST, Descriptor, Index, Manifest, digest_of


@dataclass(frozen=True)
class ExportedImage:
    """An image's raw config, the diff IDs of all its layers, and the compressed file of each exported layer."""

    config: bytes
    diff_ids: tuple[str, ...]
    layers: Mapping[str, tuple[Descriptor, Path]]


async def export_image(buildah: Buildah, image_id: str, directory: Path, skip: Collection[str] = ()) -> ExportedImage:
    """Export an image into `directory`, except the layers whose diff IDs are in `skip`.

    Reassembling a layer from buildah's storage takes far longer than a small build. buildah leaves out the blobs that
    an OCI layout already has, so the skipped layers get empty placeholders there. The layout's config is not used,
    because the conversion to OCI drops Docker's fields, such as the health check.
    """
    config: str = json.loads(await buildah.capture("inspect", "--type", "image", image_id))["Config"]
    diff_ids = tuple(json.loads(config)["rootfs"].get("diff_ids") or ())
    skipped = set(diff_ids).intersection(skip)
    await asyncio.to_thread(_create_placeholders, directory, skipped)
    await buildah.capture("push", "--quiet", image_id, f"oci:{directory}")
    manifest = await asyncio.to_thread(_read_manifest, directory)
    layers = {
        diff_id: (layer, directory / _blob_path(layer.digest))
        for diff_id, layer in zip(diff_ids, manifest.layers, strict=True)
        if diff_id not in skipped
    }
    return ExportedImage(config.encode(), diff_ids, layers)


def write_archive(path: Path, image: ExportedImage, stored: Mapping[str, Descriptor]) -> None:
    """Write an image as an OCI archive.

    Layers that were not exported are listed in the manifest, with their descriptors from `stored`, but have no data.
    """
    layers = tuple(
        image.layers[diff_id][0] if diff_id in image.layers else stored[diff_id] for diff_id in image.diff_ids
    )
    config = Descriptor(OCI_CONFIG, digest_of(image.config), len(image.config))
    manifest = msgspec.json.encode(Manifest(config, layers, media_type=OCI_MANIFEST))
    index = Index((Descriptor(OCI_MANIFEST, digest_of(manifest), len(manifest)),), media_type=OCI_INDEX)
    documents = {
        "oci-layout": b'{"imageLayoutVersion": "1.0.0"}',
        "index.json": msgspec.json.encode(index),
        _blob_path(digest_of(manifest)): manifest,
        _blob_path(config.digest): image.config,
    }
    with tarfile.open(path, "w") as archive:
        for name, data in documents.items():
            add_file(archive, name, data)
        for layer, file in image.layers.values():
            archive.add(file, _blob_path(layer.digest))


def add_file(archive: tarfile.TarFile, name: str, data: bytes) -> None:
    member = tarfile.TarInfo(name)
    member.size = len(data)
    archive.addfile(member, io.BytesIO(data))


def _create_placeholders(layout: Path, digests: Collection[str]) -> None:
    for digest in digests:
        placeholder = layout / _blob_path(digest)
        placeholder.parent.mkdir(parents=True, exist_ok=True)
        placeholder.touch()


def _read_manifest(layout: Path) -> Manifest:
    (entry,) = msgspec.json.decode((layout / "index.json").read_bytes(), type=Index).manifests
    return msgspec.json.decode((layout / _blob_path(entry.digest)).read_bytes(), type=Manifest)


def _blob_path(digest: str) -> str:
    return f"blobs/{digest.replace(':', '/')}"
