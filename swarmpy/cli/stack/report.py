"""The last lines of a deploy: what it deployed, and where the result can be reached."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.cli.rollout.status import format_count, format_seconds
from swarmpy.cli.rollout.urls import find_urls
from swarmpy.cli.stack.state import list_stack_services
from swarmpy.client import TaskFilter
from swarmpy.errors import SwarmError
from swarmpy.shipping.git import SUBJECT, read_commit_field
from swarmpy.stack.warning_format import join_words

if TYPE_CHECKING:
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.cli.session import Session
    from swarmpy.cli.stack.request import DeployRequest
    from swarmpy.client import Client
    from swarmpy.model.service import Service

_MAX_URLS: Final = 3


async def summarize(
    board: StatusBoard, client: Client, request: DeployRequest, services: Sequence[Service], changed: Sequence[Service]
) -> str:
    """Return the line that ends a successful deploy, such as `Deployed 3f2a1c9 "Fix it" in 9 s: https://example.com`.

    Args:
        services: those whose URLs to list.
        changed: those that the deploy has submitted. The commit is named only if they agree on it.
    """
    what = request.name
    sources = {one.origin.source for one in changed if one.origin is not None and one.origin.source is not None}
    if len(sources) == 1:
        (source,) = sources
        subject = await read_commit_field(request.images.directory, source.commit, board.session.environ, SUBJECT)
        what = f'{source.short} "{subject}"' if subject else source.short
    urls = await find_urls(board.session, client, services)
    shown = [*urls[:_MAX_URLS], f"and {len(urls) - _MAX_URLS} more"] if len(urls) > _MAX_URLS else urls
    outcome = f"Deployed {what} in {format_seconds(board.elapsed_s)}"
    return f"{outcome}: {' '.join(shown)}" if shown else outcome


async def describe_sites(session: Session, client: Client, stack: str, failed: Collection[str]) -> list[str]:
    """Return whether the stack's other services with a URL are up after some have `failed`; nothing if unknown."""
    lines = []
    try:
        others = [one for one in await list_stack_services(client, stack) if one.name not in failed]
        for service in others:
            urls = await find_urls(session, client, [service])
            if not urls or "://" not in urls[0] or service.is_idle:
                continue
            tasks = await client.tasks.list(TaskFilter(service_ids=(service.id,)))
            ready = sum(task.is_endpoint and not task.serves_no_port for task in tasks)
            state = f"is up, with {format_count(ready, 'task')}" if ready else "is DOWN: no task is ready"
            lines.append(f"{service.name} ({urls[0]}) {state}.")
    except SwarmError:  # the deploy's own error is the one to report
        return []
    return lines


def repeat_unset_variables(session: Session, request: DeployRequest) -> None:
    """Warn again of unset variables, unless the first warning is still among the last lines."""
    names = request.unset_variables
    if names and not request.quiet and (request.images.build or not request.detach):
        subject = f"variable {names[0]} is" if len(names) == 1 else f"variables {join_words(names)} are"
        session.warn(f"Warning: the {subject} not set: this deploy used an empty string")
