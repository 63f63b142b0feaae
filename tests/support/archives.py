"""Unpacking the project's own archives."""

from __future__ import annotations

import tarfile
from pathlib import Path


def extract(archive: tarfile.TarFile, directory: Path, *, only: str) -> None:
    """Unpack through the filter that `only` names, `data` or `tar`; Python before 3.11.4 has none."""
    archive.extraction_filter = getattr(tarfile, f"{only}_filter", None)
    archive.extractall(directory)
