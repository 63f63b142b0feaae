"""The files of an upgrade on a node: uploaded archives, and the releases that are unpacked from them."""

from __future__ import annotations

import asyncio
import hashlib
import os
import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

from swarmpy.daemon.installation import WATCHDOG_MODULE, Installation
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.linux import proc
from swarmpy.model.cluster.upgrade import UpgradeArchive
from swarmpy.util.aio.processes import run_process
from swarmpy.util.files import sync_directory, sync_file_system
from swarmpy.util.units import human_bytes

RESERVED_BYTES: Final = 64 * 1024 * 1024
"""The space that an upgrade leaves free, since the Raft log and the tasks may use the same disk."""
PROGRAM_TIMEOUT_S: Final = 120.0
_PARTIAL: Final = ".partial"
_MAX_OUTPUT_LENGTH: Final = 200


def prepare_upload(path: Path, size_bytes: int) -> None:
    """Create the directory for an archive. Raises FAILED_PRECONDITION if the disk has no space for it."""
    path.parent.mkdir(mode=0o700, exist_ok=True)
    _require_space(path.parent, size_bytes)


async def receive_archive(path: Path, sha256: str, size_bytes: int, chunks: AsyncIterator[bytes]) -> None:
    """Write an uploaded archive to `path`. The file appears only once it is complete and matches `sha256`."""
    prepare_upload(path, size_bytes)
    partial, digest = path.with_name(_PARTIAL), hashlib.sha256()
    try:
        with partial.open("wb") as file:
            async for chunk in chunks:
                if file.tell() + len(chunk) > size_bytes:
                    break
                digest.update(chunk)
                await asyncio.to_thread(file.write, chunk)
            file.flush()
            await asyncio.to_thread(os.fsync, file.fileno())
        if digest.hexdigest() != sha256:
            raise SwarmError(Code.CORRUPT, "the uploaded release archive does not match its SHA-256 digest: try again")
        partial.replace(path)
    finally:
        partial.unlink(missing_ok=True)


async def unpack_release(installation: Installation, archive: UpgradeArchive, path: Path, state_dir: Path) -> None:
    """Unpack the archive at `path`. The release's directory exists only once it has passed its self-test."""
    releases = Path(installation.releases)
    partial = releases / _PARTIAL
    await asyncio.to_thread(shutil.rmtree, partial, ignore_errors=True)
    _require_space(releases, archive.needed_bytes)
    try:
        partial.mkdir()
        partial.chmod(0o755)
        tar = ("tar", "-xzf", str(path), "-C", str(partial), "--strip-components=1", "--no-same-owner")
        await _run("unpacking the archive", *tar, "--warning=none", cause_line=0)  # tar's last line is a summary
        await self_test(installation.daemon_of(_PARTIAL), archive.version, state_dir)
        await asyncio.to_thread(sync_file_system, partial)
        partial.rename(releases / archive.release)
        await asyncio.to_thread(sync_directory, releases)
    finally:
        await asyncio.to_thread(shutil.rmtree, partial, ignore_errors=True)


async def self_test(daemon: str, version: str, state_dir: Path) -> None:
    """Raise FAILED_PRECONDITION unless a release's swarmpyd has this version, and passes its self-test on this node."""
    output = await _run(f"the self-test of {version}", daemon, "--state-dir", str(state_dir), "--self-test")
    if output != f"swarmpyd {version}":
        raise precondition(f"the self-test of {version} printed {output!r}: download or build the archive again")


def prune_releases(installation: Installation) -> None:
    """Remove the installed swarmpy releases that are neither current nor used by a running process.

    A process, such as a task host from before the upgrade, may import a module at any time, so its release must stay.
    Each process's command line shows its release, as part of the interpreter's path. The watchdog process of a
    just-confirmed upgrade is ignored, since it only has to exit.
    """
    command_lines = (proc.read(pid, "cmdline") for pid in proc.all_pids())
    commands = b"\0".join(line for line in command_lines if WATCHDOG_MODULE.encode() not in line)
    releases = Path(installation.releases)
    shutil.rmtree(releases / _PARTIAL, ignore_errors=True)
    for release in [path for path in releases.iterdir() if path.is_dir() and not path.is_symlink()]:
        if release.name not in (installation.running, installation.current) and bytes(release) + b"/" not in commands:
            # Rename first, so that an interruption cannot leave a half-deleted directory that looks like a release.
            shutil.rmtree(release.rename(releases / _PARTIAL))


def _require_space(directory: Path, needed_bytes: int) -> None:
    free_bytes = shutil.disk_usage(directory).free
    if free_bytes < needed_bytes + RESERVED_BYTES:
        raise precondition(
            f"the disk of {directory} has {human_bytes(free_bytes)} free, and the upgrade needs "
            f"{human_bytes(needed_bytes + RESERVED_BYTES)}: free some space"
        )


async def _run(what: str, *command: str, cause_line: int = -1) -> str:
    """Run a program and return the last line of its output.

    Raises:
        SwarmError: FAILED_PRECONDITION if the program fails or times out. For a failure, the message quotes the line of
            stderr at the index `cause_line`.
    """
    try:
        done = await run_process(*command, timeout_s=PROGRAM_TIMEOUT_S, start_new_session=True, umask=0o022)
    except TimeoutError as error:
        raise precondition(f"{what} did not finish within {PROGRAM_TIMEOUT_S:g} s: check the node's load") from error
    if done.returncode:
        raise precondition(f"{what} failed: {_line(done.stderr, cause_line) or f'exit status {done.returncode}'}")
    return _line(done.stdout, -1)


def _line(output: bytes, index: int) -> str:
    return output.decode(errors="replace").strip().split("\n")[index][:_MAX_OUTPUT_LENGTH]
