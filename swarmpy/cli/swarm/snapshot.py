"""`swarmpy swarm snapshot`: save, inspect and restore snapshots of the cluster state."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.flags.flag import add_flags
from swarmpy.cli.flags.values import FlagValues
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.node.hosts import archive_option
from swarmpy.cli.output.formats import json_option, show_objects
from swarmpy.cli.session import Session
from swarmpy.cli.swarm.restore_destination import DESTINATION_FLAGS, open_destination
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.util import units

if TYPE_CHECKING:
    from swarmpy.backup.snapshot.reader import VerifiedSnapshot
    from swarmpy.client import Client

CHUNK_BYTES: Final = 1024 * 1024
SENSITIVE_FILE_WARNING: Final = "The file contains the swarm's keys and join tokens: store it securely."
_FILE: Final = click.Path(path_type=Path)


@click.group(cls=CommandGroup)
def snapshot() -> None:
    """Save, inspect and restore snapshots of the swarm's state."""


@snapshot.command()
@click.argument("file", type=_FILE, metavar="FILE")
@click.pass_obj
def save(session: Session, file: Path) -> None:
    """Save a snapshot of the swarm's state to FILE, while the swarm keeps running."""
    save_snapshot(session, file)


def save_snapshot(session: Session, file: Path) -> None:
    from swarmpy.backup.snapshot.writer import SnapshotFileWriter

    with SnapshotFileWriter(file) as writer:

        async def work(client: Client) -> None:
            async with aclosing(client.cluster.save_snapshot()) as chunks:
                async for chunk in chunks:
                    writer.write(chunk)

        session.run(work)
        found = writer.finish()
    session.echo(
        f"Saved revision {found.header.revision} of swarm {found.header.cluster.id} to {file} "
        f"({units.human_bytes(found.size_bytes)})."
    )
    session.echo(SENSITIVE_FILE_WARNING)


@snapshot.command()
@click.argument("file", type=_FILE, metavar="FILE")
@json_option
@click.pass_obj
def inspect(session: Session, file: Path, as_json: bool) -> None:
    """Verify the snapshot in FILE and summarize its contents. Does not need a running node."""
    found = _verify(file)
    if as_json:
        show_objects(session, [_document(found)], format_="json")
        return
    for name, value in _summary_fields(found):
        session.echo(f"{name + ':':<18}{value}")
    session.echo(SENSITIVE_FILE_WARNING)


@snapshot.command()
@add_flags(DESTINATION_FLAGS)
@archive_option
@click.argument("file", type=_FILE, metavar="FILE")
@click.pass_obj
def restore(session: Session, /, file: Path, archives: Sequence[Path], **values: Any) -> int:
    """Restore the swarm from FILE, with this node, or the one that --host installs, as its only manager.

    The node must not be part of a swarm. For a backup target, use `swarm restore`.
    """
    flags = FlagValues(values, DESTINATION_FLAGS)
    with open_destination(session, flags, archives, "`swarmpy swarm snapshot restore`") as destination:
        destination.prepare(_verify(file).header.cluster)
        destination.run(lambda client: destination.restore(client, lambda: _read_chunks(file)))
        return destination.check_images()


def _verify(path: Path) -> VerifiedSnapshot:
    from swarmpy.backup.snapshot.reader import SnapshotFile

    with SnapshotFile(path) as file:
        return file.verify()


def _read_chunks(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        while chunk := file.read(CHUNK_BYTES):
            yield chunk


def _document(found: VerifiedSnapshot) -> dict[str, Any]:
    header = found.header
    return {
        "ClusterID": header.cluster.id,
        "CreatedAt": format_timestamp(header.created_at),
        "Version": header.release,
        "Revision": header.revision,
        "Index": header.index,
        "Term": header.term,
        "FeatureLevel": header.cluster.feature_level,
        "Objects": dict(sorted(header.objects.items())),
        "Size": found.size_bytes,
        "SHA256": found.sha256,
    }


def _summary_fields(found: VerifiedSnapshot) -> list[tuple[str, str]]:
    header = found.header
    counted = [(name.replace("_", " ").capitalize(), str(count)) for name, count in sorted(header.objects.items())]
    return [
        ("Swarm", header.cluster.id),
        ("Saved", f"{format_timestamp(header.created_at)} by swarmpy {header.release}"),
        ("Revision", f"{header.revision} (log entry {header.index}, term {header.term})"),
        ("Feature level", str(header.cluster.feature_level)),
        *(line for line in counted if line[0] != "Clusters"),
        ("Size", units.human_bytes(found.size_bytes)),
        ("SHA-256", f"{found.sha256} (verified)"),
    ]
