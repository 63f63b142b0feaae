"""Worker lifecycle: restarts, draining, health checks and manager failover."""

from __future__ import annotations

import os
import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import pytest

from scripts.cluster import until
from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.model.spec.service_spec import Healthcheck
from swarmpy.model.states import TaskState
from swarmpy.worker.dataplane.protocol import Applied
from swarmpy.worker.task.journal import FileJournal
from tests.e2e.test_worker_tasks import LISTEN, alive
from tests.support.dispatcher import FakeDispatcher
from tests.support.programs import ChildProcess
from tests.support.task_host_process import TaskHostProcess
from tests.support.worker_harness import WorkerHarness, open_harness, python, shell
from tests.support.worker_parts import FakeDataPlane, WorkerParts

pytestmark = pytest.mark.e2e


@pytest.fixture
async def bench() -> AsyncIterator[WorkerHarness]:
    async with open_harness() as bench:
        yield bench


def worker_process(host: TaskHostProcess, manager: FakeDispatcher) -> ChildProcess:
    """Return a worker in a process of its own, killed with -9 at the end."""
    return ChildProcess("worker_child", str(host.directory), manager.address)


async def test_tasks_of_a_killed_worker_keep_running_and_are_reattached() -> None:
    async with TaskHostProcess() as host, FakeDispatcher() as manager:
        version = python(LISTEN, ports=(8000,))
        with worker_process(host, manager):
            manager.assign(version, "goes-on")
            manager.assign(shell("sleep 1000"), "ends")
            before = await manager.ready("goes-on")
            ending = await manager.ready("ends")
        os.killpg(ending.pid, signal.SIGKILL)
        manager.statuses.clear()
        with worker_process(host, manager):
            after = await manager.ready("goes-on")
            assert after == before
            ended = await manager.status("ends", TaskState.COMPLETE)
            assert (ended.state, ended.exit_code) == (TaskState.FAILED, -signal.SIGKILL)
            manager.set_desired_state("goes-on", TaskState.SHUTDOWN)
            stopped = await manager.status("goes-on", TaskState.COMPLETE)
            assert stopped.state is TaskState.SHUTDOWN


async def test_logs_of_a_task_survive_its_worker() -> None:
    async with TaskHostProcess() as host, FakeDispatcher() as manager:
        log = host.directory / "tasks" / "task1" / "logs" / "json.log"
        version = shell("echo one; while test ! -e go; do sleep 0.01; done; echo two; sleep 1000")
        with worker_process(host, manager):
            manager.assign(version)
            # What a worker has taken out of the pipe but not yet written when it is killed is lost.
            await manager.until(lambda: log.exists() and b"one" in log.read_bytes(), "the first line is there")
        (host.directory / "tasks" / "task1" / "work" / "go").touch()
        async with AsyncExitStack() as stack:
            worker = await WorkerParts(host.directory, [manager.address]).start(stack)
            bench = WorkerHarness(host, manager, worker)
            await manager.until(lambda: b"two" in log.read_bytes(), "the second line is there")
            await manager.until(lambda: len(manager.hellos) == 2, "the next worker has its session")
            assert await bench.output() == "one\ntwo\n"


async def test_output_of_a_task_that_exits_without_a_worker_is_kept() -> None:
    async with TaskHostProcess() as host, FakeDispatcher() as manager:
        version = shell("while test ! -e go; do sleep 0.01; done; echo out; echo err >&2; exit 3")
        with worker_process(host, manager):
            manager.assign(version)
            pid = (await manager.ready("task1")).pid
        (host.directory / "tasks" / "task1" / "work" / "go").touch()
        await manager.until(lambda: not alive(pid), "it has ended")
        async with AsyncExitStack() as stack:
            worker = await WorkerParts(host.directory, [manager.address]).start(stack)
            status = await manager.status("task1", TaskState.COMPLETE)
            assert (status.exit_code, status.error) == (3, "exited with code 3: err")
            assert await WorkerHarness(host, manager, worker).output() == "out\n"


async def test_a_process_without_a_record_is_stopped() -> None:
    async with TaskHostProcess() as host, FakeDispatcher() as manager:
        with worker_process(host, manager):
            manager.assign(shell("sleep 1000"))
            status = await manager.ready("task1")
        FileJournal(host.directory / "worker" / "tasks").remove("task1")
        manager.remove("task1")
        with worker_process(host, manager):
            await manager.until(lambda: not (host.directory / "tasks" / "task1").exists(), "the folder is gone")
            assert not alive(status.pid)


async def test_running_task_without_a_local_record_fails_as_lost(bench: WorkerHarness) -> None:
    bench.manager.assign(shell("sleep 1000"), state=TaskState.RUNNING)
    status = await bench.manager.status("task1", TaskState.COMPLETE)
    assert status.state is TaskState.FAILED
    assert status.error.startswith("lost: this node has no record of the task")


async def test_after_a_reboot_all_tasks_have_failed() -> None:
    async with TaskHostProcess() as host, FakeDispatcher() as manager:
        async with AsyncExitStack() as stack:
            await WorkerParts(host.directory, [manager.address], boot_id="old").start(stack)
            manager.assign(shell("sleep 1000"))
            await manager.ready("task1")
        await host.shut_down()
        await host.start()
        async with AsyncExitStack() as stack:
            await WorkerParts(host.directory, [manager.address], boot_id="new").start(stack)
            status = await manager.status("task1", TaskState.COMPLETE)
            assert (status.state, status.error) == (TaskState.FAILED, "node rebooted")


async def test_exit_status_lost_with_the_task_host_is_reported(bench: WorkerHarness) -> None:
    bench.manager.assign(shell("sleep 1000"), "goes-on")
    bench.manager.assign(shell("sleep 1000"), "ends")
    goes_on = await bench.manager.ready("goes-on")
    ends = await bench.manager.ready("ends")
    await bench.host.kill()
    os.killpg(ends.pid, signal.SIGKILL)
    await bench.host.start()
    status = await bench.manager.status("ends", TaskState.COMPLETE)
    assert status.state is TaskState.FAILED
    # Whoever reaps orphans here may be slow enough for the new task host to read the status still.
    lost, known = "exit status lost: the task host was killed", "killed by signal 9 (SIGKILL)"
    assert status.error == (lost if status.exit_code is None else known)
    assert bench.manager.statuses["goes-on"].state is TaskState.RUNNING
    bench.manager.set_desired_state("goes-on", TaskState.SHUTDOWN)
    status = await bench.manager.status("goes-on", TaskState.COMPLETE)
    assert status.state is TaskState.SHUTDOWN
    assert not alive(goes_on.pid)


async def test_the_stop_signal_waits_for_the_drain(bench: WorkerHarness) -> None:
    bench.manager.assign(python(LISTEN, ports=(8000,), drain_timeout_s=1000.0))
    status = await bench.manager.ready("task1")
    bench.manager.set_desired_state("task1", TaskState.SHUTDOWN, withdrawn_at=7)
    bench.manager.drain(6)
    bench.manager.drain(7, ["task1"])
    await bench.output()  # an answer to what was sent after the drain states
    assert alive(status.pid)
    bench.manager.drain(7)
    status = await bench.manager.status("task1", TaskState.COMPLETE)
    assert status.state is TaskState.SHUTDOWN


async def test_drain_times_out_without_a_manager(bench: WorkerHarness) -> None:
    bench.manager.assign(python(LISTEN, ports=(8000,), drain_timeout_s=0.2))
    status = await bench.manager.ready("task1")
    bench.manager.set_desired_state("task1", TaskState.SHUTDOWN, withdrawn_at=7)
    bench.manager.error = SwarmError(Code.NOT_LEADER, "not the leader")
    bench.manager.end_session()
    await bench.manager.until(lambda: not alive(status.pid), "the task has ended")
    bench.manager.error = None
    ended = await bench.manager.status("task1", TaskState.COMPLETE)
    assert ended.state is TaskState.SHUTDOWN


async def test_running_waits_for_the_health_check_and_its_failure_ends_the_task(bench: WorkerHarness) -> None:
    check = Healthcheck(test=("CMD-SHELL", "cat $FILE"), interval_s=0.05, retries=2)
    bench.manager.assign(shell("echo $PWD; sleep 1000", healthcheck=check, env=("FILE=well",)))
    status = await bench.manager.status("task1", TaskState.STARTING)
    assert (status.state, status.ready) == (TaskState.STARTING, False)
    # The check runs in the task's directory, with its environment; two failures end it before it ever ran.
    status = await bench.manager.status("task1", TaskState.COMPLETE)
    assert status.state is TaskState.FAILED
    assert status.error.startswith("unhealthy: cat: ")
    assert TaskState.RUNNING not in {s.state for s in bench.manager.history["task1"]}


async def test_a_task_that_becomes_unhealthy_is_stopped_and_failed(bench: WorkerHarness) -> None:
    check = Healthcheck(test=("CMD", "test", "!", "-e", "ill"), interval_s=0.05, retries=2)
    bench.manager.assign(shell("sleep 1000", healthcheck=check))
    running = await bench.manager.ready("task1")
    (bench.directory / "tasks" / "task1" / "work" / "ill").touch()
    status = await bench.manager.status("task1", TaskState.COMPLETE)
    assert (status.state, status.error) == (TaskState.FAILED, "unhealthy: the check exited with code 1")
    assert not alive(running.pid)


async def test_readiness_routes_and_unroutes_but_never_kills(bench: WorkerHarness) -> None:
    script = """
import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(503 if os.path.exists("busy") and self.path == "/ready" else 200)
        self.end_headers()
    def log_message(self, *_): pass
http.server.HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"""
    check = Healthcheck(test=("HTTP", ":8000/ready"), interval_s=0.05, retries=1)
    bench.manager.assign(python(script, ports=(8000,), readiness=check))
    first = await bench.manager.ready("task1")
    busy = bench.directory / "tasks" / "task1" / "work" / "busy"
    busy.touch()
    status = await bench.manager.until(
        lambda: s if not (s := bench.manager.statuses["task1"]).ready else None, "the task is unrouted"
    )
    assert (status.state, status.not_ready_reason) == (TaskState.RUNNING, "GET /ready: status 503")
    busy.unlink()
    again = await bench.manager.ready("task1")
    assert again.pid == first.pid
    assert again.ready_since > first.ready_since


async def test_unacknowledged_statuses_are_resent_to_the_next_manager() -> None:
    async with TaskHostProcess() as host, FakeDispatcher() as old, FakeDispatcher() as new, AsyncExitStack() as stack:
        old.managers = [old.address, new.address]
        await WorkerParts(host.directory, [old.address]).start(stack)
        version = shell("sleep 1000")
        for task_id in ("task1", "task2"):
            new.assign(version, task_id)
        old.assign(version, "task1")
        await old.ready("task1")
        old.acknowledges = False
        old.assign(version, "task2")
        await old.until(lambda: "task2" in old.statuses, "task2 is reported")
        old.error = SwarmError(Code.NOT_LEADER, "not the leader")
        old.end_session()
        await new.ready("task2")
        assert {r.task_id for r in new.hellos[0].reports} == {"task1", "task2"}
        await new.until(lambda: new.batches, "what was not acknowledged comes again")
        assert [r.task_id for r in new.batches[0].reports] == ["task2"]
        for task_id in ("task1", "task2"):
            new.set_desired_state(task_id, TaskState.SHUTDOWN)
            await new.status(task_id, TaskState.COMPLETE)


async def test_node_is_described_again_only_when_its_description_is_outdated() -> None:
    async with TaskHostProcess() as host, FakeDispatcher() as old, FakeDispatcher() as new, AsyncExitStack() as stack:
        old.managers = new.managers = [old.address, new.address]
        worker = WorkerParts(host.directory, old.managers)
        await worker.start(stack)
        await until(lambda: worker.session.connected_to == old.address, what="the first session is open")
        old.end_session()
        await until(lambda: worker.session.connected_to == new.address, what="the next session is open")
        assert worker.descriptions == 1
        worker.session.resend_description("the machine has changed")
        await until(lambda: worker.session.sessions == 3, what="the third session is open")
        assert worker.descriptions == 2


async def test_full_assignment_set_stops_unlisted_tasks(bench: WorkerHarness) -> None:
    bench.manager.assign(shell("sleep 1000"), "kept")
    bench.manager.assign(shell("sleep 1000"), "dropped")
    await bench.manager.ready("kept")
    await bench.manager.ready("dropped")
    bench.manager.end_session()
    bench.manager.remove("dropped")
    await bench.manager.until(lambda: "dropped" not in bench.worker.runner.statuses, "the task is gone")
    assert bench.worker.runner.statuses["kept"].state is TaskState.RUNNING


async def test_endpoints_are_forwarded_and_their_revision_acknowledged(bench: WorkerHarness) -> None:
    bench.manager.endpoints(EndpointsUpdate(revision=1, complete=True))
    await bench.manager.until(lambda: (1, ()) in bench.manager.applied, "the update is applied")


async def test_missed_endpoints_are_refetched_with_a_new_session() -> None:
    planes: list[FakeDataPlane] = []

    def connect() -> FakeDataPlane:
        planes.append(FakeDataPlane())
        return planes[-1]

    async with TaskHostProcess() as host, FakeDispatcher() as manager, AsyncExitStack() as stack:
        await WorkerParts(host.directory, [manager.address], connect_data_plane=connect).start(stack)
        await manager.until(lambda: planes and manager.hellos, "all is connected")
        manager.endpoints(EndpointsUpdate(revision=1, complete=True))
        await manager.until(lambda: (1, ()) in manager.applied, "the update is applied")
        sessions = len(manager.hellos)
        planes[0].event_queue.put_nowait(None)
        await manager.until(lambda: len(manager.hellos) > sessions, "there is a new session")
        assert manager.hellos[-1].endpoints_applied.revision == 0
        planes[-1].event_queue.put_nowait(Applied(revision=5, busy=("t",)))
        await manager.until(lambda: (5, ("t",)) in manager.applied, "the new plane's watermark arrives")


async def test_heartbeats_use_the_period_set_by_the_manager() -> None:
    async with TaskHostProcess() as host, FakeDispatcher(heartbeat_s=0.02) as manager, AsyncExitStack() as stack:
        await WorkerParts(host.directory, [manager.address]).start(stack)
        await manager.until(lambda: manager.heartbeats >= 3, "heartbeats arrive")


async def test_full_disk_rejects_tasks_without_crashing_the_worker(bench: WorkerHarness) -> None:
    journal = bench.directory / "worker" / "tasks"
    journal.rmdir()
    journal.write_text("")  # no file can be made below a file
    status = await bench.run_to_completion(shell("true"))
    assert status.state is TaskState.REJECTED
    assert status.error.startswith(f"cannot write the task journal {journal}")
    journal.unlink()
    journal.mkdir()
    status = await bench.run_to_completion(shell("true"), "later")
    assert status.state is TaskState.COMPLETE
