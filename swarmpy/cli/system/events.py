"""`swarmpy events`: stream node and cluster events."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import click

from swarmpy.cli.flags.times import parse_time_flag
from swarmpy.cli.output.filters import filter_option, parse_filters
from swarmpy.cli.session import DOCKER_PROGRAM_NAME, Session
from swarmpy.docker_json.events import FILTERS, matches_filters
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.util.template.values import as_json

if TYPE_CHECKING:
    from swarmpy.docker_json.fragments import Document

_ROLE_POLL_INTERVAL_S: Final = 1.0
"""Interval for polling whether a worker node has become a manager."""


@click.command()
@click.option(
    "--since", default="", metavar="TIME", help="Include past events since a timestamp or a relative time, such as 10m."
)
@click.option("--until", default="", metavar="TIME", help="Stream events until this time.")
@click.option(
    "--format",
    "format_",
    default="",
    metavar="FORMAT",
    help="Output format: `json`, or a Go template such as '{{.Action}}'.",
)
@filter_option
@click.pass_obj
def events(session: Session, since: str, until: str, format_: str, filters: Sequence[str]) -> None:
    """Stream events from this node and, on a manager, from the whole cluster.

    Cluster events include task failures, OOM kills, health changes, rollouts, job runs and node outages.
    """
    wanted = parse_filters(filters, FILTERS)
    now = session.now()
    since_at = parse_time_flag("since", since, now) if since else 0.0
    until_at = parse_time_flag("until", until, now) if until else 0.0
    line = _event_formatter(format_)

    from swarmpy.client.cluster_events import follow_events
    from swarmpy.model.reports.detailed_events import GAP_KIND

    async def show(document: Document) -> None:
        at = document["timeNano"] / 1e9
        if document["Type"] == GAP_KIND:
            reason = document["Actor"]["Attributes"]["message"]
            session.warn(f"Warning: cluster events before {format_timestamp(at)} may be missing: {reason}")
        elif matches_filters(document, wanted):
            session.echo(line(document, at))
            session.out.flush()

    session.run(
        lambda client: follow_events(
            client,
            show,
            since=since_at,
            until=until_at,
            now=session.now,
            pause_s=_ROLE_POLL_INTERVAL_S,
            on_interruption=session.warn_once,
            detailed=session.program_name != DOCKER_PROGRAM_NAME,
        )
    )


def _event_formatter(format_: str) -> Callable[[Document, float], str]:
    """Return a function that formats an event and its timestamp as one line."""
    if format_ == "json":
        return lambda document, _: as_json(document)
    if format_:
        from swarmpy.util import template

        parsed = template.parse(format_)
        return lambda document, _: parsed.render(document)
    return _format_event


def _format_event(document: Document, at: float) -> str:
    attributes = ", ".join(f"{key}={value}" for key, value in sorted(document["Actor"]["Attributes"].items()))
    return f"{format_timestamp(at)} {document['Type']} {document['Action']} {document['Actor']['ID']} ({attributes})"
