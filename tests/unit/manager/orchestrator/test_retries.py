"""Tests of redeploying: exhausted slots are retried, and a paused update is resumed safely."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.client.tracker import ProgressTracker
from swarmpy.manager.api.update_effects import resume_update
from swarmpy.manager.orchestrator.history import expired_tasks
from swarmpy.manager.store.tables import CLUSTERS, NODES, SERVICES, TASKS
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.spec.service_spec import RestartPolicy
from swarmpy.model.states import RestartCondition, UpdateState
from tests.support.cluster import TaskBehavior, node, service_spec
from tests.support.planning import PlannerHarness

ONCE = RestartPolicy(condition=RestartCondition.NONE)
TWICE = RestartPolicy(max_attempts=1, delay_s=0.0)


def started(policy, script):
    planning = PlannerHarness(script=script)
    planning.tables.create(CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
    planning.tables.put(NODES, node("a"))
    spec = service_spec()
    planning.create(replace(spec, task=replace(spec.task, restart=policy), mode=replace(spec.mode, replicas=3)))
    planning.settle()
    return planning


def redeploy(planning):
    planning.now += 1
    spec = planning.service().spec
    planning.update(spec)
    service = replace(planning.service(), spec_revision=planning.tables.revision + 1)
    return planning.tables.update(SERVICES, resume_update(service, spec))


def serving(planning):
    return {task.slot: task.spec_version for task in planning.tasks() if task.is_endpoint}


@pytest.mark.parametrize(("policy", "tries"), [(ONCE, 1), (TWICE, 2)])
def test_only_the_exhausted_slot_restarts_with_fresh_attempts(policy, tries):
    does = {1: TaskBehavior.SERVE, 2: TaskBehavior.FAIL, 3: TaskBehavior.SERVE}
    planning = started(policy, lambda task: does[task.slot])
    state = ProgressTracker(redeploy(planning))
    state.reset(planning.service(), planning.tasks())
    assert not state.progress().failure, "the old failure is not this deploy's result"
    planning.settle()
    assert [len(tasks) for tasks in planning.slots().values()] == [1, 2 * tries, 1]
    state.reset(planning.service(), planning.tasks())
    assert "task 2 will not be restarted" in state.progress().failure
    does[2] = TaskBehavior.SERVE
    redeploy(planning)
    planning.settle()
    assert serving(planning) == {1: 1, 2: 1, 3: 1}


def test_nothing_starts_after_a_success():
    planning = started(ONCE, lambda task: TaskBehavior.COMPLETE)
    redeploy(planning)
    assert planning.plan() == []


def test_resumed_update_continues_only_once_the_failed_slot_works():
    does = {1: TaskBehavior.SERVE, 2: TaskBehavior.FAIL}
    planning = started(TWICE, lambda task: does[task.spec_version])
    spec = planning.service().spec
    planning.update(replace(spec, task=replace(spec.task, force_update=1)))
    for _ in range(3):
        planning.settle()
        assert (planning.service().update_status.state, serving(planning)) == (UpdateState.PAUSED, {2: 1, 3: 1})
        for tasks in planning.slots().values():
            for task in expired_tasks(tasks, planning.service(), 1, lambda name: planning.tables.get(NODES, name)):
                planning.tables.delete(TASKS, task.id)
        assert redeploy(planning).update_status.state is UpdateState.UPDATING
    does[2] = TaskBehavior.SERVE
    planning.settle()
    assert (planning.service().update_status.state, serving(planning)) == (UpdateState.COMPLETED, {1: 2, 2: 2, 3: 2})
