"""Short status texts for a rollout: its progress, and which version is serving. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from swarmpy.client.rollout import Rollout
from swarmpy.model.states import RestartCondition, TaskState
from swarmpy.model.workload.hook import HookState
from swarmpy.model.workload.rollout_progress import rollout_stage
from swarmpy.model.workload.rollout_status import RolloutStage
from swarmpy.model.workload.task import Task

_PHASES: Final = (
    (TaskState.PENDING, "scheduling"),
    (TaskState.PREPARING, "fetching and unpacking the image"),
    (TaskState.RUNNING, "starting"),
)
"""The phases of a task's start, in order: the last task state of each phase, and the phase's label."""


def format_count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def format_seconds(seconds: float) -> str:
    """Return a rounded duration: `0.8 s`, `42 s` or `10 minutes`."""
    if seconds >= 180:
        return f"{seconds / 60:.0f} minutes"
    return f"{seconds:.1f} s" if seconds < 0.95 else f"{seconds:.0f} s"


def describe_progress(rollout: Rollout, verb: str, problem: str = "") -> str:
    """Return an unfinished rollout's state, such as `1/2 updated, 1 old task serving; starting`.

    Args:
        problem: shown instead of the phase.
    """
    progress = rollout.progress
    parts = [f"{progress.done}/{progress.wanted} {verb}"]
    if rollout.service.spec_version == rollout.version and (old := rollout.ready(rollout.old_tasks)):
        parts.append(f"{format_count(len(old), 'old task')} serving")
    if rollout.exit_count:
        parts.append(describe_exits(rollout))
    return "; ".join(filter(None, (", ".join(parts), problem or _describe_phase(rollout))))


def describe_exits(rollout: Rollout) -> str:
    has_crashed = any(task.state is TaskState.FAILED for task in rollout.last_exits)
    has_started = any(task.state is TaskState.COMPLETE for task in rollout.last_exits)
    verb = "crashed" if has_crashed else "exited" if has_started else "failed to start"
    return f"{verb} {'once' if rollout.exit_count == 1 else f'{rollout.exit_count} times'}"


def _describe_phase(rollout: Rollout) -> str:
    progress = rollout.progress
    if progress.converged and any(task.serves_no_port for task in rollout.new_tasks):
        return "nothing listens on its ports"
    if progress.converged:
        return "checking that it stays up"
    if progress.awaits_hook:
        is_pending = rollout.service.hook_state is HookState.PENDING
        return f"{'waiting to run' if is_pending else 'running'} the before-update command"
    if rollout_stage(rollout.service) not in (RolloutStage.NONE, RolloutStage.ROLLING) and progress.release:
        return progress.release[-1]
    slots = [slot for slot in progress.slots if not slot.done and not slot.awaits_update]
    if not slots and progress.stopping:
        return f"waiting for {format_count(progress.stopping, 'task')} to stop"
    if not slots:
        return "checking that it stays up" if progress.done and not progress.run else ""
    state = min(slot.state for slot in slots)
    if state is TaskState.READY and any(task.occupies_node for task in rollout.old_tasks) and not rollout.exit_count:
        return "stopping the old task"
    if state is TaskState.RUNNING and progress.run:
        return "running"
    phase = next((name for last, name in _PHASES if state <= last), "")
    return "restarting" if not phase or any(slot.retrying for slot in slots) else phase


def unserved_ports_problem(rollout: Rollout) -> str:
    """Return the cause and the fix if a service has a published port or a route, and no task listens on any port."""
    spec, tasks = rollout.service.spec, rollout.ready(rollout.new_tasks)
    is_public = spec.routes or any(port.publish for port in spec.endpoint.ports)
    if not is_public or not tasks or not all(task.serves_no_port for task in tasks):
        return ""
    return f"service {spec.name} {tasks[0].describe_unserved_ports()}"


def describe_availability(rollout: Rollout, url: str = "") -> str:
    """Return whether a service is up after a failure, and which version serves.

    A task that is ready between two crashes, or listens on none of its ports, does not count as serving.
    """
    service = rollout.service
    crashing = {task.slot_id for task in rollout.last_exits}
    old = [task for task in rollout.ready(rollout.old_tasks) if not task.serves_no_port]
    ready = rollout.ready(rollout.new_tasks)
    new = [task for task in ready if not task.serves_no_port and task.slot_id not in crashing]
    name, tasks = f"{service.name} ({url})" if url else service.name, format_count(rollout.progress.wanted, "task")
    if old:
        count = min(len(old), rollout.progress.wanted)
        also = f", and version {rollout.version} with {len(new)}" if new else ""
        return (
            f"{name} is up: the previous version ({_name_version(rollout, old)}) serves with {count} of {tasks}{also}."
        )
    if not new:
        why = (
            "its tasks do not stay up" if crashing else "no task listens on its ports" if ready else "no task is ready"
        )
        return f"{name} is DOWN: {why}."
    state = "may be down" if crashing else "is up"
    return f"{name} {state}: version {rollout.version} serves with {len(new)} of {tasks}."


def _name_version(rollout: Rollout, tasks: Sequence[Task]) -> str:
    """Return the number of the service version that the old tasks run, with its Git commit if that is known."""
    origin = rollout.service.origin
    if rollout.service.spec_version != rollout.version and origin is not None and origin.restored_from:
        return f"{origin.restored_from}, commit {origin.source.short}" if origin.source else str(origin.restored_from)
    return " and ".join(map(str, sorted({task.spec_version for task in tasks})))


def one_off_hint(rollout: Rollout) -> Iterator[str]:
    """Yield a hint if a new service of a stack keeps exiting, because the service may be meant to run only once."""
    service = rollout.service
    if not service.stack or service.spec_version > 1 or service.spec.endpoint.ports or service.spec.mode.kind.is_job:
        return
    for exited in rollout.last_exits[-1:]:
        if exited.state is TaskState.COMPLETE:
            yield "If it is meant to run once, give it `restart: on-failure` and deploy again."
        elif exited.state is TaskState.FAILED and service.spec.restart.condition is RestartCondition.ON_FAILURE:
            yield "If it is only a tool for `docker compose run`, give it `profiles: [tools]` and deploy with --prune."
