"""`swarmpy route logs`: search the failed and slow requests that the nodes keep."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Any

import click

from swarmpy.cli.flags.times import log_since_option, log_until_option
from swarmpy.cli.output.formats import json_option, show_json
from swarmpy.cli.session import Session
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.model.logs.requests import KeptRequest, RequestFilter, RequestKind
from swarmpy.model.logs.search import MAX_LAST_LINES

if TYPE_CHECKING:
    from swarmpy.client import Client, LogLine


@click.command()
@click.option("--failed", is_flag=True, help="Show the requests that got a 5xx status or no response.")
@click.option("--slow", is_flag=True, help="Show the other requests whose response headers took 1s or more.")
@click.option("--service", default="", metavar="SERVICE", help="Show only the routes of this service.")
@click.option("--stack", default="", metavar="STACK", help="Show only the routes of this stack.")
@click.option(
    "--grep",
    "patterns",
    multiple=True,
    metavar="PATTERN",
    help="Show only lines that match an RE2 regular expression, such as status=504. May be repeated.",
)
@click.option("-n", "--tail", type=click.IntRange(0, MAX_LAST_LINES), metavar="NUMBER", help="Show only the last ones.")
@log_since_option
@log_until_option
@json_option
@click.argument("address", metavar="[HOST[/PATH]]", default="")
@click.pass_obj
def logs(session: Session, /, address: str, patterns: Sequence[str], as_json: bool, **options: Any) -> None:
    """Search the failed and slow requests on all nodes, even those of removed routes.

    The argument selects the routes at or below it. While `--route-access-log` is on, all requests are kept.
    """
    from swarmpy.cli.service.logs import join_patterns, parse_period
    from swarmpy.parsing.routes import parse_address

    route = "".join(parse_address(address.removeprefix("https://").removeprefix("http://"))) if address else ""
    kinds = tuple(kind for kind in RequestKind if options.get(kind))
    wanted = RequestFilter(route.removesuffix("/"), options["service"], options["stack"], kinds)
    grep, (since, until) = join_patterns(patterns), parse_period(session, options["since"], options["until"])

    async def work(client: Client) -> None:
        batches = client.search_requests(wanted, grep=grep, since=since, until=until, last=options["tail"])
        async with aclosing(batches):
            async for batch in batches:
                for line in batch.lines:
                    _show(session, line, as_json=as_json)
                session.out.flush()
                for warning in batch.warnings:
                    session.warn(f"Warning: {warning}")

    session.run(work)


def _show(session: Session, line: LogLine, *, as_json: bool) -> None:
    text, at = line.data.decode(errors="replace"), format_timestamp(line.at)
    try:
        request = KeptRequest.parse(text)
    except ValueError:  # a notice about lines that did not fit on the disk
        session.warn(f"Warning: {line.slot} on {line.node_name} at {at}: {text}")
        return
    if not as_json:
        session.echo(f"{at} {line.service}@{line.node_name} | {text}")
        return
    document = {
        "Time": at,
        "Route": request.route,
        "Service": line.service,
        "TaskID": request.task_id,
        "Node": line.node_name,
        "Client": request.client,
        "Method": request.method,
        "Host": request.host,
        "Path": request.path,
        "Status": request.status,
        "DurationMs": request.duration_ms,
        "HeadersMs": request.headers_ms,
    }
    show_json(session, document)
