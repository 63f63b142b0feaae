"""The database's directory. It appears only when it is complete, and is never deleted."""

import contextlib
import os
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

from member import layout


def has_database() -> bool:
    return any(layout.DATABASE.glob("*"))


def major_version() -> str | None:
    try:
        return (layout.DATABASE / "PG_VERSION").read_text().strip()
    except FileNotFoundError:
        return None


@contextlib.contextmanager
def new_database() -> Iterator[Path]:
    """Yield the path at which to create a database, and move the database into place if the block succeeds."""
    partial = layout.DATABASE.with_suffix(".partial")
    if partial.exists():
        shutil.rmtree(partial)
    yield partial
    partial.rename(layout.DATABASE)
    sync_volume()


def has_space_for_copy() -> bool:
    size_bytes = sum(path.lstat().st_size for path in layout.DATABASE.rglob("*"))
    return shutil.disk_usage(layout.VOLUME).free > 1.2 * size_bytes


def set_database_aside() -> Path:
    target = layout.DATABASE.with_name(time.strftime("set-aside-%Y%m%d-%H%M%S"))
    layout.DATABASE.rename(target)
    sync_volume()
    return target


def set_etcd_aside() -> None:
    """Only the latest copy is kept, since the other members have all that etcd stores."""
    target = layout.ETCD.with_name("set-aside-etcd")
    if target.exists():
        shutil.rmtree(target)
    layout.ETCD.rename(target)
    sync_volume()


def mark(path: Path) -> None:
    path.touch()
    sync_volume()


def recorded(path: Path) -> str:
    return path.read_text() if path.exists() else ""


def record(path: Path, text: str) -> None:
    if text != recorded(path):
        with path.open("wb", buffering=0) as file:
            file.write(text.encode())
            os.fsync(file.fileno())
        sync_volume()


def sync_volume() -> None:
    descriptor = os.open(layout.VOLUME, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
