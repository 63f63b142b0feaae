"""The last lines of a deploy: what it deployed, and where the result can be reached."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from swarmpy.compose.warning_format import join_words
from swarmpy.deploy.next_run import describe_next_run, timezone_note
from swarmpy.deploy.packing.git import SUBJECT, read_commit_field
from swarmpy.deploy.rollout.aftermath import report_next_step, report_warnings
from swarmpy.deploy.rollout.status import format_seconds
from swarmpy.deploy.rollout.urls import find_urls, route_warnings
from swarmpy.model.spec.schedule import next_run_after

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.progress import Progress
    from swarmpy.deploy.listener import DeployListener, MessageListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.spec.service_spec import ServiceSpec
    from swarmpy.model.workload.service import Service

_MAX_URLS: Final = 3


class DeployOutcome(NamedTuple):
    """The result of a deploy that has not failed: changed services, services whose URLs to list, and final progress."""

    changed: Sequence[Service] = ()
    reachable: Sequence[Service] = ()
    results: Sequence[Progress] = ()

    @property
    def awaits_user(self) -> bool:
        return any(progress.awaits for progress in self.results)


class DeployOrigin(NamedTuple):
    """The directory and the environment in which Git finds a deploy's commit, and the Unix time of its start."""

    directory: Path
    environ: Mapping[str, str]
    started_at: float


async def conclude(
    listener: DeployListener, client: Client, stack: str, outcome: DeployOutcome, origin: DeployOrigin
) -> tuple[str, list[str], list[str]]:
    """Report a deploy's warnings. Return its summary line, the warnings about its routes, and its URLs.

    The summary is empty in quiet mode, or if an update waits for the user.
    """
    await report_warnings(listener, client, outcome.changed)
    for progress in outcome.results:
        report_next_step(listener, progress)
    listener.activity = "checking the routes"
    warnings = await route_warnings(listener.console, client, outcome.reachable)
    if outcome.awaits_user:
        return "", warnings, []
    urls = await find_urls(listener.console, client, outcome.reachable)
    return "" if listener.is_quiet else await _summarize(listener, stack, outcome, origin, urls), warnings, urls


async def _summarize(
    listener: DeployListener, stack: str, outcome: DeployOutcome, origin: DeployOrigin, urls: Sequence[str]
) -> str:
    """Return the line that ends a successful deploy, such as `Deployed 3f2a1c9 "Fix it" in 9 s: https://example.com`.

    The commit is named only if the changed services agree on it.
    """
    what = stack
    sources = {
        service.origin.source
        for service in outcome.changed
        if service.origin is not None and service.origin.source is not None
    }
    if len(sources) == 1:
        (source,) = sources
        subject = await read_commit_field(origin.directory, source.commit, origin.environ, SUBJECT)
        what = f'{source.short} "{subject}"' if subject else source.short
    shown = [*urls[:_MAX_URLS], f"and {len(urls) - _MAX_URLS} more"] if len(urls) > _MAX_URLS else urls
    line = f"Deployed {what} in {format_seconds(max(0.0, listener.console.now() - origin.started_at))}"
    return f"{line}: {' '.join(shown)}" if shown else line


def report_next_runs(listener: DeployListener, specs: Sequence[ServiceSpec]) -> None:
    """Report when each scheduled job runs next, and in which time zone."""
    for spec in specs:
        if (schedule := spec.mode.schedule) is not None:
            listener.note(
                f"{spec.name}: {describe_next_run(schedule, next_run_after(schedule, listener.console.now()))}"
            )
            if note := timezone_note(spec, is_from_file=True):
                listener.warn(note)


def repeat_unset_variables(listener: MessageListener, request: DeployRequest) -> None:
    """Repeat the warning about unset environment variables if build or progress output has followed it."""
    names = request.unset_variables
    if names and not request.quiet and (request.images.build or not request.detach):
        subject = f"variable {names[0]} is" if len(names) == 1 else f"variables {join_words(names)} are"
        listener.warn(f"Warning: the {subject} not set: this deploy used an empty string")
