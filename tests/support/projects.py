"""Project directories for tests."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path


def write_files(directory: Path, files: Mapping[str, str | bytes]) -> Path:
    """Write files with the usual mode below a directory, and return it. A name that ends with `/` is a directory."""
    for name, content in files.items():
        path = directory / name
        (path if name.endswith("/") else path.parent).mkdir(parents=True, exist_ok=True)
        if not name.endswith("/"):
            path.write_bytes(content if isinstance(content, bytes) else content.encode())
            path.chmod(0o644)
    return directory
