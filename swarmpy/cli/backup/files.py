"""`swarmpy backup files` and `backup download`, which read single files of a backup."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.flags.flag import Flag, add_flags
from swarmpy.cli.flags.values import FlagValues
from swarmpy.cli.output.archive import write_archive
from swarmpy.cli.output.formats import list_options, show_list
from swarmpy.cli.session import Session
from swarmpy.cli.volume.restore import SOURCE_FLAGS, read_source
from swarmpy.cli.volume.transfers import describe_age
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.errors import Code, SwarmError
from swarmpy.model.storage.backup_files import BackupFile, BackupPiece
from swarmpy.util import units

if TYPE_CHECKING:
    from swarmpy.client import Client

COLUMNS: Final = {"MODE": "Mode", "OWNER": "Owner", "SIZE": "Size", "MODIFIED": "Modified", "PATH": "Path"}
_DOWNLOAD_FLAGS: Final = (
    *SOURCE_FLAGS,
    Flag("output", "FILE", "Write to a file instead of standard output", short="o"),
    Flag("replace", "", "Overwrite that file if it exists"),
)


@click.command()
@list_options
@add_flags(SOURCE_FLAGS)
@click.argument("volume")
@click.argument("path", default="")
@click.pass_obj
def files(session: Session, /, format_: str, quiet: bool, volume: str, path: str, **values: Any) -> None:
    """List the files in a volume's backup (default: the latest), or those below PATH.

    Paths start at the volume's root, and not at its mount point.
    """
    flags = FlagValues(values, SOURCE_FLAGS)

    async def work(client: Client) -> list[BackupFile]:
        return [file async for piece in _read(session, client, volume, path, flags) for file in piece.files]

    rows = [_row(file, is_exact=format_ == "json") for file in session.run(work)]
    show_list(session, COLUMNS, rows, format_=format_, quiet=quiet, key="Path")


@click.command()
@add_flags(_DOWNLOAD_FLAGS)
@click.argument("volume")
@click.argument("path", default="")
@click.pass_obj
def download(session: Session, /, volume: str, path: str, **values: Any) -> None:
    """Download a file from a volume's backup (default: the latest), or a directory as a tar archive.

    Without PATH, download the dump, or all files if the backup is no dump.
    """
    flags = FlagValues(values, _DOWNLOAD_FLAGS)
    if (output := flags.text("output") or "") and Path(output).exists() and not flags.enabled("replace"):
        raise SwarmError(Code.ALREADY_EXISTS, f"{output} exists: choose another name, or pass --replace")

    async def chunks(client: Client) -> AsyncIterator[bytes]:
        async for piece in _read(session, client, volume, path, flags, download=True):
            yield piece.data

    write_archive(session, output, chunks, mode=0o600)


async def _read(
    session: Session, client: Client, volume: str, path: str, flags: FlagValues, *, download: bool = False
) -> AsyncIterator[BackupPiece]:
    async with aclosing(client.backups.read(volume, path, download=download, **read_source(session, flags))) as pieces:
        async for piece in pieces:
            if piece.point is not None:
                session.warn(f"Reading backup {piece.point.short_id} of {describe_age(session, piece.point)}.")
            yield piece


def _row(file: BackupFile, *, is_exact: bool) -> dict[str, Any]:
    # Anyone who can upload a file chooses its name, so control characters must not reach the terminal.
    path = file.path if is_exact or file.path.isprintable() else repr(file.path)
    return {
        "Mode": file.permissions,
        "Owner": f"{file.uid}:{file.gid}" if file.path else "",
        "Size": units.human_bytes(file.size_bytes) if file.type in ("file", "dump") else "",
        "Bytes": file.size_bytes,
        "Modified": format_timestamp(int(file.modified_at)),
        "Type": file.type,
        "Path": path or "(dump)",
    }
