"""Image import from a root file system archive: the archive is the only layer, and the config is generated."""

from __future__ import annotations

import hashlib
import tarfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from swarmpy.errors import invalid
from swarmpy.model.spec.service_spec import ContainerSpec
from swarmpy.registry.manifests import OCI_CONFIG, OCI_LAYER, OCI_MANIFEST, Descriptor, Manifest, digest_of
from swarmpy.registry.platforms import Platform
from swarmpy.worker.image.commit_config import CommitSettings, build_commit_config
from swarmpy.worker.image.tarball import CHUNK_BYTES, ArchivedImage

_DEFAULT_COMMENT: Final = "Imported from a file tree"


@dataclass(frozen=True, slots=True)
class RootfsImportOptions:
    """Settings for an imported root file system. `changes` are Dockerfile instructions; `created` is RFC 3339."""

    platform: Platform
    created: str
    changes: tuple[str, ...] = ()
    message: str = ""


class RootfsArchive:
    """Presents a root file system archive as a `Tarball` with one image. Blocking: use it in a thread.

    Raises:
        SwarmError: INVALID_ARGUMENT if it is not a tar archive or a change cannot be parsed.
    """

    def __init__(self, path: Path, tree: RootfsImportOptions, called: str) -> None:
        try:
            if path.stat().st_size:  # an empty file is an empty layer, as in Docker
                tarfile.open(path, "r:").close()
        except (tarfile.TarError, OSError, EOFError) as error:
            raise invalid(f"{called} is not a tar archive: {error}") from error
        self._path = path
        with path.open("rb") as file:
            layer = Descriptor(OCI_LAYER, f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}", file.tell())
        base_config = {"architecture": tree.platform.architecture, "os": tree.platform.os, "config": {}}
        if tree.platform.variant:
            base_config["variant"] = tree.platform.variant
        settings = CommitSettings(
            ContainerSpec(), (), tree.changes, message=tree.message or _DEFAULT_COMMENT, created=tree.created
        )
        config = build_commit_config(msgspec.json.encode(base_config), layer.digest, settings)
        config_descriptor = Descriptor(OCI_CONFIG, digest_of(config), len(config))
        manifest = msgspec.json.encode(Manifest(config_descriptor, (layer,), media_type=OCI_MANIFEST))
        self._target = Descriptor(OCI_MANIFEST, digest_of(manifest), len(manifest))
        self._generated = {config_descriptor.digest: config, self._target.digest: manifest}

    def images(self) -> tuple[ArchivedImage, ...]:
        return (ArchivedImage(self._target, ()),)

    def has(self, digest: str) -> bool:
        """Return whether `read` can return this digest."""
        return digest in self._generated

    def read(self, digest: str) -> bytes:
        return self._generated[digest]

    def iter_chunks(self, _digest: str, offset: int = 0) -> Iterator[bytes]:
        """Yield the layer from `offset` on."""
        with self._path.open("rb") as file:
            file.seek(offset)
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    def close(self) -> None:
        """Do nothing; no file is kept open."""
