"""Images for the deploy benchmarks: a small application on a large base, and a large image with only new layers."""

from __future__ import annotations

import copy
import json
import os
import random
import shutil
from pathlib import Path
from typing import Final

from tests.support.images import Entry, ImageBuilder, busybox_entries, tar_bytes, write_docker_tar, write_layout_tar

BASE: Final = "localhost/base:1"
_FILE_BYTES: Final = 50_000
_SOURCE_BYTES: Final = 10_000
_COMMAND: Final = ("sh", "-c", "trap 'exit 0' TERM; sleep 86400 & wait")
_DOCKERFILE: Final = f"FROM {BASE}\nCOPY version /app/version\nCMD {json.dumps(_COMMAND)}\n"
_LAYER_SHARES: Final = (0.2, 0.7, 0.1)
"""Each layer's share of the image's size: the distribution, the dependencies, and the application."""


class Application:
    """A build context, the archive of its base image, and a private buildah storage, all under `directory`."""

    def __init__(self, directory: Path, base_megabytes: int) -> None:
        self.context = directory / "app"
        self.base_archive = directory / "base.tar"
        self.version = 0
        self.context.mkdir(parents=True)
        (self.context / "Dockerfile").write_text(_DOCKERFILE)
        self.edit()
        _write_base(self.base_archive, base_megabytes)
        self.environ = {**os.environ, **buildah_storage(directory), "DOCKER_CONFIG": str(directory)}
        (directory / "config.json").write_text("{}")

    def checkout(self, name: str) -> Application:
        """Return the same application with a build context of its own."""
        other = copy.copy(self)
        other.context = shutil.copytree(self.context, self.context.with_name(name))
        return other

    def write_stack(self, source: str, replicas: int) -> str:
        """Write a stack file whose one service has `source`, such as `build: .`, and return its path."""
        path = self.context / "compose.yaml"
        path.write_text(f"services:\n  web:\n    {source}\n    deploy: {{replicas: {replicas}}}\n")
        return str(path)

    def edit(self) -> None:
        """Change the first line of the 10 kB source file."""
        self.version += 1
        rest = random.Random(0).randbytes(_SOURCE_BYTES // 2).hex()
        (self.context / "version").write_text(f"{self.version}\n{rest}\n")


def buildah_storage(directory: Path) -> dict[str, str]:
    """Return the environment variables that give buildah a private storage under `directory`."""
    (storage := directory / "storage.conf").write_text(
        f"[storage]\ndriver = 'overlay'\nrunroot = '{directory}/run'\ngraphroot = '{directory}/graph'\n"
        "[storage.options.overlay]\nskip_mount_home = 'true'\n"
    )
    return {"CONTAINERS_STORAGE_CONF": str(storage)}


def _write_base(path: Path, megabytes: int) -> None:
    """Write an image of BusyBox and 50 kB files that compress to a third, like those of a distribution."""
    rng = random.Random(0)
    files = [
        Entry(f"lib/{number // 100}/{number}", rng.randbytes(_FILE_BYTES // 3).ljust(_FILE_BYTES, b"\0"))
        for number in range(megabytes * 1_000_000 // _FILE_BYTES)
    ]
    builder = ImageBuilder().raw_layer(tar_bytes([*busybox_entries(), *files]), "none")
    write_layout_tar(path, {BASE: builder.build({"Env": ["PATH=/bin"]}, history=[{"created_by": "a benchmark"}])})


def write_large_image(path: Path, name: str, megabytes: int, seed: int) -> None:
    """Write a `docker save` archive of an image that shares no layer with those of other seeds.

    Half of each layer is in small files, of 15 kB on average, and 40 % in two large ones. All of these compress like
    programs and text do. The rest is a file that does not compress.
    """
    rng = random.Random(seed)
    words = [bytes(rng.choices(range(64), k=rng.randint(2, 12))) for _ in range(4096)]
    text = b"".join(rng.choices(words, [1 / rank for rank in range(1, len(words) + 1)], k=500_000))

    def content(size_bytes: int) -> bytes:
        start = rng.randint(0, len(text) - size_bytes % len(text))
        return (text[start : start + size_bytes] + text * (size_bytes // len(text)))[:size_bytes]

    builder = ImageBuilder(docker=True)
    for layer, share in enumerate(_LAYER_SHARES):
        size_bytes = int(megabytes * 1_000_000 * share)
        sizes = [int(rng.expovariate(1 / 15_000)) for _ in range(size_bytes // 2 // 15_000)] + [size_bytes // 5] * 2
        files = [Entry(f"lib/{layer}/{number // 20}/{number}", content(size)) for number, size in enumerate(sizes)]
        files.append(Entry(f"lib/{layer}/random", b"".join(rng.randbytes(size_bytes // 1000) for _ in range(100))))
        builder.layer(files if layer else [*busybox_entries(), *files], "none")
    write_docker_tar(path, {name: builder.build({"Env": ["PATH=/bin"], "Cmd": _COMMAND})})
