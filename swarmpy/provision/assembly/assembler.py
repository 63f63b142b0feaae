"""The assembly of one architecture's archive, or its reuse from the cache."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import msgspec

from swarmpy import __version__
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.cluster.host_programs import MIN_VERSIONS
from swarmpy.provision.archive import MANIFEST, Manifest, ReleaseArchive, read_archive
from swarmpy.provision.assembly import contents
from swarmpy.provision.assembly.cache import DIRECTORY_VARIABLE, Cache, default_directory
from swarmpy.provision.assembly.contents import File, Files
from swarmpy.provision.assembly.downloads import Downloader
from swarmpy.provision.assembly.lock import ArchiveParts, read_lock

PACKAGE: Final = Path(__file__).parents[2]
TERMINAL: Final = f"{contents.SITE_PACKAGES}/swarmpy/dashboard/static/vendor/xterm.mjs"
_EARLIEST_TIME_S: Final = 1_700_000_000


class Assembler:
    """Assembles archives of the `swarmpy` package in the directory `package`.

    Args:
        report: receives the progress, and the features that an archive lacks.
        lock: the pinned conda packages and wheels by architecture; by default, those of this release.
    """

    def __init__(
        self,
        environ: Mapping[str, str],
        report: Callable[[str], None],
        *,
        lock: Mapping[str, ArchiveParts] | None = None,
        package: Path = PACKAGE,
    ) -> None:
        self._report, self._lock, self._package = report, lock or read_lock(), package
        self._cache = Cache(default_directory(environ))
        self._downloader = Downloader(environ, self._cache, lambda step: report(f"  {step}"))

    async def archive(self, architecture: str) -> ReleaseArchive:
        """Return the archive for an architecture, as in `uname -m`.

        Raises:
            SwarmError: there are no parts for the architecture, a download failed, or a directory is full.
        """
        if (parts := self._lock.get(architecture)) is None:
            raise SwarmError(
                Code.NOT_SUPPORTED,
                f"there is no archive for the architecture {architecture}, only for {' and '.join(self._lock)}: use "
                "another server or a 64-bit OS, or install swarmpy there from source",
            )
        try:
            archive = await self._find_or_assemble(architecture, parts)
        except OSError as error:
            raise precondition(
                f"cannot assemble the archive in {error.filename or self._cache.directory} ({error.strerror or error}):"
                f" it needs about 250 MB, so free some space, or set {DIRECTORY_VARIABLE} and TMPDIR to other "
                "directories that you can write to"
            ) from error
        if not archive.has_restic:
            self._report(
                f"Warning: the archive for {architecture} has no restic, and backups need {MIN_VERSIONS['restic']} or "
                "later. A new server gets its distribution's package if that is new enough, as in Debian 13."
            )
        return archive

    async def _find_or_assemble(self, architecture: str, parts: ArchiveParts) -> ReleaseArchive:
        files = await asyncio.to_thread(contents.own_files, self._package)
        key = hashlib.sha256(msgspec.msgpack.encode((parts, sorted(files.items())))).hexdigest()
        name = f"swarmpy-{__version__}-linux-{architecture}-{key[:16]}.tar.gz"
        if path := self._cache.find(name):
            try:
                return await asyncio.to_thread(read_archive, path)
            except SwarmError:
                self._report(f"The cached {name} is damaged.")
        self._report(f"Assembling swarmpy {__version__} for {architecture} servers.")
        paths = await self._downloader.fetch(architecture, parts)
        self._report(f"  writing {self._cache.directory / name}")
        for part in parts.conda:
            files |= await contents.conda_files(part, paths[part])
        for part in parts.wheels:
            files |= await asyncio.to_thread(contents.wheel_files, part, paths[part])
        await asyncio.to_thread(self._write, name, architecture, files, key)
        if TERMINAL not in files:
            self._report("  the dashboard will have no terminal; to add it, install npm and then reinstall this CLI")
        return await asyncio.to_thread(read_archive, self._cache.directory / name)

    def _write(self, name: str, architecture: str, files: Files, key: str) -> None:
        manifest = Manifest(__version__, architecture, contents.needed_glibc(file.data for file in files.values()))
        files = files | {MANIFEST: File(msgspec.json.encode(manifest))}
        # Derive the files' timestamp from the cache key, not from the clock, because an upgrade can be resumed only
        # with an identical archive. The timestamp must still change with the code, since browsers use it to revalidate
        # the dashboard's files.
        time_s = _EARLIEST_TIME_S + int(key[:6], 16)
        with self._cache.create(name) as out:
            contents.write_archive(files, f"swarmpy-{__version__}", time_s, out)
