"""Tests of which exits are marked as handled although no task is started for them."""

import pytest

from swarmpy.manager.orchestrator.actions import StopTask
from swarmpy.manager.orchestrator.lanes import SlotLanes, mark_former_exits
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import Task


def task(name, state, desired=TaskState.RUNNING):
    return Task(id=name, service_id="web", spec_version=1, slot=1, state=state, desired_state=desired)


CRASHED = task("crashed", TaskState.FAILED)
SERVING = task("serving", TaskState.RUNNING)
STARTING = task("starting", TaskState.STARTING)
HELD = task("held", TaskState.READY, TaskState.READY)
STOPPED = task("stopped", TaskState.SHUTDOWN, TaskState.SHUTDOWN)


@pytest.mark.parametrize("lane", ["main", "canaries"])
@pytest.mark.parametrize(
    ("tasks", "is_marked"),
    [
        pytest.param([STOPPED, CRASHED, STARTING], True, id="its successor is alone"),
        pytest.param([CRASHED, SERVING, STOPPED], True, id="its successor has kept the slot after a rollback"),
        pytest.param([CRASHED, SERVING, STARTING], False, id="a handover is in progress"),
        pytest.param([CRASHED, HELD], False, id="its successor may not start yet"),
        pytest.param([SERVING, CRASHED], False, id="it is the successor, and the restart policy decides"),
        pytest.param([CRASHED, STOPPED], False, id="it had kept the slot, and the restart policy decides"),
    ],
)
def test_an_exit_is_marked_once_a_later_task_has_the_lane_to_itself(lane, tasks, is_marked):
    lanes = SlotLanes(tasks, ())._replace(**{lane: tasks})
    assert mark_former_exits(lanes) == ([StopTask(CRASHED.id, "")] if is_marked else [])


def test_a_task_of_another_lane_is_no_successor():
    assert mark_former_exits(SlotLanes([CRASHED, SERVING], main=[CRASHED], canaries=[SERVING])) == []


def test_the_exit_of_a_retired_task_is_marked_at_once():
    retired = [STOPPED, SERVING, CRASHED]
    assert mark_former_exits(SlotLanes(retired, (), retired=retired)) == [StopTask(CRASHED.id, "")]
