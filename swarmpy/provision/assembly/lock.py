"""The pinned parts of a release archive, for each architecture. `make lock` writes `lock.json`."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

LOCK_FILE: Final = Path(__file__).with_name("lock.json")
PYTHON: Final = "3.13"
MAX_WHEEL_GLIBC: Final = 34
"""The newest glibc 2.x that a wheel may require. Debian 12, Ubuntu 22.04 and RHEL 9 all have at least 2.34."""


class Part(msgspec.Struct, frozen=True):
    """A conda package or a wheel."""

    name: str
    version: str
    file_name: str
    sha256: str
    size_bytes: int


class ArchiveParts(msgspec.Struct, frozen=True):
    """The parts for one architecture. `subdir` is its directory in conda-forge, such as `linux-64`."""

    subdir: str
    conda: tuple[Part, ...]
    wheels: tuple[Part, ...]


def read_lock() -> dict[str, ArchiveParts]:
    """Return the pinned conda packages and wheels by architecture, which is spelled as in `uname -m`."""
    return msgspec.json.decode(LOCK_FILE.read_bytes(), type=dict[str, ArchiveParts])


def pip_download_arguments(architecture: str) -> list[str]:
    """Return the arguments with which pip downloads wheels for a server, whatever machine it runs on."""
    tags = ("manylinux2014", *(f"manylinux_2_{minor}" for minor in range(17, MAX_WHEEL_GLIBC + 1)))
    return [
        *("-m", "pip", "download", "--quiet", "--no-input", "--disable-pip-version-check", "--no-deps"),
        *("--only-binary=:all:", "--implementation=cp", f"--python-version={PYTHON}"),
        f"--abi=cp{PYTHON.replace('.', '')}",
        *(f"--platform={tag}_{architecture}" for tag in reversed(tags)),
    ]
