"""Archived state directories of earlier releases; see scripts/keep_state.py."""

from __future__ import annotations

import shutil
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from scripts.keep_state import STATE_ROOT, locked_state_root
from tests.support.archives import extract

STATES: Final = sorted((Path(__file__).parents[1] / "testdata" / "states").glob("*.tar.xz"))


def level_of(archive: Path) -> int:
    return int(archive.name.removeprefix("level-").partition(".")[0])


def unpack(archive: Path, directory: Path) -> None:
    """Extract an archive from `scripts.keep_state` into an existing directory."""
    with tarfile.open(archive) as tar:
        extract(tar, directory, only="tar")


@contextmanager
def unpack_at_original_path(archive: Path) -> Iterator[Path]:
    """Extract a state to the path where it was created, holding a machine-wide lock on that path."""
    with locked_state_root():
        unpack(archive, STATE_ROOT)
        yield STATE_ROOT
        shutil.rmtree(STATE_ROOT)


def missing_fields(old: Any, new: Any, path: str = "") -> list[str]:
    """Return the paths at which `new` lacks or changes a value of `old`. Additional fields are allowed."""
    if isinstance(old, dict) and isinstance(new, dict):
        lost = [f"{path}/{key}" for key in old if key not in new]
        return lost + [
            line for key in old if key in new for line in missing_fields(old[key], new[key], f"{path}/{key}")
        ]
    if isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        return [
            line
            for n, (one, other) in enumerate(zip(old, new, strict=True))
            for line in missing_fields(one, other, f"{path}/{n}")
        ]
    return [] if old == new else [f"{path}: {old!r} is {new!r} now"]
