"""The logs of removed tasks: what is deleted first, and what a restart finds."""

from __future__ import annotations

from swarmpy.model.access.users import Grant, Role
from swarmpy.model.logs.search import LoggedTask, LogSelector
from swarmpy.model.logs.settings import LogSettings
from swarmpy.worker.logs.archive import RECORD, LogArchive
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.layouts import encode_json
from swarmpy.worker.logs.retention import KeptLog, TaskEnding, is_first_failure, plan_eviction
from tests.support.clock import FakeClock

MB = 1 << 20


def ending(task_id, at, *, service="web", failed=False, version=1):
    return TaskEnding(LoggedTask(task_id, service, service, slot="1"), at, version, failed)


def kept(task_id, at, size_mb, *, service="web", first=False):
    return KeptLog(ending(task_id, at, service=service), is_first_failure=first, size_bytes=size_mb * MB)


def evicted(logs, *, budget_mb=1000, missing_mb=0, now=10):
    settings = LogSettings(retention_s=100, budget_bytes=budget_mb * MB)
    return [(log.task.id, size // MB) for log, size in plan_eviction(logs, settings, missing_mb * MB, now)]


def test_noisiest_service_loses_its_oldest_logs_and_its_first_failure_last():
    logs = [kept("quiet", 1, 5, service="db"), kept("first", 2, 10, first=True), kept("a", 3, 20), kept("b", 4, 20)]
    assert evicted(logs, budget_mb=55) == []
    assert evicted(logs, budget_mb=30) == [("a", 20), ("b", 5)]
    assert evicted(logs, budget_mb=5) == [("a", 20), ("b", 20), ("first", 10)]


def test_logs_expire():
    assert evicted([kept("old", 1, 1, first=True), kept("new", 9, 1)], now=105) == [("old", 1)]


def test_full_disk_takes_all_but_the_minimum():
    logs = [kept("a", 1, 30), kept("b", 2, 16)]
    assert evicted(logs, missing_mb=10) == [("a", 10)]
    assert evicted(logs, missing_mb=1000) == [("a", 30)]


def test_failure_is_first_after_a_success_an_update_or_a_pause():
    crash = ending("a", 10, failed=True)
    assert is_first_failure(crash, [crash, ending("later", 11, failed=True)])
    assert not is_first_failure(ending("b", 20, failed=True), [crash])
    assert is_first_failure(ending("b", 20, failed=True), [crash, ending("ok", 15)])
    assert is_first_failure(ending("b", 20, failed=True, version=2), [crash])
    assert is_first_failure(ending("b", 9000, failed=True), [crash])


def test_roles_apply_by_the_recorded_stack_and_membership():
    task = LoggedTask("t" * 25, "s" * 25, "shop_eu_web", "shop_eu", "1", "n1")

    def selects(grant, node_id="n1", **subject):
        return LogSelector(grants=(grant,), **subject).selects(task, node_id)

    reader = Grant(Role.LOG_READER, ("shop_eu",))
    assert all(selects(reader, ref=ref) for ref in ("shop_eu_web", "shop_eu_web.1", "t" * 12, "shop_eu_web.1.tttttttt"))
    assert selects(reader, stack="shop_eu")
    assert not any(selects(reader, ref=ref) for ref in ("t", "shop_eu_web.2", ""))
    assert not selects(Grant(Role.DEPLOYER, ("shop",)), ref="shop_eu_web")
    assert not selects(Grant(Role.VIEWER, ("*",)), ref="shop_eu_web")
    assert not selects(reader, "rejoined", ref="shop_eu_web")
    assert selects(Grant(Role.ADMIN), "rejoined", ref="shop_eu_web")


async def keep(archive, root, task_id, at, files=("json.log",), size=1):
    source = root / f"source-{task_id}"
    source.mkdir()
    for name in files:
        (source / name).write_bytes(encode_json(at, Stream.STDOUT, [b"x" * 999 + b"\n"] * size))
    await archive.keep(source, ending(task_id, at, failed=True), ())
    return source


async def test_records_and_settings_survive_a_restart(tmp_path):
    clock = FakeClock()
    archive, settings = LogArchive(tmp_path / "logs", clock), LogSettings(retention_s=90 * 86400)
    archive.configure(settings)
    await keep(archive, tmp_path, "a", clock.now())
    source = await keep(archive, tmp_path, "b", clock.now() + 1)
    await archive.keep(source, ending("b", clock.now() + 1), ())  # a worker that was killed repeats the removal
    await keep(archive, tmp_path, "silent", clock.now(), files=())
    await archive.tidy()
    clock.shift_wall_clock(30 * 86400)
    restarted = LogArchive(tmp_path / "logs", clock)
    await restarted.tidy()
    assert {log.task.id: log.is_first_failure for log in await restarted.logs()} == {"a": True, "b": False}
    assert (set(await restarted.logs()), restarted.settings) == (set(await archive.logs()), settings)


async def test_log_with_a_damaged_record_stays_without_an_owner(tmp_path):
    clock = FakeClock()
    await keep(LogArchive(tmp_path / "logs", clock), tmp_path, "a", clock.now())
    (tmp_path / "logs" / "a" / RECORD).write_bytes(b'{"end')
    (log,) = await LogArchive(tmp_path / "logs", clock).logs()
    assert (log.task, log.last_at) == (LoggedTask("a"), clock.now())


async def test_log_over_the_budget_keeps_its_newest_files(tmp_path):
    clock = FakeClock()
    archive = LogArchive(tmp_path / "logs", clock)
    archive.configure(LogSettings(budget_bytes=MB))
    await keep(archive, tmp_path, "a", clock.now(), files=("json.log", "json.log.1", "json.log.10"), size=400)
    await archive.tidy()
    assert sorted(path.name for path in archive.directory("a").iterdir()) == ["json.log", "json.log.1", RECORD]
    assert await archive.purge("a") > 800_000
    assert (list(await archive.logs()), archive.directory("a").exists()) == ([], False)
