"""Explains a failed rollout: the failed task's last log lines, whether the service is up, and what to run next."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from swarmpy.client.rollout import Rollout
from swarmpy.client.rollout_reports import rollback_message
from swarmpy.deploy.rollout.status import describe_availability
from swarmpy.deploy.rollout.urls import find_urls
from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import TaskState, UpdateState
from swarmpy.model.workload.rollout_progress import is_update_open
from swarmpy.model.workload.task import Task

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.console import Console


def find_culprit(rollout: Rollout) -> Task | None:
    """Return the new task whose log most likely explains a failure, if any has run."""
    ran = [task for task in rollout.new_tasks if _has_log(task)]
    suspects = (
        [task for task in rollout.last_exits if _has_log(task)]
        or [task for task in ran if task.error]
        or [task for task in ran if not task.is_endpoint or task.serves_no_port]
        # The version was replaced although its tasks look healthy, as when canaries exceed an error limit.
        or (ran if rollout.service.spec_version != rollout.version else [])
    )
    return suspects[-1] if suspects else None


def _has_log(task: Task) -> bool:
    return task.state in (TaskState.RUNNING, TaskState.COMPLETE, TaskState.SHUTDOWN, TaskState.FAILED)


async def recall_cause(client: Client, rollout: Rollout) -> list[str]:
    """Return a line with the cause of a finished rollback, from the history, if the service's status lacks it."""
    service = rollout.service
    if service.update_status.state is UpdateState.ROLLBACK_STARTED or rollback_message(service, rollout.version):
        return []
    try:
        history = await client.services.history(service.id)
    except SwarmError:  # the rollout's own error is the one to report
        return []
    return [f"Cause: {entry.message}" for entry in history if entry.number == rollout.version and entry.message]


async def quote_task(client: Client, service_name: str, task: Task) -> list[str]:
    """Return a heading and a task's last log lines, or one line that explains why the log cannot be shown."""
    if not _has_log(task):
        return []
    name = f"{service_name}.{task.slot_id}"
    try:
        lines = await client.quote_logs(task.id)
    except SwarmError as error:
        if error.code is Code.PERMISSION_DENIED:
            return [f"The log of {name} cannot be shown: {error.message}"]
        return [f"For the log of {name}, run `swarmpy service logs {task.id}`."]
    if not lines:
        return [f"No output of {name} was found."]
    heading = f"Last lines of {name} (all of them: `swarmpy service logs {task.id}`):"
    return [heading, *(f"  | {line}".rstrip() for line in lines)]


async def describe_serving(console: Console, client: Client, rollout: Rollout) -> str:
    """Return whether a service is up after a failure, with its URL and the version that serves."""
    urls: list[str] = []
    with suppress(SwarmError):  # the rollout's own error is the one to report
        urls = await find_urls(console, client, [rollout.service])
    return describe_availability(rollout, next(iter(urls), ""))


def next_step(rollout: Rollout) -> str:
    """Return what the user can do about a failed rollout."""
    service = rollout.service
    retry = "deploy again" if service.stack else "update the service"
    if service.spec_version != rollout.version and not rollout.progress.converged:
        return f"The rollback has not restored all tasks: see `swarmpy service ps {service.name}`."
    if service.spec_version == rollout.version and service.previous_spec is not None and is_update_open(service):
        return f"Fix the cause and {retry}, or run `swarmpy service rollback {service.name}`."
    return f"Fix the cause and {retry}; `swarmpy service ps {service.name}` lists the tasks."
