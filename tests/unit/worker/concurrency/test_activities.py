"""The worker's real background loops, each with a dependency that fails or hangs, in virtual time."""

from __future__ import annotations

import asyncio
import random
from contextlib import asynccontextmanager, nullcontext, suppress
from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from swarmpy.errors import precondition
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.logs.settings import LogSettings
from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.model.states import NodeRole
from swarmpy.util.aio.stalls import TICK_S, note_progress
from swarmpy.worker.concurrency.activities import ActivityMonitor, attempt
from swarmpy.worker.executor.container import unsaved_files
from swarmpy.worker.holder.copies import ImageCopies
from swarmpy.worker.image.collector import ImageGarbageCollector
from swarmpy.worker.logs import archive, requests
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.sending.line_queue import LogLineQueue, LogQueueLimits, LogQueueTotals
from swarmpy.worker.logs.sending.sender import LogDestination, LogSender, LogSendPolicy
from swarmpy.worker.membership import renewal
from swarmpy.worker.membership.process_checks import MAX_CRASHES, ProcessChecks
from swarmpy.worker.membership.role_reconciler import ManagerRoleReconciler
from swarmpy.worker.network.kernel_sync import KernelNetworkSync
from swarmpy.worker.network.keys import NetworkKeySync
from swarmpy.worker.network.records import TaskNetworkConfigStore
from swarmpy.worker.volume import expiry, inventory
from swarmpy.worker.volume.store import VolumeStore
from tests.support.clock import FakeClock
from tests.support.cluster import run_control_loops
from tests.support.new_cluster import new_cluster_state


class Rig:
    """`call` is a dependency that fails or hangs until `repaired` is set."""

    def __init__(self, directory, monkeypatch, *, hangs):
        self.clock, self.directory, self.patch, self.hangs = FakeClock(), directory, monkeypatch.setattr, hangs
        self.repaired, self.error = asyncio.Event(), partial(precondition, "boom")

    async def call(self, *_arguments, result=None, **_options):
        if self.hangs:
            await self.repaired.wait()
        if not self.repaired.is_set():
            raise self.error()
        return result

    def returning(self, result):
        return partial(self.call, result=result)


async def succeed(*_arguments, result=None):
    return result


def certificate(rig):
    identity = replace(new_cluster_state().identity, issued_at=0, expires_at=1)
    renew = rig.returning(identity)
    return renewal.NodeCertificateRenewer(rig.clock, random.Random(0), lambda: identity, renew, succeed).run()


def manager_role(rig):
    manager = SimpleNamespace(run=rig.call)
    return ManagerRoleReconciler(manager, lambda: NodeRole.MANAGER, rig.clock, asyncio.Lock()).run()


def image_gc(rig):
    catalog = SimpleNamespace(names=partial(succeed, result=[]))
    images = partial(succeed, result=SimpleNamespace(pulled=asyncio.Event(), snapshotter="", catalog=catalog))
    policy = SimpleNamespace(high_percent=85)
    return ImageGarbageCollector(policy, images, None, None, rig.returning(10), None, rig.clock).run()


def image_copies(rig):
    rig.patch(ImageCopies, "report", rig.call)
    return ImageCopies(SimpleNamespace(), None, None, None, rig.clock).run()


def volume_expiry(rig):
    rig.patch(expiry, "_deadlines", lambda _: {"db.removed": rig.clock.now()} if not rig.repaired.is_set() else {})
    catalog = SimpleNamespace(local=SimpleNamespace(watched=nullcontext), remove=rig.call)
    return expiry.delete_expired_volumes(catalog, rig.clock)


def volume_reports(rig):
    rig.patch(inventory, "examine_directories", rig.returning({}))
    return inventory.report_local_volumes(VolumeStore(rig.directory, rig.clock), rig.clock, lambda _: None, set)


def kept_logs(rig):
    rig.error = partial(OSError, "boom")
    rig.patch(archive.LogArchive, "_load", succeed)
    rig.patch(archive.LogArchive, "_evict", rig.call)
    return archive.LogArchive(rig.directory, rig.clock).run()


def request_logs(rig):
    rig.error = partial(OSError, "boom")
    rig.patch(requests, "run_tree_operation", rig.call)
    return requests.RequestLogStore(rig.directory, LogSettings, rig.clock).run()


def log_forwarding(rig):
    rig.error = partial(ConnectionRefusedError, "boom")

    @asynccontextmanager
    async def connect():
        if not rig.hangs:
            await rig.call()
        yield SimpleNamespace(send=rig.call)

    destination = LogDestination("web to x", lambda line: [line.data], connect, receiver="tcp://x:514")
    queue = LogLineQueue(LogQueueLimits(), LogQueueTotals())
    sender = LogSender(destination, LogSendPolicy(), queue, rig.clock, random.Random(0), lambda: None)
    sender.append(Stream.STDOUT, [b"line\n"])
    return sender.run()


def unsaved_search(rig):
    rig.patch(unsaved_files, "run_tree_operation", partial(succeed, result=(SimpleNamespace(paths=()), 0.0)))
    task = SimpleNamespace(id="t1", name="web.1", keeps_files=True)
    tasks = SimpleNamespace(tasks_with_files=lambda: [task], report_data=succeed)
    return unsaved_files.RunningTaskSearch(rig.call, rig.clock).run(tasks)


def network_keys(rig):
    keys = NetworkKeySync(SimpleNamespace(open=succeed, submit=rig.call), rig.clock)
    keys.set_ring(())
    return keys.run()


def network_tables(rig):
    sync = KernelNetworkSync("10.0.0.1", TaskNetworkConfigStore(rig.directory), rig.clock, lambda: None)
    sync.apply_update(EndpointsUpdate(revision=1, complete=True))
    sync.resync()
    return sync.run(SimpleNamespace(apply_changes=rig.returning(frozenset())))


def process_checks(broken, rig):
    processes = {"manager": {"state": "running"}}

    async def snapshot_problem():
        return "" if rig.repaired.is_set() or broken != "snapshots" else "boom"

    async def counters():
        return None if broken == "data plane" and not rig.repaired.is_set() else object()

    status = rig.returning(processes) if broken == "supervisor" else partial(succeed, result=processes)
    ping = rig.call if broken == "task host" else succeed
    return ProcessChecks(status, snapshot_problem, counters, ping, rig.clock).run()


FAIL_AND_HANG = {
    "certificate": (Activity.CERTIFICATE, certificate),
    "manager role": (Activity.MANAGER, manager_role),
    "image gc": (Activity.IMAGE_GC, image_gc),
    "image copies": (Activity.IMAGE_COPIES, image_copies),
    "volume reports": (Activity.VOLUME_REPORTS, volume_reports),
    "kept logs": (Activity.LOG_CLEANUP, kept_logs),
    "request logs": (Activity.LOG_CLEANUP, request_logs),
    "log forwarding": (Activity.LOG_FORWARDING, log_forwarding),
    "unsaved files": (Activity.UNSAVED_FILES, unsaved_search),
    "network keys": (Activity.NETWORK, network_keys),
    "network tables": (Activity.NETWORK, network_tables),
    "supervisor": (Activity.SUPERVISOR, partial(process_checks, "supervisor")),
    "task host": (Activity.TASK_HOST, partial(process_checks, "task host")),
}
FAIL = {
    "volume expiry": (Activity.VOLUME_EXPIRY, volume_expiry),
    "data plane": (Activity.DATA_PLANE, partial(process_checks, "data plane")),
    "snapshots": (Activity.SNAPSHOTS, partial(process_checks, "snapshots")),
}


@asynccontextmanager
async def monitored(clock, work, is_explained=lambda: False):
    monitor = ActivityMonitor()
    loops = (SimpleNamespace(run=work), SimpleNamespace(run=partial(monitor.run, clock, is_explained)))
    with monitor.receiving(), capture_logs():
        async with run_control_loops(*loops):
            yield monitor


@pytest.mark.parametrize(
    ("name", "hangs"), [*((name, False) for name in FAIL | FAIL_AND_HANG), *((name, True) for name in FAIL_AND_HANG)]
)
async def test_a_loop_has_a_fault_from_its_stated_time_until_the_repair(name, hangs, tmp_path, monkeypatch):
    rig, (activity, start) = Rig(tmp_path, monkeypatch, hangs=hangs), (FAIL | FAIL_AND_HANG)[name]
    async with monitored(rig.clock, partial(start, rig)) as monitor:
        await rig.clock.advance(activity.after_s - TICK_S)
        assert monitor.faults() == ()
        await rig.clock.advance(70)
        (fault,) = monitor.faults()
        cause = "no progress for" if hangs else "does not respond" if name == "data plane" else "boom"
        assert (fault.activity, cause in fault.problem) == (activity.key, True)
        rig.repaired.set()
        await rig.clock.advance(activity.after_s / 2 + TICK_S if name == "volume expiry" else 70)  # its volume is gone
        assert monitor.faults() == ()


async def test_a_process_that_keeps_crashing_is_a_fault_at_once():
    clock, worker = FakeClock(), {"crashes": MAX_CRASHES, "last_exit": "killed by SIGKILL"}
    status, counters = partial(succeed, result={"worker": worker}), partial(succeed, result=1)
    async with monitored(clock, ProcessChecks(status, succeed, counters, succeed, clock).run) as monitor:
        assert [fault.problem for fault in monitor.faults()] == [
            "process worker: it has crashed 5 times in a row; last time: killed by SIGKILL"
        ]
        worker["crashes"] = 0
        await clock.advance(30)
        assert monitor.faults() == ()


@pytest.mark.parametrize("case", ["slow", "flaky", "fails once", "explained"])
async def test_no_fault_for_work_that_advances_or_has_another_issue(case):
    clock = FakeClock()

    async def work():
        for number in range(1 if case == "fails once" else 1000):
            with suppress(OSError), attempt(Activity.NETWORK):
                while case == "slow":
                    await clock.sleep(Activity.NETWORK.after_s - 30)
                    note_progress()
                if case != "flaky" or number % 4:
                    raise OSError("boom")
            await clock.sleep(60)

    async with monitored(clock, work, lambda: case == "explained") as monitor:
        for _ in range(120):
            await clock.advance(TICK_S)
            assert monitor.faults() == ()


async def test_a_suspended_machine_adds_one_tick():
    class SuspendedClock(FakeClock):
        async def sleep(self, delay_s):
            await super().sleep(delay_s + 86400)

    async def work():
        with attempt(Activity.NETWORK):
            await asyncio.Event().wait()

    clock = SuspendedClock()
    async with monitored(clock, work) as monitor:
        await clock.advance(5 * 86400)
        assert monitor.faults() == ()
