"""Builds the images of examples/production from Debian's packages.

    python -m scripts.trial.images images.tar

All images share one base layer, which mmdebstrap builds from this machine's apt mirror. It is cached in .cache/trial.
"""

from __future__ import annotations

import hashlib
import io
import json
import subprocess
import sys
import tarfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from scripts.cluster import ROOT
from scripts.trial.debian import bootstrap

EXAMPLE: Final = ROOT / "examples" / "production"
BASE: Final = "production-base:12"
FIRST_IMAGE: Final = "shop:1"
NEXT_IMAGE: Final = "shop:2"
BROKEN_IMAGE: Final = "shop:3"

# Perl, what only installations need, and this machine's proxy settings.
_UNUSED: Final = (
    "usr/share/perl* usr/lib/*/perl* usr/lib/*/libperl* usr/bin/perl* var/lib/dpkg/info",
    "usr/lib/python3/dist-packages/setuptools usr/lib/python3/dist-packages/django/contrib/*/locale",
    "etc/apt/apt.conf.d/99mmdebstrap",
)
_ENVIRONMENT: Final = ("PATH=/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin", "LANG=C.UTF-8", "PYTHONUNBUFFERED=1")
_MIGRATION: Final = """from django.db import migrations

class Migration(migrations.Migration):
    dependencies = [("shop", "{after}")]
    operations = [migrations.RunSQL("{sql}")]
"""
_ADD_COLUMN: Final = {
    "app/shop/migrations/0002_note.py": _MIGRATION.format(
        after="0001_initial", sql="ALTER TABLE shop_order ADD COLUMN note text"
    ).encode()
}
# It fails only on a table that has rows, like a migration that passed on a developer's empty database.
_ADD_REQUIRED_COLUMN: Final = {
    "app/shop/migrations/0003_customer.py": _MIGRATION.format(
        after="0002_note", sql="ALTER TABLE shop_order ADD COLUMN customer text NOT NULL"
    ).encode()
}
_LAYER: Final = "application/vnd.oci.image.layer.v1.tar"
_CONFIG: Final = "application/vnd.oci.image.config.v1+json"
_MANIFEST: Final = "application/vnd.oci.image.manifest.v1+json"
_Descriptor = dict[str, Any]


def base_layer() -> Path:
    """Return the path of the base file system as a tar file, building it unless it is cached."""
    return bootstrap("bookworm", "essential", (EXAMPLE / "packages.txt").read_text().split(), _UNUSED)


def write_archive(path: Path) -> None:
    """Write all images as an OCI layout, for `swarmpy image import`."""
    source = EXAMPLE / "shop" / "app"
    app = {f"app/{file.relative_to(source)}": file.read_bytes() for file in sorted(source.rglob("*.py"))}
    versions = {
        FIRST_IMAGE: app,
        NEXT_IMAGE: app | _ADD_COLUMN,
        BROKEN_IMAGE: app | _ADD_COLUMN | _ADD_REQUIRED_COLUMN,
    }
    with tarfile.open(path, "w") as archive:
        layout = _Layout(archive)
        base = layout.add_file(base_layer())
        manifests = [layout.add_image(BASE, [base], {})]
        for name, files in versions.items():
            layer = layout.add_blob(_tar(files), _LAYER)
            manifests.append(layout.add_image(name, [base, layer], {"WorkingDir": "/app", "User": "www-data"}))
        _add(archive, "oci-layout", b'{"imageLayoutVersion": "1.0.0"}')
        _add(archive, "index.json", json.dumps({"schemaVersion": 2, "manifests": manifests}).encode())


@dataclass(frozen=True)
class _Layout:
    """Adds blobs to an OCI layout. Each method returns the descriptor of what it added."""

    archive: tarfile.TarFile

    def add_file(self, layer: Path) -> _Descriptor:
        with layer.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
        self.archive.add(layer, f"blobs/sha256/{digest}")
        return {"mediaType": _LAYER, "digest": f"sha256:{digest}", "size": layer.stat().st_size}

    def add_blob(self, data: bytes, media_type: str) -> _Descriptor:
        digest = hashlib.sha256(data).hexdigest()
        _add(self.archive, f"blobs/sha256/{digest}", data)
        return {"mediaType": media_type, "digest": f"sha256:{digest}", "size": len(data)}

    def add_image(self, name: str, layers: list[_Descriptor], settings: Mapping[str, str]) -> _Descriptor:
        config = {
            "architecture": subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip(),
            "os": "linux",
            "config": {"Env": _ENVIRONMENT, **settings},
            "rootfs": {"type": "layers", "diff_ids": [layer["digest"] for layer in layers]},
        }
        manifest = {
            "schemaVersion": 2,
            "mediaType": _MANIFEST,
            "config": self.add_blob(json.dumps(config).encode(), _CONFIG),
            "layers": layers,
        }
        annotations = {"io.containerd.image.name": f"docker.io/library/{name}"}
        return self.add_blob(json.dumps(manifest).encode(), _MANIFEST) | {"annotations": annotations}


def _tar(files: Mapping[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, data in files.items():
            _add(archive, name, data)
    return buffer.getvalue()


def _add(archive: tarfile.TarFile, name: str, data: bytes) -> None:
    entry = tarfile.TarInfo(name)
    entry.size = len(data)
    archive.addfile(entry, io.BytesIO(data))


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: python -m scripts.trial.images FILE")
    write_archive(Path(sys.argv[1]))
