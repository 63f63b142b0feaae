"""A real manager, in the test's process, whose auxiliary loops all fail."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import os

import msgspec
import pytest
from structlog.testing import capture_logs

from scripts.cluster import command_line, until
from scripts.cluster.network import LoopbackBlock
from swarmpy.client import Client
from swarmpy.manager import gc_tuning
from swarmpy.manager.alerts.failed_loops import AuxiliaryLoop, EssentialLoop
from swarmpy.manager.api import token_uses
from swarmpy.manager.leadership import control_loops, full_log
from swarmpy.manager.manager import serve
from swarmpy.manager.settings import ManagerSettings
from swarmpy.manager.stats import cluster_stats
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.watch import Watch
from swarmpy.model.cluster.seed import SEED_FILE
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec
from swarmpy.security import identity as identities
from swarmpy.util.addresses import Address
from swarmpy.util.aio import stalls
from swarmpy.util.clock import SystemClock
from tests.support.new_cluster import new_cluster_state

pytestmark = pytest.mark.e2e

READING_LOOPS = set(AuxiliaryLoop) - {AuxiliaryLoop.MOVE_NOTICES}  # that one is idle unless the manager has moved
IS_AUXILIARY = contextvars.ContextVar("is_auxiliary", default=False)


class Bug:
    """While it is on, each read of the store by an auxiliary loop raises."""

    def __init__(self, monkeypatch):
        self.is_on, self.open_watches = True, set()
        run, view, enter, leave = control_loops.AuxiliaryLoops.run, Store.view, Watch.__enter__, Watch.__exit__

        async def run_marked(loops):
            IS_AUXILIARY.set(True)
            await run(loops)

        def failing_view(store):
            if self.is_on and IS_AUXILIARY.get():
                raise KeyError("hunter2")
            return view(store)

        monkeypatch.setattr(control_loops.AuxiliaryLoops, "run", run_marked)
        monkeypatch.setattr(Store, "view", failing_view)
        monkeypatch.setattr(Watch, "__enter__", lambda watch: self.open_watches.add(watch) or enter(watch))
        monkeypatch.setattr(Watch, "__exit__", lambda one, *how: self.open_watches.remove(one) or leave(one, *how))


@contextlib.asynccontextmanager
async def manager(state_dir):
    founding = new_cluster_state()
    with contextlib.closing(LoopbackBlock()) as block:
        address, metrics = Address(block.address(1), 2377), Address(block.address(1), 9323)
        settings = ManagerSettings(state_dir, founding.identity, address, address, metrics, open_files=1024)
        settings.directory.mkdir()
        settings.control_socket.parent.mkdir()
        (settings.directory / SEED_FILE).write_bytes(msgspec.msgpack.encode(founding.seed))
        identities.save(state_dir, founding.identity)
        async with asyncio.TaskGroup() as group:
            serving = group.create_task(serve(settings, SystemClock(), os.urandom))
            await until(lambda: asyncio.to_thread(settings.control_socket.exists), what="the manager serves")
            async with Client.connect(state_dir=state_dir) as client:
                yield client
            serving.cancel()


@pytest.fixture
def unrendered_logs():
    """Rendering every loop's traceback can take longer than RECOVERY_S, so that a loop would seem to have recovered."""
    with capture_logs():
        yield


@pytest.mark.usefixtures("unrendered_logs")
async def test_scheduling_continues_while_every_auxiliary_loop_fails(tmp_path, monkeypatch):
    monkeypatch.setattr(gc_tuning, "freeze_objects", lambda: None)
    monkeypatch.setattr(cluster_stats, "MIN_PERIOD_S", 0.1)
    monkeypatch.setattr(full_log, "POLL_INTERVAL_S", 0.1)
    monkeypatch.setattr(token_uses, "FLUSH_INTERVAL_S", 0.1)
    monkeypatch.setattr(control_loops, "FIRST_RESTART_DELAY_S", 0.05)
    monkeypatch.setattr(control_loops, "MAX_RESTART_DELAY_S", 0.1)
    monkeypatch.setattr(control_loops, "RECOVERY_S", 1.0)
    record_uses = token_uses.TokenUseRecorder.run

    async def use_token_and_record(recorder):
        recorder.note("token")  # the loop reads the store only for a token that has been used
        await record_uses(recorder)

    monkeypatch.setattr(token_uses.TokenUseRecorder, "run", use_token_and_record)
    bug = Bug(monkeypatch)
    async with manager(tmp_path) as client:

        async def failing():
            return {one.key: one for one in await client.cluster.issues() if one.condition == "control_loop_failed"}

        async def all_fail():
            return (await failing()).keys() == {f"control_loop_failed/{loop.key_id}" for loop in READING_LOOPS}

        async def was_scheduled():
            return [task for task in await client.tasks.list() if task.pending_reason]

        async def none_fails():
            return not await failing()

        await client.services.create(ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="web"))))
        term = (await client.cluster.consensus()).term
        await until(was_scheduled, what="the scheduler has looked for a node")
        await until(all_fail, what="every auxiliary loop is reported")
        assert "hunter2" not in repr(await failing())
        shown = await command_line.run(("--state-dir", str(tmp_path), "swarm", "status"), os.environ)
        assert "Failing loops:   adoptions, alert delivery, alerts, autoscaler, " in shown.out

        bug.is_on = False
        await until(none_fails, what="the loops have recovered")
        status = await client.cluster.consensus()
        assert (status.term, status.failing_loops) == (term, "")
    assert not bug.open_watches


POLLING_LOOPS = {
    *("alert_delivery", "alerts", "autoscaler", "event_history", "full_log", "manager_links", "move_notices"),
    *("registry_logins", "stats", "token_reaper", "token_uses", "user_port"),
}


@pytest.mark.usefixtures("unrendered_logs")
async def test_every_loop_that_follows_the_store_is_reported_when_it_hangs(tmp_path, monkeypatch):
    monkeypatch.setattr(gc_tuning, "freeze_objects", lambda: None)
    for module in (stalls, control_loops):
        monkeypatch.setattr(module, "TICK_S", 0.02)
    monkeypatch.setattr(control_loops, "HANG_S", 0.2)
    monkeypatch.setattr(control_loops, "MAX_RESTART_DELAY_S", 0.1)
    monkeypatch.setattr(control_loops, "RECOVERY_S", 1.0)
    bug, works, wait, reported = Bug(monkeypatch), asyncio.Event(), Watch.wait, set()
    bug.is_on = False
    works.set()

    async def hanging_wait(watch):
        await works.wait()
        await wait(watch)

    monkeypatch.setattr(Watch, "wait", hanging_wait)
    async with manager(tmp_path) as client:

        async def hung():
            return {issue.key for issue in await client.cluster.issues() if "a hang" in issue.cause}

        async def all_are_reported():
            reported.update(await hung())
            loops = (*AuxiliaryLoop, *EssentialLoop)
            return reported >= {
                f"control_loop_failed/{loop.key_id}" for loop in loops if loop.name.lower() not in POLLING_LOOPS
            }

        async def none_hangs():
            return not await hung()

        await client.services.create(ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="web"))))
        await until(client.tasks.list, what="the loops are running")
        works.clear()
        for watch in bug.open_watches:
            watch.wake()
        await until(all_are_reported, what="every loop is reported")
        works.set()
        await until(none_hangs, what="the issues have ended")
