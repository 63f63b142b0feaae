"""`swarmpy audit`: who did what in the cluster."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from swarmpy.cli.flags.times import parse_time_flag
from swarmpy.cli.session import Session
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.errors import precondition
from swarmpy.model.access.audit import AuditRecord, AuditTarget
from swarmpy.util import template

if TYPE_CHECKING:
    from swarmpy.client import Client


@click.command()
@click.option("--since", default="", metavar="TIME", help="Start at a timestamp or a relative time, such as 1h.")
@click.option("--after", type=click.IntRange(0, 2**62), default=0, metavar="NUMBER", help="Start after this record.")
@click.option("--user", default="", metavar="NAME", help="Show only this user's records.")
@click.option("-f", "--follow", is_flag=True, help="Keep running, and show new records as they are written.")
@click.option(
    "--format",
    "format_",
    default="",
    metavar="FORMAT",
    help="Output format: `json`, or a Go template like '{{.User}}'.",
)
@click.pass_obj
def audit(session: Session, since: str, after: int, user: str, follow: bool, format_: str) -> None:
    """Show who changed what, who entered a task, and what was refused."""
    since_at = parse_time_flag("since", since, session.now()) if since else 0.0
    line = _formatter(format_)

    async def work(client: Client) -> None:
        position = after
        async for page in client.audit.read(after=after, since=since_at, user=user, follow=follow):
            if not page.is_enabled:
                raise precondition(
                    "this cluster has no audit log: audit logging starts when you create a user or a token, or "
                    "open the user port with `swarmpy swarm update --user-port PORT`"
                )
            if page.missed:
                session.warn(
                    f"Warning: {page.missed} older records were deleted to keep the log within its size limit."
                )
            if page.last < position:
                session.warn(f"Warning: the log ends at record {page.last}, not {position}. Was a backup restored?")
            position = page.position
            for record in page.records:
                session.echo(line(record))
            session.out.flush()

    session.run(work)


def _formatter(format_: str) -> Callable[[AuditRecord], str]:
    if not format_:
        return _text
    render = template.as_json if format_ == "json" else template.parse(format_).render
    return lambda record: render(_document(record))


def _document(record: AuditRecord) -> dict[str, Any]:
    return {
        "Number": int(record.id),
        "Time": format_timestamp(record.at),
        "User": record.user,
        "Token": record.token_id,
        "Source": record.source,
        "Call": record.call,
        "Objects": [
            {
                "Kind": target.kind,
                "Name": target.name,
                "Stack": target.stack,
                "Action": target.action,
                "Keys": list(target.keys),
            }
            for target in record.targets
        ],
        "Result": record.result,
        "Detail": record.detail,
    }


def _text(record: AuditRecord) -> str:
    """Return a record as one line. Control characters are escaped, so that a name cannot forge another line."""
    source = f"from {record.source}" if record.source else ""
    targets = "; ".join(map(_target_text, record.targets))
    parts = (format_timestamp(record.at), record.user, source, record.call, targets)
    text = f"{' '.join(filter(None, parts))}: {record.result}{f' ({record.detail})' if record.detail else ''}"
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)


def _target_text(target: AuditTarget) -> str:
    keys = f"[{', '.join(target.keys)}]" if target.keys else ""
    return " ".join(filter(None, (target.action, target.kind, target.name, keys)))
