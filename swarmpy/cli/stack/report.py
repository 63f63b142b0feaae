"""The last lines of a deploy: what it deployed, and where the result can be reached."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from swarmpy.cli.rollout.status import format_seconds
from swarmpy.cli.rollout.urls import find_urls, route_warnings
from swarmpy.cli.service.next_run import describe_next_run, timezone_note
from swarmpy.cli.service.wait import print_next_step, print_warnings
from swarmpy.model.schedule import next_run_after
from swarmpy.shipping.git import SUBJECT, read_commit_field
from swarmpy.stack.warning_format import join_words

if TYPE_CHECKING:
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.cli.session import Session
    from swarmpy.cli.stack.request import DeployRequest
    from swarmpy.client import Client
    from swarmpy.client.progress import Progress
    from swarmpy.model.service import Service
    from swarmpy.model.spec import ServiceSpec

_MAX_URLS: Final = 3


class DeployOutcome(NamedTuple):
    """The result of a deploy that has not failed: changed services, services whose URLs to list, and final progress."""

    changed: Sequence[Service] = ()
    reachable: Sequence[Service] = ()
    results: Sequence[Progress] = ()


async def conclude(
    board: StatusBoard, client: Client, stack: str, outcome: DeployOutcome, directory: Path
) -> tuple[str, list[str]]:
    """Print a deploy's warnings. Return its summary (empty if an update waits for the user) and the URLs' warnings."""
    await print_warnings(board.session, client, outcome.changed)
    for progress in outcome.results:
        print_next_step(board.session, progress)
    board.activity = "checking the routes"
    warnings = await route_warnings(board.session, client, outcome.reachable)
    if board.is_quiet or any(progress.awaits for progress in outcome.results):
        return "", warnings
    return await _summarize(board, client, stack, outcome, directory), warnings


async def _summarize(board: StatusBoard, client: Client, stack: str, outcome: DeployOutcome, directory: Path) -> str:
    """Return the line that ends a successful deploy, such as `Deployed 3f2a1c9 "Fix it" in 9 s: https://example.com`.

    The commit is named only if the changed services agree on it. Its subject is read from `directory`.
    """
    what = stack
    sources = {one.origin.source for one in outcome.changed if one.origin is not None and one.origin.source is not None}
    if len(sources) == 1:
        (source,) = sources
        subject = await read_commit_field(directory, source.commit, board.session.environ, SUBJECT)
        what = f'{source.short} "{subject}"' if subject else source.short
    urls = await find_urls(board.session, client, outcome.reachable)
    shown = [*urls[:_MAX_URLS], f"and {len(urls) - _MAX_URLS} more"] if len(urls) > _MAX_URLS else urls
    line = f"Deployed {what} in {format_seconds(board.elapsed_s)}"
    return f"{line}: {' '.join(shown)}" if shown else line


def print_next_runs(board: StatusBoard, specs: Sequence[ServiceSpec]) -> None:
    """Print when each scheduled job runs next, and in which time zone."""
    for spec in specs:
        if (schedule := spec.mode.schedule) is not None:
            board.note(f"{spec.name}: {describe_next_run(schedule, next_run_after(schedule, board.session.now()))}")
            if note := timezone_note(spec, is_from_file=True):
                board.session.warn(note)


def repeat_unset_variables(session: Session, request: DeployRequest) -> None:
    """Warn again of unset variables, unless the first warning is still among the last lines."""
    names = request.unset_variables
    if names and not request.quiet and (request.images.build or not request.detach):
        subject = f"variable {names[0]} is" if len(names) == 1 else f"variables {join_words(names)} are"
        session.warn(f"Warning: the {subject} not set: this deploy used an empty string")
