"""Validation of `at_most_one`: the service must have no setting that would run a second task."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.errors import Problem
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import ConcurrencyPolicy, UpdateOrder, enum_name
from swarmpy.model.storage.services.shared_volumes import peak_tasks


def check_at_most_one(spec: ServiceSpec) -> Iterator[Problem]:
    """Reject each setting with which two tasks would run at once. `check_rollout_policy` rejects a canary."""
    if spec.at_most_one:
        for path, problem, fix in _second_tasks(spec):
            yield second_task_problem(path, problem, fix)


def second_task_problem(path: str, problem: str, fix: str) -> Problem:
    return Problem(path, f"{problem}, but the service may run at most one task: {fix}, or turn at-most-one off")


def _second_tasks(spec: ServiceSpec) -> Iterator[tuple[str, str, str]]:
    """Yield the path of each setting that asks for a second task, with the problem and the fix."""
    mode = spec.mode
    if mode.kind.is_global:
        yield "mode.kind", f"{enum_name(mode.kind)} mode runs a task on each node", "use a replicated mode"
    elif mode.kind.is_job:
        if peak_tasks(spec) > 1:
            yield "mode.max_concurrent", f"the job runs {peak_tasks(spec)} tasks at a time", "set it to 1"
    elif spec.follows_load:
        if peak_tasks(spec) > 1:
            yield "autoscaling.max_replicas", f"the load may cause {peak_tasks(spec)} replicas", "stop autoscaling"
    elif mode.replicas > 1:
        yield "mode.replicas", f"{mode.replicas} replicas were requested", "use 0 or 1"
    if mode.schedule is not None and mode.schedule.concurrency is ConcurrencyPolicy.ALLOW:
        yield "mode.schedule.concurrency", "allow lets runs overlap", "use forbid or replace"
    for path, config in (("update", spec.update), ("rollback", spec.rollback)):
        if config.order is UpdateOrder.START_FIRST:
            yield f"{path}.order", "start-first runs the new task beside the old one", "use stop-first"
