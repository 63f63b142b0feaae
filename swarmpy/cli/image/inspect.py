"""`swarmpy image inspect` and `history`."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import datetime
from typing import Any, Final

import click

from swarmpy.cli.batch import collect_each
from swarmpy.cli.flags.node import node_option, on_node
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.output import table
from swarmpy.cli.output.formats import list_options, show_list, show_objects
from swarmpy.cli.session import Session
from swarmpy.docker_json.image import image_document
from swarmpy.docker_json.timestamps import format_ago
from swarmpy.util import units
from swarmpy.util.ids import short_id

_HISTORY_COLUMNS: Final = {
    "IMAGE": "ID",
    "CREATED": "CreatedSince",
    "CREATED BY": "CreatedBy",
    "SIZE": "Size",
    "COMMENT": "Comment",
}
_CREATED_BY_WIDTH: Final = 45


@click.command()
@click.option("-f", "--format", "format_", default="", metavar="FORMAT", help="Output format: `json` or a Go template.")
@unsupported_flags("platform=")
@click.argument("refs", metavar="IMAGE...", nargs=-1, required=True)
@node_option
@click.pass_obj
def inspect(session: Session, refs: Sequence[str], format_: str, node: str | None) -> int:
    """Show images in detail."""
    found, failed = collect_each(session, refs, lambda client, ref: on_node(client, node).images.get(ref))
    show_objects(session, [image_document(image) for _, image in found], format_=format_)
    return failed


@click.command()
@list_options
@click.option("--no-trunc", is_flag=True, help="Do not truncate commands and IDs.")
@click.option(
    "-H", "--human", is_flag=True, default=True, help="Print sizes and dates in human-readable form (default: true)."
)
@unsupported_flags("platform=")
@click.argument("ref", metavar="IMAGE")
@node_option
@click.pass_obj
def history(
    session: Session, ref: str, no_trunc: bool, human: bool, format_: str, quiet: bool, node: str | None
) -> None:
    """Show the history of an image, newest layer first."""
    detail = session.run(lambda client: on_node(client, node).images.get(ref))
    layers = list(reversed(detail.layers))
    rows: list[dict[str, Any]] = []
    for step in reversed(json.loads(detail.config).get("history") or []):
        layer = None if step.get("empty_layer") or not layers else layers.pop(0)
        text = " ".join(str(step.get("created_by") or "").split())
        image_id = short_id(detail.image.id, no_trunc=no_trunc)
        created, size_bytes = str(step.get("created") or ""), 0 if layer is None else layer.size_bytes
        rows.append(
            {
                "ID": "<missing>" if rows else image_id,
                "CreatedSince": _format_age(created, session.now()) if human else created,
                "CreatedAt": created,
                "CreatedBy": text if no_trunc else table.shorten(text, _CREATED_BY_WIDTH),
                "Size": units.human_bytes(size_bytes) if human else str(size_bytes),
                "Comment": str(step.get("comment") or ""),
            }
        )
    show_list(session, _HISTORY_COLUMNS, rows, format_=format_, quiet=quiet)


def _format_age(created: str, now: float) -> str:
    try:
        return format_ago(datetime.fromisoformat(created).timestamp(), now)
    except ValueError:
        return ""
