"""The release archive: a gzipped tar file that runs from any directory, on a server without Python.

    swarmpy-VERSION/
        release.json        the `Manifest`
        bin/                swarmpy, swarmpyd and restic
        python/             CPython, with this package and its dependencies
        licenses/
        swarmpyd.service

The CLI assembles it (`assembly/`), and `scripts/archive.py` adds what needs a compiler.
"""

from __future__ import annotations

import gzip
import hashlib
import sys
import tarfile
import zlib
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

import msgspec

from swarmpy import __version__
from swarmpy.errors import Code, SwarmError, not_found

MANIFEST: Final = "release.json"
RESTIC: Final = "bin/restic"
MAX_MANIFEST_BYTES: Final = 4096
_CHUNK_BYTES: Final = 1 << 20
_BYTECODE_RATIO: Final = 1.2
"""The size of the bytecode that a server compiles for an assembled archive, relative to its sources."""

# These types are strict, because their values become file names and shell arguments on the hosts.
_Version = Annotated[str, msgspec.Meta(pattern=r"\A[0-9]+(\.[0-9]+)+[a-z0-9.]*\Z", max_length=32)]
_Word = Annotated[str, msgspec.Meta(pattern=r"\A[a-z0-9_]+\Z", max_length=32)]


class Manifest(msgspec.Struct, frozen=True):
    """What an archive contains and needs. `architecture` is as in `uname -m`, and `glibc` is the minimum version."""

    version: _Version
    architecture: _Word
    glibc: _Version

    @property
    def file_name(self) -> str:
        return f"swarmpy-{self.version}-linux-{self.architecture}.tar.gz"


@dataclass(frozen=True, slots=True)
class ReleaseArchive:
    """An archive that has been read completely. `needed_bytes` is the disk space that it takes to install."""

    path: Path
    manifest: Manifest
    sha256: str
    needed_bytes: int
    has_restic: bool = True

    @property
    def directory_name(self) -> str:
        """The name of the release's directory on a host. Two builds of one version get different names."""
        return f"{self.manifest.version}-{self.sha256[:12]}"


def pack(release: Path, manifest: Manifest, directory: Path) -> Path:
    """Write the archive of a release's directory into `directory`, and return its path."""

    def owned_by_root(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid, member.gid, member.uname, member.gname = 0, 0, "root", "root"
        member.mode = 0o755 if member.mode & 0o100 else 0o644
        return member

    path, top = directory / manifest.file_name, f"swarmpy-{manifest.version}"
    if not (release / MANIFEST).exists():
        (release / MANIFEST).write_bytes(msgspec.json.encode(manifest))
    with tarfile.open(path, "w:gz", compresslevel=6) as archive:
        archive.add(release, top, filter=owned_by_root)
    return path


def read_archive(path: Path) -> ReleaseArchive:
    """Read and verify an archive, against the checksum file beside it if there is one.

    Raises:
        SwarmError: NOT_FOUND if it cannot be opened; CORRUPT if it is damaged or not a release archive.
    """
    try:
        with path.open("rb") as file:
            sha256 = hashlib.file_digest(file, "sha256").hexdigest()
        checksum = path.with_name(f"{path.name}.sha256")
        expected = checksum.read_bytes()[: len(sha256)] if checksum.exists() else sha256.encode()
    except OSError as error:
        raise not_found(f"cannot read {error.filename}: {error.strerror}; pass a release archive") from error
    try:
        if expected != sha256.encode():
            raise ValueError(f"it does not match {checksum.name}")
        manifest, unpacked_bytes, has_restic = _read_contents(path)
    except (OSError, EOFError, ValueError, tarfile.TarError, zlib.error, msgspec.DecodeError) as error:
        message = f"{path} is damaged or not a release archive ({error}): download or build it again"
        raise SwarmError(Code.CORRUPT, message) from error
    return ReleaseArchive(path, manifest, sha256, path.stat().st_size + unpacked_bytes, has_restic)


def _read_contents(path: Path) -> tuple[Manifest, int, bool]:
    manifest, by_suffix, has_restic = None, Counter[str](), False
    with gzip.open(path) as stream, tarfile.open(fileobj=stream, mode="r|") as archive:
        for member in archive:
            # Each file wastes half a 4 KiB block on average.
            by_suffix[member.name.rpartition(".")[2]] += member.size + 2048
            has_restic |= member.name.partition("/")[2] == RESTIC
            if member.isfile() and member.name.split("/")[1:] == [MANIFEST] and (file := archive.extractfile(member)):
                manifest = msgspec.json.decode(file.read(MAX_MANIFEST_BYTES), type=Manifest)
        while stream.read(_CHUNK_BYTES):  # gzip's own checksum is at the end
            pass
    if manifest is None:
        raise ValueError(f"it has no {MANIFEST}")
    compiled_bytes = 0 if by_suffix["pyc"] else int(by_suffix["py"] * _BYTECODE_RATIO)
    return manifest, by_suffix.total() + compiled_bytes, has_restic


def find_archives(named: Iterable[Path], scratch: Path) -> list[ReleaseArchive]:
    """Return the release archives to install from. Each host later gets the archive for its architecture.

    If `named` is empty, use this version's archives in the working directory or in `dist/`. If there are none and this
    program runs from an unpacked archive, pack its own directory into `scratch`. The result may be empty.

    Raises:
        SwarmError: as for `read_archive`.
    """
    pattern = f"swarmpy-{__version__}-linux-*.tar.gz"
    paths = list(named) or [*Path().glob(pattern), *Path("dist").glob(pattern)]
    if not paths and (own := Path(sys.prefix).parent / MANIFEST).exists():
        paths = [pack(own.parent, msgspec.json.decode(own.read_bytes(), type=Manifest), scratch)]
    return [read_archive(path) for path in paths]
