"""A small application on a large base image, for the benchmarks that build and deploy from source."""

from __future__ import annotations

import copy
import os
import random
import shutil
from pathlib import Path
from typing import Final

from tests.support.images import Entry, ImageBuilder, busybox_entries, tar_bytes, write_layout_tar

BASE: Final = "localhost/base:1"
_FILE_BYTES: Final = 50_000
_SOURCE_BYTES: Final = 10_000
_DOCKERFILE: Final = f"""FROM {BASE}
COPY version /app/version
CMD ["sh", "-c", "trap 'exit 0' TERM; sleep 86400 & wait"]
"""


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
        storage = directory / "storage.conf"
        storage.write_text(
            f"[storage]\ndriver = 'overlay'\nrunroot = '{directory}/run'\ngraphroot = '{directory}/graph'\n"
            "[storage.options.overlay]\nskip_mount_home = 'true'\n"
        )
        self.environ = {**os.environ, "CONTAINERS_STORAGE_CONF": str(storage), "DOCKER_CONFIG": str(directory)}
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


def _write_base(path: Path, megabytes: int) -> None:
    """Write an image of BusyBox and 50 kB files that compress to a third, like those of a distribution."""
    rng = random.Random(0)
    files = [
        Entry(f"lib/{number // 100}/{number}", rng.randbytes(_FILE_BYTES // 3).ljust(_FILE_BYTES, b"\0"))
        for number in range(megabytes * 1_000_000 // _FILE_BYTES)
    ]
    builder = ImageBuilder().raw_layer(tar_bytes([*busybox_entries(), *files]), "none")
    write_layout_tar(path, {BASE: builder.build({"Env": ["PATH=/bin"]}, history=[{"created_by": "a benchmark"}])})
