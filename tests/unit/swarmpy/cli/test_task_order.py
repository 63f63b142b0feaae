"""The order of a slot's tasks in `service ps` and `stack ps`."""

from msgspec.structs import replace

from swarmpy.model.states import TaskState


def test_the_running_task_comes_before_a_newer_one_that_has_failed(manager, cluster):
    manager("swarmpy service create -d --name web --process sleep 9")
    (running,) = cluster.tasks.values()
    stopped = {"state": TaskState.FAILED, "desired_state": TaskState.SHUTDOWN}
    cluster.put(replace(running, id="newer", created_at=running.created_at + 1, **stopped))
    assert manager("swarmpy service ps -q web").out.split() == [running.id, "newer"]
