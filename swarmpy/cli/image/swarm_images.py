"""`swarmpy image ls --swarm` and `image rm --swarm`: the images that the swarm keeps."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from swarmpy.cli.batch import collect_each
from swarmpy.cli.output.formats import show_list
from swarmpy.cli.session import Session
from swarmpy.docker_json.timestamps import format_ago, format_timestamp
from swarmpy.model.spec.swarm_image import DOMAIN, SwarmImageStatus
from swarmpy.util import units
from swarmpy.util.ids import short_id

if TYPE_CHECKING:
    from swarmpy.client import Client

COLUMNS: Final = {
    "IMAGE": "Name",
    "DIGEST": "Digest",
    "PUSHED": "PushedSince",
    "SIZE": "Size",
    "HOLDERS": "Holders",
    "USED BY": "UsedBy",
}


def list_images(session: Session, name: str, *, no_trunc: bool, format_: str, quiet: bool) -> None:
    """Print the images that the swarm stores. `name` selects a stack or one `STACK/NAME`; empty selects all."""
    found = session.run(lambda client: client.swarm_images.list())
    rows = [_row(status, session.now(), no_trunc=no_trunc) for status in found]
    rows = [row for row in rows if not name or name.removeprefix(f"{DOMAIN}/") in (row["Stack"], row["Name"])]
    columns = {"IMAGE": "Reference"} | dict(list(COLUMNS.items())[2:]) if no_trunc else COLUMNS
    show_list(session, columns, rows, format_=format_, quiet=quiet, key="Reference")


def remove_images(session: Session, refs: Sequence[str], *, force: bool) -> int:
    async def remove(client: Client, ref: str) -> None:
        session.echo(f"Deleted: {await client.swarm_images.remove(ref, force=force)}")

    return collect_each(session, refs, remove, absent_is_fine=force)[1]


def _row(status: SwarmImageStatus, now: float, *, no_trunc: bool) -> dict[str, Any]:
    image = status.image
    holders = (name if name in status.ready_holders else f"{name} (down)" for name in status.holders)
    users = ", ".join((*status.users, *(f"{name} (earlier version)" for name in status.earlier_users)))
    if not users and image.expires_at:
        users = f"(removed in {units.human_duration(max(0.0, image.expires_at - now)).lower()})"
    return {
        "Reference": image.id,
        "Name": image.id.partition("@")[0].removeprefix(f"{DOMAIN}/"),
        "Stack": image.stack,
        "Digest": short_id(image.digest, no_trunc=no_trunc),
        "PushedSince": format_ago(image.pushed_at, now) if image.is_complete else "unfinished",
        "PushedAt": format_timestamp(image.pushed_at) if image.is_complete else "",
        "Size": units.human_bytes(image.size_bytes),
        "Platforms": ", ".join(image.platforms),
        "Holders": ", ".join(holders) or "none",
        "UsedBy": users,
        "Problem": image.problem,
    }
