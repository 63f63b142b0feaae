"""The error message for a failed deploy: the cause, a task's log, which version is serving, and what to run next."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from swarmpy.client import TaskFilter
from swarmpy.client.rollout_reports import hook_output
from swarmpy.client.tracker import ProgressTracker
from swarmpy.deploy.rollout.failure import describe_serving, find_culprit, next_step, quote_task
from swarmpy.deploy.rollout.status import format_count, one_off_hint
from swarmpy.deploy.rollout.urls import find_urls
from swarmpy.deploy.state import list_stack_services
from swarmpy.errors import SwarmError
from swarmpy.model.deploys.deploy_report import describe_changes, describe_failure

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.rollout import Rollout
    from swarmpy.deploy.console import Console
    from swarmpy.model.deploys.stack_deploy import StackDeploy
    from swarmpy.model.workload.service import Service

_MAX_LINE_LENGTH: Final = 150


async def explain_failure(
    console: Console, client: Client, deploy: StackDeploy, data: Sequence[str], saved_logs: Mapping[str, Sequence[str]]
) -> str:
    """Return the message for a deploy that has not succeeded. The cause is that of the first service that failed.

    Args:
        data: the secrets and configs that got new data.
        saved_logs: log lines by service name. They are shown if undoing the deploy has removed a service and its logs.
    """
    assert deploy.run is not None, "the leader has carried it out"
    failed, rollouts = deploy.run.failed, list["Rollout"]()
    with suppress(SwarmError):  # the deploy's own error is the one to report
        services = {service.name: service for service in await list_stack_services(client, deploy.stack)}
        rollouts = [await _fetch_rollout(client, deploy, services[name]) for name in failed if name in services]
    lines = describe_failure(deploy).splitlines()
    first = rollouts[0] if rollouts and rollouts[0].service.name == failed[0] else None
    if first is None:
        lines += saved_logs.get(failed[0], ()) if failed else ()
    elif output := hook_output(first.service):
        lines.append(f"Last lines of the before-update command:{output}")
    elif culprit := find_culprit(first):
        lines += await quote_task(client, first.service.name, culprit)
    for rollout in rollouts:
        if not rollout.service.spec.mode.kind.is_job:
            lines.append(await describe_serving(console, client, rollout))
    lines += await describe_sites(console, client, deploy.stack, failed)
    lines += describe_changes(deploy.stack, deploy.run, data)
    if failed or deploy.run.failing_since:
        lines += ["Fix the cause and deploy again."] if first is None else [next_step(first), *one_off_hint(first)]
    return "\n".join(line if line.startswith(" ") else _fold(line) for line in lines)


def _fold(line: str) -> str:
    """Break a long line after a sentence or a clause, so that advice does not bury the cause before it."""
    breaks = [match.end() for match in re.finditer(r"[;.] ", line) if match.end() <= _MAX_LINE_LENGTH]
    if len(line) <= _MAX_LINE_LENGTH or not breaks:
        return line
    return f"{line[: breaks[-1] - 1]}\n  {_fold(line[breaks[-1] :])}"


async def _fetch_rollout(client: Client, deploy: StackDeploy, service: Service) -> Rollout:
    """Return the rollout state of a service. The tasks of the version that `deploy` wrote count as the new tasks."""
    versions = (entry.spec_version for entry in deploy.services if entry.name == service.name and entry.spec_version)
    state = ProgressTracker(replace(service, spec_version=next(versions, service.spec_version)), now=deploy.created_at)
    state.reset(service, await client.tasks.list(TaskFilter(service_ids=(service.id,))), await client.nodes.list())
    for task in state.unknown_versions().values():
        state.learn((await client.tasks.get(task.id))[1])
    return state.rollout()


async def describe_sites(console: Console, client: Client, stack: str, failed: Collection[str]) -> list[str]:
    """Return lines that say whether the stack's other services with a URL are up; none if that is unknown."""
    lines = []
    try:
        others = [service for service in await list_stack_services(client, stack) if service.name not in failed]
        for service in others:
            urls = await find_urls(console, client, [service])
            if not urls or "://" not in urls[0] or service.is_idle:
                continue
            tasks = await client.tasks.list(TaskFilter(service_ids=(service.id,)))
            ready = sum(task.is_endpoint and not task.serves_no_port for task in tasks)
            state = f"is up, with {format_count(ready, 'task')}" if ready else "is DOWN: no task is ready"
            lines.append(f"{service.name} ({urls[0]}) {state}.")
    except SwarmError:  # the deploy's own error is the one to report
        return []
    return lines
