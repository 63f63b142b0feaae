"""No operation on a user's directory takes memory in proportion to its files."""

from __future__ import annotations

import io
import os
import tarfile
import tracemalloc
from collections.abc import Callable
from pathlib import Path
from typing import Final

import pytest

from swarmpy.util.archive import tar
from swarmpy.worker.executor.container.tree_copy import copy_into
from swarmpy.worker.executor.directories import TaskDirectories
from swarmpy.worker.volume.store import VolumeStore
from tests.support.clock import FakeClock

FILES: Final = 4000
NAME_BYTES: Final = 250


def replace_with_link(data: Path) -> None:
    archive, link = io.BytesIO(), tarfile.TarInfo(data.name)
    link.type, link.linkname = tarfile.SYMTYPE, "target"
    with tarfile.open(fileobj=archive, mode="w") as writer:
        writer.addfile(link)
    archive.seek(0)
    tar.unpack(archive, data.parent, owners=False, links=True, replace=True)
    assert data.is_symlink()


def copy(data: Path) -> None:
    (target := data.with_name("target")).mkdir()
    descriptor = os.open(target, os.O_RDONLY)
    copy_into(str(data), descriptor)
    os.close(descriptor)


def pack(data: Path) -> None:
    with data.with_name("archive").open("wb") as out:
        tar.pack(data, "data", out)


def sweep(volumes: VolumeStore, data: Path) -> None:
    data.parent.rename(data.parent.with_name(".removed-data"))
    volumes.sweep()


OPERATIONS: Final[dict[str, Callable[[VolumeStore, Path], object]]] = {
    "remove": lambda volumes, _: volumes.remove("data"),
    "sweep": sweep,
    "is_empty": lambda volumes, _: volumes.is_empty("data"),
    "remove_task": lambda volumes, _: TaskDirectories(volumes.directory()).remove("data"),
    "populate": lambda _, data: copy(data),
    "pack": lambda _, data: pack(data),
    "unpack": lambda _, data: replace_with_link(data),
}


def peak_bytes(state_dir: Path, operation: str) -> int:
    volumes = VolumeStore(state_dir, FakeClock())
    volumes.ensure("data")
    data = volumes.data_dir("data")
    for number in range(FILES):  # links, since copying a file takes a buffer of 1 MB
        (data / f"{number:0{NAME_BYTES}}").symlink_to("target")
    tracemalloc.start()
    try:
        OPERATIONS[operation](volumes, data)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.parametrize("operation", OPERATIONS)
def test_memory_is_less_than_the_names(tmp_path: Path, operation: str) -> None:
    # Python resizes its table of interned strings now and then, which can spoil one measurement.
    assert any(peak_bytes(tmp_path / attempt, operation) < FILES * NAME_BYTES for attempt in "abc")
