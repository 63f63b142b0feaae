"""The guard's loop, on a fake node that has 1,000 units of a resource and a reserve of 100."""

import asyncio
import errno
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

from swarmpy.model.spec.container import HostConfig
from swarmpy.model.spec.service_spec import ContainerSpec, Resources, TaskSpec
from swarmpy.reasons import Reason
from swarmpy.worker.reserve.guard import RELEASE_TIMEOUT_S, RETRY_DELAY_S, ReserveGuard, keep_reserve
from swarmpy.worker.reserve.history import SAMPLE_INTERVAL_S
from swarmpy.worker.reserve.policy import ResourceReading
from tests.support.clock import FakeClock


class FakeNode:
    """The guard's meter, task runner and cgroups. A killed task keeps what it uses until the test ends it."""

    cgroup = Path("/nonexistent")
    tolerance = 16

    def __init__(self, reason=Reason.OUT_OF_MEMORY):
        self.reason, self.clock, self.recovered = reason, FakeClock(), asyncio.Event()
        self.used, self.tasks, self.killed, self.limits, self.evictions = {}, {}, [], [], {}
        self.used_by_others, self.read_error, self.has_tasks = 0, None, asyncio.Event()

    def start(self, name, used, reserved=0, **container):
        task = TaskSpec(container=ContainerSpec(**container), reservations=Resources(memory_bytes=reserved))
        version = SimpleNamespace(task=task, labels={})
        self.tasks[name] = SimpleNamespace(id=name, run=0, version=version, host_config=HostConfig())
        self.used[name] = used
        self.has_tasks.set()

    def end(self, name):
        del self.tasks[name], self.used[name]

    async def use(self, for_s=1, **used):
        self.used |= used
        await self.clock.advance(for_s)

    @asynccontextmanager
    async def guarded(self):
        self.recovered.set()
        async with asyncio.TaskGroup() as group:
            guard = group.create_task(ReserveGuard(self, 100, self, self, self.clock).run())
            await self.clock.advance(1)
            yield
            guard.cancel()

    def read(self):
        if self.read_error:
            raise self.read_error
        used = sum(self.used.values())
        return ResourceReading(1000, 1000 - used - self.used_by_others, used)

    def used_by(self, cgroup):
        return self.used.get(cgroup.name, 0)

    def reserved_by(self, reservations):
        return reservations.memory_bytes

    def set_limit(self, limit):
        self.limits.append(limit)

    def explain(self, used):
        return f"evicted at {used}"

    def started_tasks(self):
        return list(self.tasks.values())

    def run_number(self, task_id):
        return self.tasks[task_id].run

    def record_eviction(self, task_id, eviction):
        self.evictions[task_id] = eviction.error

    def kill(self, task_id):
        self.killed.append(task_id)


def node_with(**tasks):
    node = FakeNode()
    for name, used in tasks.items():
        node.start(name, used)
    return node


async def test_a_slow_leak_is_evicted_instead_of_a_larger_steady_task():
    node = node_with(db=600, leak=20)
    async with node.guarded():
        for used in range(280, 320):
            await node.use(leak=used)
    assert node.evictions == {"leak": "evicted at 317"}


async def test_a_task_that_has_warmed_up_is_evicted_neither_for_a_job_nor_for_a_leak():
    node = node_with(db=40, leak=20)
    async with node.guarded():
        await node.use(for_s=30)
        await node.use(db=700, for_s=180)
        node.start("job", 30)
        node.used_by_others = 175
        await node.use()
        assert node.killed == []
        node.end("job")
        await node.use()
        await node.use(leak=70)
    assert node.killed == ["leak"]


async def test_a_task_that_was_running_before_the_worker_has_not_grown_even_if_its_first_reading_fails():
    node = node_with(db=0)
    async with node.guarded():
        await node.use(db=800, for_s=SAMPLE_INTERVAL_S)
        node.start("leak", 130)
        await node.use()
    assert node.killed == ["leak"]


async def test_no_other_task_is_evicted_while_the_victim_exits():
    node = node_with(site=100, hog=700)
    async with node.guarded():
        await node.use(hog=820)
        await node.use(hog=860, for_s=RELEASE_TIMEOUT_S / 2)
    assert node.killed == ["hog"]


async def test_no_other_task_is_evicted_for_the_files_that_the_victim_leaves_in_a_tmpfs():
    node = node_with(site=100, hog=700)
    async with node.guarded():
        await node.use(hog=850)
        node.end("hog")
        await node.use(files=850, for_s=2 * RELEASE_TIMEOUT_S)
    assert node.killed == ["hog"]


async def test_a_second_leak_is_evicted_as_soon_as_the_first_has_exited():
    node = node_with(first=400, second=400)
    async with node.guarded():
        await node.use(first=520)
        node.end("first")
        await node.use(second=920)
        await node.use(second=940)
    assert node.killed == ["first", "second"]


async def test_a_victim_that_cannot_exit_does_not_shield_the_next():
    node = node_with(stuck=700, leak=100)
    async with node.guarded():
        await node.use(stuck=820, for_s=RELEASE_TIMEOUT_S + 1)
        await node.use(leak=140)
    assert node.killed == ["stuck", "leak"]


async def test_a_task_within_its_reservation_may_use_half_of_the_reserve():
    node = FakeNode()
    node.start("db", 300, reserved=500)
    async with node.guarded():
        node.used_by_others = 610
        await node.use(db=330)
        assert node.killed == []
        await node.use(db=350)
    assert node.killed == ["db"]


async def test_an_exempt_task_is_not_stalled_at_the_limit():
    node = FakeNode()
    node.start("db", 800, oom_score_adj=-1000)
    async with node.guarded():
        await node.use(db=933)
        assert node.limits[-1] > 933
    assert node.killed == []


async def test_the_oom_score_does_not_apply_to_process_ids():
    node = FakeNode(Reason.OUT_OF_PROCESSES)
    node.start("site", 20)
    node.start("forks", 1, oom_score_adj=-1000)
    async with node.guarded():
        await node.use(forks=900)
    assert node.killed == ["forks"]


async def test_the_limit_is_applied_again_as_the_tasks_approach_it_and_removed_at_the_end():
    node = node_with(leak=100)
    async with node.guarded():
        await node.use(leak=800, for_s=5)
    assert node.limits == [933, 933, None]


async def test_a_node_without_tasks_is_not_polled_and_its_first_task_gets_a_current_limit():
    node = FakeNode()
    async with node.guarded():
        node.used_by_others = 500
        await node.use(for_s=60)
        assert node.limits == [933]
        node.start("leak", 0)
        await node.use(for_s=0)
        assert node.limits == [933, 433]
        await node.use(leak=460)
    assert node.killed == ["leak"]


async def test_there_is_no_limit_while_readings_fail():
    node = node_with(site=100)
    async with node.guarded():
        node.read_error = OSError(errno.EMFILE, "too many open files")
        await node.clock.advance(1)
        node.read_error = None
        await node.clock.advance(RETRY_DELAY_S)
        assert node.limits == [933, None, 933]


async def test_turning_the_reserve_off_removes_the_limits_of_a_killed_worker(tmp_path):
    for name in ("memory.current", "memory.high", "pids.max"):
        (tmp_path / name).write_text("500")
    await keep_reserve(0, FakeNode(), SimpleNamespace(parent=lambda _: tmp_path), FakeClock())
    assert [(tmp_path / name).read_text() for name in ("memory.high", "pids.max")] == ["max", "max"]
