"""Container operations, including those interrupted by a client disconnect, a full disk or a worker crash."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from scripts.cluster.simulated_worker import MemoryJournal
from swarmpy.api.v1 import containers_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.container import ContainerStatus, HealthState, RestartKind, RestartRule
from swarmpy.model.spec.service_spec import Mount, RestartPolicy
from swarmpy.model.states import MountType, Runtime
from swarmpy.model.workload.local_restart import LocalRestartPolicy
from swarmpy.worker.assignments import AssignmentChanges
from swarmpy.worker.health.checks import TaskHealthChecks
from swarmpy.worker.health.probe import ProbeResult
from swarmpy.worker.standalone import operations
from swarmpy.worker.standalone.service_containers import remove_service_container
from swarmpy.worker.standalone.servicer import ContainersServicer
from swarmpy.worker.task.manager_contact import FIRST_SESSION_WAIT_S
from tests.support.clock import settle
from tests.support.container_api import ContainerApiHarness, container_api
from tests.support.task_executor import ScriptedExecutor
from tests.unit.worker.standalone.test_lifecycle import record
from tests.unit.worker.task.test_runner import FOUND, HEALTH, assignment

ALWAYS = RestartRule(RestartKind.ALWAYS)
FULL = SwarmError(Code.RESOURCE_EXHAUSTED, "the disk is full")


class Deaf(ScriptedExecutor):
    """Runs programs that go on whatever they are told. With `runs` it finds some that a former worker had started."""

    def __init__(self, *runs: str) -> None:
        super().__init__()
        self.exits_on_signal = False
        self.found = dict.fromkeys(runs, FOUND)


@asynccontextmanager
async def service_api(directory: Path) -> AsyncIterator[ContainerApiHarness]:
    """A api on whose node a service's container runs: t1."""
    async with container_api(directory) as node:
        node.api.runner.apply(AssignmentChanges(put=(assignment("t1", runtime=Runtime.CONTAINER),)))
        await settle()
        yield node


def signals(node: ContainerApiHarness) -> list[str]:
    return [call for call in node.executor.calls if call.startswith("signal")]


async def test_process_that_survives_its_signal_keeps_running(tmp_path: Path) -> None:
    journal = MemoryJournal()
    async with container_api(tmp_path, record(ALWAYS), journal=journal, executor=Deaf()) as node:
        await node.api.start("one")
        await node.api.kill("one", "TERM")
    async with container_api(tmp_path, journal=journal, executor=Deaf("c1")) as node:
        await settle()
        assert signals(node) == []
        await node.api.start("one")  # done already
        node.executor.exit("c1", 0)
        await node.clock.advance(60.0)
        assert not node.manager.get("c1").is_live, "who told it to end does not want it again"


async def test_killed_container_is_not_restarted(tmp_path: Path) -> None:
    async with container_api(tmp_path, record(ALWAYS)) as node:
        await node.api.start("one")
        await node.api.kill("one", "")
        await node.clock.advance(60.0)
        assert (node.manager.get("c1").exit_code, node.manager.get("c1").run) == (-9, 1)


async def test_restarting_container_is_listed_by_default(tmp_path: Path) -> None:
    async with container_api(tmp_path, record(ALWAYS)) as node:
        assert await node.api.list() == []
        await node.api.start("one")
        for _ in range(2):  # the first time it runs again at once
            node.executor.exit("c1", 1)
            await settle()
        assert [one.state.status for one in await node.api.list()] == [ContainerStatus.RESTARTING]


async def test_service_container_receives_signals(tmp_path: Path) -> None:
    async with service_api(tmp_path) as node:
        node.executor.exits_on_signal = False
        for name in ("HUP", "TERM"):
            await operations.kill(node.api, "t1", name)
        assert signals(node) == ["signal-1 t1", "signal-15 t1"]


@pytest.mark.parametrize("act", [operations.stop, operations.restart])
async def test_service_container_is_stopped_for_replacement(tmp_path: Path, act: Any) -> None:
    """As programs do that restart what is not healthy, or stop what they are about to back up."""
    async with service_api(tmp_path) as node:
        reports = node.api.runner.reports
        reports.acknowledge_all()
        reports.set_sender(reports.acknowledge_all)  # as a manager would
        assert (await act(node.api, "t1")).state.status is ContainerStatus.EXITED
        assert signals(node) == ["signal-15 t1"]
        await act(node.api, "t1")  # done already
        assert len(signals(node)) == 1


@asynccontextmanager
async def api_without_managers(directory: Path, policy: RestartPolicy) -> AsyncIterator[ContainerApiHarness]:
    async with container_api(directory) as node:
        task = msgspec.structs.replace(assignment("t1", runtime=Runtime.CONTAINER), restart=LocalRestartPolicy(policy))
        node.api.runner.apply(AssignmentChanges(put=(task,)))
        node.api.runner.set_connected(is_connected=False)
        await node.clock.advance(FIRST_SESSION_WAIT_S)
        yield node


@pytest.mark.parametrize("in_backoff", [False, True])
@pytest.mark.parametrize(
    ("act", "status"), [(operations.restart, ContainerStatus.RUNNING), (operations.stop, ContainerStatus.EXITED)]
)
async def test_service_container_without_managers(
    tmp_path: Path, act: Any, status: ContainerStatus, in_backoff: bool
) -> None:
    async with api_without_managers(tmp_path, RestartPolicy(delay_s=30.0)) as node:
        if in_backoff:
            node.executor.exit("t1", 1, node.clock.now())
            await settle()
            assert [container.state.status for container in await node.api.list()] == [ContainerStatus.RESTARTING]
        acting = asyncio.ensure_future(act(node.api, "t1"))
        await node.clock.advance(1.0)
        assert acting.result().state.status is status
        await node.clock.advance(60.0)
        assert node.api.get("t1").state.status is status


async def test_restart_that_needs_a_manager_is_refused_before_the_stop(tmp_path: Path) -> None:
    async with api_without_managers(tmp_path, RestartPolicy()) as node:
        node.executor.shared_storage = "it writes to NFS"
        with pytest.raises(SwarmError, match="without a manager: it writes to NFS"):
            await operations.restart(node.api, "t1")
        assert signals(node) == []


async def test_restart_fails_if_no_manager_acknowledges_the_stop(tmp_path: Path) -> None:
    async with service_api(tmp_path) as node:
        restarting = asyncio.ensure_future(operations.restart(node.api, "t1"))
        await node.clock.advance(15.0)
        with pytest.raises(SwarmError, match="stays down until a manager replaces it"):
            restarting.result()


async def test_start_of_an_ended_task_names_no_command_that_needs_a_manager(tmp_path: Path) -> None:
    async with api_without_managers(tmp_path, RestartPolicy()) as node:
        await operations.stop(node.api, "t1")
        with pytest.raises(SwarmError, match="only a manager can replace") as raised:
            await node.api.start("t1")
        assert "swarmpy service" not in raised.value.message


async def test_service_container_is_killed_after_the_stop_timeout(tmp_path: Path) -> None:
    async with service_api(tmp_path) as node:
        node.executor.exits_on_signal = False
        stopping = asyncio.ensure_future(operations.stop(node.api, "t1", timeout_s=3.0, stop_signal="INT"))
        await node.clock.advance(2.0)
        assert signals(node) == ["signal-2 t1"]
        node.executor.exits_on_signal = True
        await node.clock.advance(2.0)
        await stopping
        assert signals(node) == ["signal-2 t1", "signal-9 t1"]


async def test_running_service_container_is_removed_only_with_force(tmp_path: Path) -> None:
    async with service_api(tmp_path) as node:
        with pytest.raises(SwarmError, match="it is a task of the service"):
            await operations.remove(node.api, "t1", force=False)
        assert (await operations.remove(node.api, "t1", force=True))[0] == "t1"
        assert signals(node) == ["signal-9 t1"]
        assert await node.api.list(every=True) == [], "nothing is left of it to be removed"


async def test_exited_service_container_is_removed_once_acknowledged(tmp_path: Path) -> None:
    """Scripts do that to all that have ended, and go on with the images."""
    async with service_api(tmp_path) as node:
        reports = node.api.runner.reports
        for task_id in ("t1", "t2"):
            ended = assignment(task_id, runtime=Runtime.CONTAINER)
            node.api.runner.apply(AssignmentChanges(put=(ended,)))
            await settle()
            node.executor.exit(task_id, 0)
            await settle()
            if task_id == "t1":
                batch = reports.next_batch()
                assert batch is not None
                reports.acknowledge(batch[0])
            assert await operations.remove(node.api, task_id, force=False) == (task_id, f"web.1.{task_id}")
            assert await node.api.list(every=True) == []
            assert (f"remove {task_id}" in node.executor.calls) is (task_id == "t1")
        node.api.runner.apply(AssignmentChanges(put=(ended,)))  # by a manager that does not know yet
        assert await node.api.list(every=True) == []
        batch = reports.next_batch()
        assert batch is not None
        reports.acknowledge(batch[0])
        await settle()
        assert "remove t2" in node.executor.calls


async def test_remove_does_not_wait_for_a_task_the_swarm_deleted(tmp_path: Path) -> None:
    async with service_api(tmp_path) as node:
        one = node.api.get("t1")
        await operations.remove(node.api, "t1", force=True)
        batch = node.api.runner.reports.next_batch()
        assert batch is not None
        node.api.runner.reports.acknowledge(batch[0])
        await settle()
        await asyncio.wait_for(remove_service_container(node.api, one), 60.0)


async def test_service_container_is_shown_with_expanded_placeholders(tmp_path: Path) -> None:
    """Programs that look after volumes go by the names that they find there."""
    mount = Mount(type=MountType.VOLUME, source="data-{{.Task.Slot}}", target="/{{.Service.Name}}")
    fields: dict[str, Any] = {"runtime": Runtime.CONTAINER, "hostname": "{{.Service.Name}}", "mounts": (mount,)}
    async with service_api(tmp_path) as node:
        for task_id, text in (("t2", "{{.Node.Hostname}}"), ("t3", "{{.Nonsense}}")):
            node.api.runner.apply(AssignmentChanges(put=(assignment(task_id, env=(f"ON={text}",), **fields),)))
        await settle()
        shown, never_ran = (node.api.get(task_id) for task_id in ("t2", "t3"))
    container = shown.config.task.container
    assert (container.hostname, *container.env) == ("web", "ON=host-a")
    assert [(one.source, one.target) for one in shown.mounts] == [("data-1", "/web")]
    assert never_ran.config.task.container.env == ("ON={{.Nonsense}}",)


async def test_a_restart_is_a_stop_and_a_start(tmp_path: Path) -> None:
    async with container_api(tmp_path, record(restarts=4)) as node:
        for _ in range(2):  # of one that runs not, and of one that does
            await node.api.restart("one")
        now = node.manager.get("c1")
        assert (now.run, now.is_running, now.restarts, now.by_hand) == (2, True, 0, False)
        assert signals(node) == ["signal-15 c1"]


async def test_restart_continues_after_client_disconnect(tmp_path: Path) -> None:
    async with container_api(tmp_path, record(), executor=Deaf()) as node:
        await node.api.start("one")
        asked = asyncio.ensure_future(node.api.restart("one"))
        await settle()
        asked.cancel()
        node.executor.exit("c1", 0)
        await settle()
        assert (node.manager.get("c1").run, node.manager.get("c1").is_running) == (2, True)


async def test_restart_continues_after_worker_restart(tmp_path: Path) -> None:
    journal = MemoryJournal()
    async with container_api(tmp_path, record(), journal=journal, executor=Deaf()) as node:
        await node.api.start("one")
        asked = asyncio.ensure_future(node.api.restart("one"))
        await settle()
        asked.cancel()
    async with container_api(tmp_path, journal=journal, executor=Deaf("c1")) as node:
        await settle()
        node.executor.exit("c1", 0)
        await settle()
        assert (node.manager.get("c1").run, node.manager.get("c1").is_running) == (2, True)


async def test_stop_overrides_a_restart_in_progress(tmp_path: Path) -> None:
    async with container_api(tmp_path, record(), executor=Deaf()) as node:
        await node.api.start("one")
        async with asyncio.TaskGroup() as group:
            restarted = group.create_task(refusal_of_restart(node))
            await settle()
            group.create_task(node.api.stop("one"))
            await settle()
            node.executor.exit("c1", 0)
        assert "was stopped before it was started" in restarted.result()
        assert not node.manager.get("c1").is_live


async def refusal_of_restart(node: ContainerApiHarness) -> str:
    with pytest.raises(SwarmError) as refused:
        await node.api.restart("one")
    return refused.value.message


async def test_auto_remove_container_is_removed_once_and_cannot_start(tmp_path: Path) -> None:
    config = msgspec.structs.replace(record().config, auto_remove=True)
    async with container_api(tmp_path, record(config=config), executor=Deaf()) as node:
        await node.api.start("one")
        stopping = asyncio.ensure_future(node.api.stop("one"))
        await settle()
        starting = asyncio.ensure_future(node.api.start("one"))
        await settle()
        node.executor.exit("c1", 0)
        await stopping
        with pytest.raises(SwarmError, match="is being removed"):
            await starting
        await settle()
        assert node.executor.calls.count("remove c1") == 1
        assert node.executor.calls.count("start c1") == 1
        assert not node.manager.records


async def test_wait_for_removal_returns_the_exit_code(tmp_path: Path) -> None:
    config = msgspec.structs.replace(record().config, auto_remove=True)
    async with container_api(tmp_path, record(config=config, exit_code=1)) as node:
        await node.api.start("one")
        request = pb.WaitContainerRequest(ref="one", condition=pb.WAIT_CONDITION_REMOVED)
        waiting = asyncio.ensure_future(ContainersServicer(node.api, 0).Wait(request, None))
        await settle()
        node.executor.exit("c1", 3)
        assert (await waiting).exit_code == 3
        assert not node.manager.records


async def test_restart_does_not_stop_a_container_that_cannot_start(tmp_path: Path) -> None:
    async with container_api(tmp_path, record()) as node:
        await node.api.start("one")
        node.records.full = FULL
        assert await refusal_of_restart(node) == FULL.message
        assert signals(node) == []


async def test_a_full_disk_only_delays_a_restart(tmp_path: Path) -> None:
    async with container_api(tmp_path, record(ALWAYS)) as node:
        await node.api.start("one")
        node.records.full = FULL
        node.executor.exit("c1", 1)
        await node.clock.advance(300.0)
        with pytest.raises(SwarmError, match="disk is full"):
            await node.api.start("one")
        node.records.full = None
        await node.clock.advance(30.0)
        assert node.manager.get("c1").is_running


async def test_containers_start_later_if_the_disk_is_full_at_boot(tmp_path: Path) -> None:
    async with container_api(
        tmp_path, record(ALWAYS, run=1, started_run=1, ended_run=1), node_restarted=True, full=FULL
    ) as node:
        await node.clock.advance(60.0)
        node.records.full = None
        await node.clock.advance(30.0)
        assert node.manager.get("c1").is_running


async def test_paused_container_is_not_health_checked(tmp_path: Path) -> None:
    executor = ScriptedExecutor()
    executor.plan, executor.probes["/health"] = TaskHealthChecks(health=HEALTH), ProbeResult(False, "no answer")
    async with container_api(tmp_path, msgspec.structs.replace(record(), has_check=True), executor=executor) as node:
        await node.api.start("one")
        await node.api.pause("one")
        await node.clock.advance(100.0)
        assert node.api.get("one").state.health is HealthState.STARTING
        await node.api.unpause("one")
        await node.clock.advance(100.0)
        state = node.api.get("one").state
        assert (state.health, state.failed_checks, len(state.checks)) == (HealthState.UNHEALTHY, 11, 5)
        assert (state.checks[-1].exit_code, state.checks[-1].output) == (1, "no answer")
        executor.exit("c1", 0)
        await node.clock.advance(1.0)
        ended = node.api.get("one").state
        assert (ended.status, ended.health, ended.checks) == (ContainerStatus.EXITED, state.health, state.checks)
