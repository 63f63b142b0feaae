"""Properties of assignment streams: workers converge for any template sizes and concurrent changes."""

from __future__ import annotations

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.manager.dispatcher.assignments import AssignmentTracker, TaskTemplateCache
from swarmpy.manager.store.state import StoreState
from swarmpy.manager.store.tables import SERVICE_VERSIONS, TASKS
from swarmpy.manager.store.view import AppliedStateView
from swarmpy.model.spec.service_spec import ContainerSpec, TaskSpec
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import ServiceVersion, version_id
from swarmpy.model.workload.task import Task
from swarmpy.worker.assignments import Assignment, AssignmentReferences, diff, resolve
from swarmpy.worker.session.messages import batch_from_proto

NODE, MESSAGE_BYTES = "n1", 1000
STATES = (TaskState.PENDING, TaskState.ASSIGNED, TaskState.RUNNING, TaskState.FAILED)


class Worker:
    """Holds what it is told, as the runner does: what has stopped and is not held is not taken up."""

    def __init__(self) -> None:
        self.held: dict[str, Assignment] = {}
        self._known = AssignmentReferences()

    def take(self, message: pb.Assignments) -> None:
        batch = batch_from_proto(message)
        tasks, self._known = resolve(batch, self._known)
        changes = diff(self.held, batch, tasks)
        for put in changes.put:
            if put.id in self.held or not put.row_state.is_stopped:
                self.held[put.id] = put
        for removed in changes.removed:
            del self.held[removed]


class Manager:
    """Tasks and their templates, and a session that is told of changes."""

    def __init__(self) -> None:
        self.state = StoreState()
        self.view = AppliedStateView(self.state)
        self.session = AssignmentTracker(NODE, TaskTemplateCache(), MESSAGE_BYTES)

    def put(self, number: int, version: int, size: int, state: TaskState, *, elsewhere: bool) -> None:
        """Store a task, or move it on; its template has about `size` bytes."""
        key = version_id("s", version)
        if self.view.get(SERVICE_VERSIONS, key) is None:
            template = TaskSpec(container=ContainerSpec(image="a" * size))
            row = ServiceVersion(id=key, service_id="s", number=version, name="web", task=template)
            self.state.rows(SERVICE_VERSIONS).put(row)
        task_id, node = f"t{number}", "n2" if elsewhere else NODE if state >= TaskState.ASSIGNED else ""
        before = self.view.get(TASKS, task_id)
        if before is None:
            after = Task(id=task_id, service_id="s", spec_version=version, slot=number, state=state, node_id=node)
        else:
            after = msgspec.structs.replace(before, desired_state=TaskState.SHUTDOWN)
        self.state.rows(TASKS).put(after)
        self.session.mark_dirty(task_id)

    def remove(self, number: int) -> None:
        if self.state.rows(TASKS).remove(f"t{number}") is not None:
            self.session.mark_dirty(f"t{number}")

    def tell(self, worker: Worker) -> None:
        """Send what one look at the state gives."""
        messages = list(self.session.take_messages(self.view, 1))
        for message in messages:
            templates = [version.ByteSize() for version in message.service_versions if version.HasField("task")]
            assert sum(templates) <= MESSAGE_BYTES + max(templates, default=0)
            worker.take(message)


PUTS = st.tuples(
    st.integers(1, 12), st.integers(1, 5), st.sampled_from([0, 400, 900, 5000]), st.sampled_from(STATES), st.booleans()
)


@given(st.lists(PUTS, max_size=20), st.lists(st.one_of(PUTS, st.integers(1, 12)), max_size=12), st.booleans())
def test_worker_converges_to_its_tasks_and_their_templates(
    before: list[tuple[int, int, int, TaskState, bool]],
    meanwhile: list[tuple[int, int, int, TaskState, bool] | int],
    comes_back: bool,
) -> None:
    manager, worker = Manager(), Worker()
    for number, version, size, state, elsewhere in before:
        manager.put(number, version, size, state, elsewhere=elsewhere)
    if comes_back:
        manager.tell(worker)
        manager.session = AssignmentTracker(NODE, TaskTemplateCache(), MESSAGE_BYTES)
    for change in meanwhile:
        manager.tell(worker)
        if isinstance(change, int):
            manager.remove(change)
        else:
            number, version, size, state, elsewhere = change
            manager.put(number, version, size, state, elsewhere=elsewhere)
    while manager.session.is_due:
        manager.tell(worker)
    tasks = {task.id: task for task in manager.view.find(TASKS, "node_id", NODE)}
    assert {task.id for task in tasks.values() if not task.state.is_stopped} <= worker.held.keys() <= tasks.keys()
    for held in worker.held.values():
        assert held.version == manager.view.get(SERVICE_VERSIONS, tasks[held.id].service_version_id)
        assert held.desired_state == tasks[held.id].desired_state
