"""The task that loads a dump, on a node that lacks a program."""

from msgspec.structs import replace

from swarmpy.manager.backups.loader import loader_task
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.model.spec.service_spec import ServiceSpec, TaskSpec
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason
from tests.support.store import put, running_store


async def test_a_rejected_task_is_skipped_but_one_that_waits_for_the_program_is_not():
    rejected = Task("rejected", "loader", 1, 1, "node", state=TaskState.REJECTED, status_reason=Reason.PROGRAM_FAULT)
    waiting = replace(rejected, id="waiting", created_at=1.0, state=TaskState.PREPARING)
    async with running_store() as store:
        await put(store, SERVICES, Service(id="loader", spec=ServiceSpec(name="db.restore-1", task=TaskSpec())))
        await put(store, TASKS, rejected)
        assert loader_task(store.view(), "loader") is None
        await put(store, TASKS, waiting)
        assert loader_task(store.view(), "loader").id == "waiting"
