"""`swarmpy service logs`, `swarmpy stack logs` and `swarmpy service purge-logs`."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AsyncExitStack, aclosing
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.confirmation import confirm, force_option
from swarmpy.cli.flags.times import log_since_option, log_until_option, parse_time_flag
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.output.formats import json_option, show_json
from swarmpy.cli.output.log_lines import LogOutput, log_document
from swarmpy.cli.session import Session
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.logs.search import MAX_CONTEXT_LINES
from swarmpy.util import units
from swarmpy.util.ids import short_id

if TYPE_CHECKING:
    from swarmpy.client import Client, LogBatch, LogLine

_GROUP_SEPARATOR: Final = b"--\n"


def _context_option(short: str, name: str, help_text: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    return click.option(short, name, type=click.IntRange(0, MAX_CONTEXT_LINES), metavar="NUMBER", help=help_text)


_OPTIONS: Final = (
    click.option("-f", "--follow", is_flag=True, help="Follow the log output, until the service or stack is removed."),
    click.option(
        "--grep",
        "patterns",
        multiple=True,
        metavar="PATTERN",
        help="Show only lines that match an RE2 regular expression; (?i) ignores case. May be repeated.",
    ),
    _context_option("-A", "--after-context", "Show this many lines of the task after each match."),
    _context_option("-B", "--before-context", "Show this many lines of the task before each match."),
    _context_option("-C", "--context-lines", "Show this many lines of the task before and after each match."),
    click.option(
        "-n",
        "--tail",
        default="all",
        metavar="NUMBER",
        help="Number of lines to show from the end of each task's logs (default: all).",
    ),
    json_option,
    log_since_option,
    log_until_option,
    click.option("--details", is_flag=True, help="Show the node ID and task ID of each line."),
    click.option("-t", "--timestamps", is_flag=True, help="Show timestamps."),
    click.option("--raw", is_flag=True, help="Print raw lines, without the task name prefix."),
    click.option("--no-resolve", is_flag=True, help="Do not map IDs to names."),
    click.option("--no-task-ids", is_flag=True, help="Do not include task IDs."),
    click.option("--no-trunc", is_flag=True, help="Do not truncate IDs."),
)


def _log_options(command: Callable[..., None]) -> Callable[..., None]:
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


@click.command()
@_log_options
@click.argument("ref", metavar="SERVICE|TASK")
@click.pass_obj
def logs(session: Session, /, ref: str, **options: Any) -> None:
    """Fetch the logs of a service or task, even a removed one."""
    _show_logs(session, ref, "", **options)


@click.command("logs")
@_log_options
@click.argument("stack")
@click.pass_obj
def stack_logs(session: Session, /, stack: str, **options: Any) -> None:
    """Fetch the logs of a stack's services, even removed ones."""
    _show_logs(session, "", stack, **options)


@click.command("purge-logs")
@force_option
@click.argument("ref", metavar="SERVICE|TASK")
@click.pass_obj
def purge_logs(session: Session, ref: str, force: bool) -> None:
    """Delete the logs of a service or task on all nodes."""
    if not force and not confirm(session, f"WARNING! This will delete all that {ref} has logged, on all nodes."):
        raise precondition("no logs were deleted: confirm at the prompt, or use --yes")
    purged = session.run(lambda client: client.purge_logs(ref))
    session.echo(f"Deleted the logs of {purged.tasks} task(s): {units.human_bytes(purged.size_bytes)}")
    if purged.missing:
        nodes = "; ".join(map(str, purged.missing))
        raise SwarmError(
            Code.UNAVAILABLE, f"logs may remain on some nodes ({nodes}): run the command again later", retryable=False
        )


@dataclass(frozen=True, slots=True)
class _PrefixFormat:
    """The options that format the prefix of each log line. The default prefix is `web.1.abcdef@node    | `."""

    details: bool
    timestamps: bool
    raw: bool
    no_resolve: bool
    no_task_ids: bool
    no_trunc: bool

    def of_task(self, line: LogLine) -> str:
        """Return the part of the prefix that all lines of a task share."""
        task, node = (short_id(full_id, no_trunc=self.no_trunc) for full_id in (line.task_id, line.node_id))
        if not self.no_resolve:
            node = line.node_name or node
            if line.service:
                task = f"{line.service}.{line.slot}" + ("" if self.no_task_ids else f".{task}")
        details = f"com.docker.swarm.node.id={line.node_id},com.docker.swarm.task.id={line.task_id} "
        return ("" if self.raw else f"{task}@{node}    | ") + (details if self.details else "")


def join_patterns(patterns: Sequence[str]) -> str:
    """Return one pattern that matches what any value of `--grep` matches."""
    grep = patterns[0] if len(patterns) == 1 else "|".join(f"(?:{pattern})" for pattern in patterns)
    if not grep.isascii() and grep != grep.encode(errors="replace").decode():
        raise usage_error('invalid argument for "--grep": the pattern must be UTF-8')
    return grep


def parse_period(session: Session, since: str, until: str) -> tuple[float, float]:
    """Return the Unix times of `--since` and `--until`, with 0 for one that is not set."""
    start = parse_time_flag("since", since, session.now()) if since else 0.0
    end = parse_time_flag("until", until, session.now()) if until else 0.0
    if 0 < end < start:
        raise usage_error(f'"--since {since}" is later than "--until {until}": swap them')
    return start, end


def _show_logs(
    session: Session,
    ref: str,
    stack: str,
    *,
    follow: bool,
    as_json: bool,
    patterns: Sequence[str],
    after_context: int | None,
    before_context: int | None,
    context_lines: int | None,
    tail: str,
    since: str,
    until: str,
    **flags: bool,
) -> None:
    grep = join_patterns(patterns)
    if tail != "all" and not (units.is_whole_number(tail) and int(tail) < 2**63):
        raise usage_error(f'invalid argument "{tail}" for "--tail": use a number or "all"')
    before, after = ((context_lines or 0) if count is None else count for count in (before_context, after_context))
    if (before or after) and not grep:
        raise usage_error('"-A", "-B" and "-C" show the lines around a match: add "--grep PATTERN"')
    start, end = parse_period(session, since, until)
    extent: dict[str, Any] = {
        "follow": follow,
        "tail": None if tail == "all" else int(tail),
        "since": start,
        "until": end,
    }

    async def work(client: Client) -> None:
        show = partial(_print_json, session) if as_json else partial(_print, session, _PrefixFormat(**flags))
        batches = client.search_logs(ref, stack=stack, grep=grep, before=before, after=after, **extent)
        await show(batches if follow else _fail_if_incomplete(batches))

    session.run(work)


async def _fail_if_incomplete(batches: AsyncGenerator[LogBatch]) -> AsyncGenerator[LogBatch]:
    """Yield all batches, and then raise if the lines of a node with one of the tasks are missing."""
    names: set[str] = set()
    async with aclosing(batches):
        async for batch in batches:
            names.update(node.name for node in batch.missing if node.has_tasks)
            yield batch
    if names:
        message = f"the logs are incomplete: they lack the lines of {', '.join(sorted(names))}"
        raise SwarmError(Code.UNAVAILABLE, message, retryable=False)


async def _print_json(session: Session, batches: AsyncGenerator[LogBatch]) -> None:
    async with aclosing(batches):
        async for batch in batches:
            show_json(session, *map(_document, batch.lines))
            session.out.flush()
            for warning in batch.warnings:
                session.warn(f"Warning: {warning}")


def _document(line: LogLine) -> dict[str, Any]:
    return {
        **log_document(line, is_partial=line.partial),
        "Service": line.service,
        "Slot": line.slot,
        "TaskID": line.task_id,
        "Node": line.node_name,
        "NodeID": line.node_id,
    }


async def _print(session: Session, prefix_format: _PrefixFormat, batches: AsyncGenerator[LogBatch]) -> None:
    output = LogOutput(session.out, session.err)
    prefixes: dict[str, str] = {}
    async with aclosing(batches), AsyncExitStack() as stack:
        stack.callback(output.end)  # also before an error
        async for batch in batches:
            for line in batch.lines:
                if line.starts_group and prefixes:
                    output.put("", "", _GROUP_SEPARATOR, stderr=line.stderr)
                if (prefix := prefixes.get(line.task_id)) is None:
                    prefix = prefixes[line.task_id] = prefix_format.of_task(line)
                if prefix_format.timestamps:
                    prefix = f"{format_timestamp(line.at)} {prefix}"
                output.put(line.task_id, prefix, line.data if line.partial else line.data + b"\n", stderr=line.stderr)
            output.flush()
            for warning in batch.warnings:
                session.warn(f"Warning: {warning}")
