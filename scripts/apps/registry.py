"""A local registry with the projects' images, in place of Docker Hub."""

from __future__ import annotations

import hashlib
import io
import json
import shlex
import subprocess
import tarfile
from pathlib import Path
from typing import Any, Final

from scripts.apps.images import DATA, IMAGES, Image
from scripts.apps.layers import layer_file

PORT: Final = 5000
_PATH: Final = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/opt/conda/bin"
_MEDIA_TYPE: Final = "application/vnd.oci.image.{}"


class Registry:
    """Publishes images by writing to docker-registry's storage. A push would copy and hash a gigabyte in every run."""

    def __init__(self, storage: Path) -> None:
        self._storage = storage
        self._architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()

    def publish_all(self) -> None:
        for image in IMAGES:
            for tag in image.tags.split():
                self.publish(image, tag, build_number=1)

    def publish(self, image: Image, tag: str, build_number: int) -> None:
        """Point a tag at a build of an image. Each tag and release has its own digest."""
        repository = self._storage / "repositories" / (image.name if "/" in image.name else f"library/{image.name}")
        contents: list[Path | bytes] = [*map(layer_file, image.layer.chain), _top_layer(image, build_number)]
        layers = [self._add(repository / "_layers", content, "layer.v1.tar") for content in contents]
        config = {
            "architecture": self._architecture,
            "os": "linux",
            "config": _container_config(image)
            | {"Labels": {"org.opencontainers.image.version": f"{tag}-{build_number}"}},
            "rootfs": {"type": "layers", "diff_ids": [layer["digest"] for layer in layers]},
            "history": [{"created": "2025-01-01T00:00:00Z"}] * len(layers),
        }
        manifest = {
            "schemaVersion": 2,
            "mediaType": _MEDIA_TYPE.format("manifest.v1+json"),
            "config": self._add(repository / "_layers", json.dumps(config).encode(), "config.v1+json"),
            "layers": layers,
        }
        added = self._add(repository / "_manifests/revisions", json.dumps(manifest).encode(), "manifest.v1+json")
        _link(repository / "_manifests/tags" / tag / "current", added["digest"])

    def _add(self, links: Path, content: Path | bytes, kind: str) -> dict[str, Any]:
        """Store a cached layer or other data as a blob, and return its descriptor."""
        digest = content.name if isinstance(content, Path) else hashlib.sha256(content).hexdigest()
        blob = self._storage / "blobs/sha256" / digest[:2] / digest / "data"
        if not blob.exists():
            blob.parent.mkdir(parents=True)
            if isinstance(content, Path):
                blob.symlink_to(content)
            else:
                blob.write_bytes(content)
        _link(links / "sha256" / digest, f"sha256:{digest}")
        return {"mediaType": _MEDIA_TYPE.format(kind), "digest": f"sha256:{digest}", "size": blob.stat().st_size}


def read_tree(directory: Path) -> dict[str, bytes]:
    """Return the contents of the files below a directory, by relative path."""
    files = (path for path in sorted(directory.rglob("*")) if path.is_file())
    return {str(path.relative_to(directory)): path.read_bytes() for path in files}


def _link(directory: Path, digest: str) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "link").write_text(digest)


def _files(image: Image) -> dict[str, bytes]:
    return read_tree(DATA / "images" / image.files) if image.files else {}


def _top_layer(image: Image, build_number: int) -> bytes:
    version = {"app/static/version" if image.is_own else "etc/image-version": f"release {build_number}".encode()}
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, data in (_files(image) | version).items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(data), 0o755 if name.endswith(".sh") else 0o644
            archive.addfile(entry, io.BytesIO(data))
    return buffer.getvalue()


def _container_config(image: Image) -> dict[str, object]:
    config = {
        "Entrypoint": ["/entrypoint.sh"] if "entrypoint.sh" in _files(image) else [],
        "Cmd": shlex.split(image.command),
        "Env": [f"PATH={_PATH}", "LANG=C.UTF-8", *image.environment.split()],
        "Volumes": {path: {} for path in image.volumes.split()},
        "ExposedPorts": {f"{port}/tcp": {} for port in image.ports.split()},
        "User": image.user,
        "WorkingDir": image.directory,
        "StopSignal": image.stop_signal,
    }
    return {key: value for key, value in config.items() if value}
