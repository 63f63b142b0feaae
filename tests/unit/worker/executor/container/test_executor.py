"""The container executor on a fake containerd: idempotent calls, no leaks and no duplicate reports."""

from __future__ import annotations

import asyncio
import os
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from swarmpy.daemon.full_disk import DiskReserve
from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import HostPort
from swarmpy.model.spec import service_spec as spec
from swarmpy.model.spec.service_spec import Healthcheck, LogDriver
from swarmpy.worker.containerd.types import ProcessStatus, TaskExit
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.protocol import TaskExitResult
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind
from swarmpy.worker.image.types import PullEvent, PullStage
from swarmpy.worker.logs.format import Stream
from tests.support.clock import settle
from tests.support.container_tasks import task
from tests.support.containers import image
from tests.support.executor_harness import ExecutorHarness
from tests.unit.worker.logs.test_file import texts


async def test_lifecycle_from_prepare_to_remove(harness: ExecutorHarness) -> None:
    async with harness.running():
        one = task("one", ports=(80,))
        ports = await harness.executor.prepare(one, ())
        assert harness.networks.attached == {"one": ports}
        record = harness.containerd.records["one"]
        assert (record.image, record.snapshotter, record.snapshot_key) == ("web:1", "fake", "one")
        started = await harness.executor.start(one, ports)
        assert (started.pid, started.start_time) == (100, 0)
        assert harness.outputs.held == {"one"}
        harness.containerd.exit_process("one", 0)
        await settle()
        assert harness.listener.exits == [("one", TaskExitResult(0, 5.0))]
        await harness.executor.release(one, ports)
        assert harness.networks.attached == {}
        assert harness.outputs.held == set()
        assert harness.containerd.processes == {}
        assert "one" in harness.containerd.records
        assert harness.images.keys == {"one"}  # what it wrote can still be looked at
        await harness.executor.remove("one")
    assert not any(harness.leftovers)


async def test_next_worker_reads_unread_output(harness: ExecutorHarness, tmp_path: Path) -> None:
    one = task("one")
    ports = await harness.executor.prepare(one, ())
    held = os.open(tmp_path / "tasks" / "one" / "stdout", os.O_RDWR)  # as the task host holds it
    harness.logs.close()
    os.write(held, b"bye\n")
    await ExecutorHarness(tmp_path).executor.release(one, ports)
    assert texts(tmp_path / "tasks" / "one" / "logs") == ["bye\n"]
    os.close(held)


async def next_entry(harness: ExecutorHarness, journal: socket.socket) -> bytes:
    """Run the log drivers until the journal has received an entry."""
    journal.setblocking(False)
    async with asyncio.timeout(20), asyncio.TaskGroup() as group:
        sending = group.create_task(harness.logs.run())
        entry = await asyncio.get_running_loop().sock_recv(journal, 4096)
        sending.cancel()
    return entry


async def test_journald_entries_have_the_container_name(harness: ExecutorHarness, tmp_path: Path) -> None:
    one = task("one")
    template = msgspec.structs.replace(one.version.task, log_driver=LogDriver(name="journald"))
    one = msgspec.structs.replace(one, version=msgspec.structs.replace(one.version, task=template))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as journal:
        journal.bind(str(tmp_path / "journal"))
        ports = await harness.executor.prepare(one, ())
        said = os.open(tmp_path / "tasks" / "one" / "stdout", os.O_WRONLY)
        os.write(said, b"hello\n")
        os.close(said)
        await harness.executor.release(one, ports)
        assert f"CONTAINER_NAME={one.name}".encode() in (await next_entry(harness, journal)).splitlines()


async def test_log_driver_unavailable_at_startup_is_connected_later(harness: ExecutorHarness, tmp_path: Path) -> None:
    """The container would stand still in the middle of a line, as soon as its pipes are full."""
    one = task("one")
    template = msgspec.structs.replace(one.version.task, log_driver=LogDriver(name="journald"))
    one = msgspec.structs.replace(one, version=msgspec.structs.replace(one.version, task=template))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as journal:
        journal.bind(str(tmp_path / "journal"))
        ports = await harness.executor.prepare(one, ())
    harness.logs.close()
    (tmp_path / "journal").unlink()
    later = ExecutorHarness(tmp_path)
    later.executor.reattach(one, ports)
    log = later.logs.get("one")
    assert log is not None
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as journal:
        journal.bind(str(tmp_path / "journal"))
        said = os.open(log.fifo(Stream.STDERR), os.O_WRONLY)
        os.write(said, b"hello\n")
        os.close(said)
        assert log.last_error_line() == "hello"
        assert (await next_entry(later, journal)).startswith(b"MESSAGE=hello\n")
    later.logs.close()


async def test_pull_retries_are_reported_until_it_progresses(harness: ExecutorHarness) -> None:
    async with harness.running():
        busy = PullEvent("web:1", PullStage.WAITING, trouble="too many requests")
        harness.images.events = [PullEvent("web:1", PullStage.RESOLVING), busy, PullEvent("web:1", PullStage.FETCHING)]
        await harness.executor.prepare(task("one"), ())
        assert harness.listener.delays == [("one", "too many requests"), ("one", "")]


async def test_prepare_is_idempotent(harness: ExecutorHarness) -> None:
    one = task("one", ports=(80,))
    ports = await harness.executor.prepare(one, ())
    again = await harness.executor.prepare(one, ports)
    assert again == ports
    assert harness.containerd.calls == ["record one", "record one", "set-spec one"]


async def test_standalone_container_image_is_saved_once_and_durably(
    harness: ExecutorHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[str] = []
    monkeypatch.setattr("os.fsync", lambda file: synced.append(Path(f"/proc/self/fd/{file}").readlink().name))
    one = msgspec.structs.replace(task("one"), local=True, run=1)
    made = await harness.executor.create(one)
    assert {"image.json.new", "image.id.json.new"} < set(synced)
    kept = tmp_path / "tasks" / "one" / "container" / "image.json"
    before = (kept.stat().st_ino, kept.stat().st_mtime_ns)  # to read it is no change
    harness.images.images["web:1"] = image("web:1", Cmd=["other"])
    await harness.executor.prepare(one, ())
    assert (kept.stat().st_ino, kept.stat().st_mtime_ns) == before
    assert ContainerFiles(tmp_path / "tasks" / "one").image() == made


async def test_hung_file_server_blocks_only_its_task(harness: ExecutorHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    answers, exists = threading.Event(), Path.exists
    monkeypatch.setattr(Path, "exists", lambda path: answers.wait() if str(path) == "/away" else exists(path))
    monkeypatch.setattr("swarmpy.worker.executor.container.mount_setup.SOURCE_TIMEOUT_S", 0.0)
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    try:
        with pytest.raises(SwarmError, match="did not respond within 0 s: /away"):
            await harness.executor.prepare(task("one", mounts=(spec.Mount(source="/away", target="/data"),)), ())
        await asyncio.to_thread(answers.is_set)
    finally:
        answers.set()


async def test_failed_prepare_releases_its_ports(harness: ExecutorHarness) -> None:
    harness.networks.errors = [SwarmError(Code.UNAVAILABLE, "not now")]
    with pytest.raises(SwarmError):
        await harness.executor.prepare(task("one", ports=(80,)), ())
    assert not any(harness.ports.is_allocated(number) for number in range(20000, 32000))


async def test_image_without_a_command_is_rejected_before_any_setup(harness: ExecutorHarness) -> None:
    harness.images.images["empty:1"] = image("empty:1", Cmd=[])
    with pytest.raises(SwarmError, match="no command specified by the image or the service"):
        await harness.executor.prepare(task("one", image="empty:1"), ())
    assert not any(harness.leftovers)


@pytest.mark.parametrize(
    ("status", "calls"),
    [
        (ProcessStatus.CREATED, ["create one", "get one", "start one"]),
        (ProcessStatus.RUNNING, ["create one", "get one"]),
    ],
)
async def test_start_resumes_an_interrupted_start(
    harness: ExecutorHarness, status: ProcessStatus, calls: list[str]
) -> None:
    one = task("one")
    ports = await harness.executor.prepare(one, ())
    pid = await harness.containerd.tasks.create("one", rootfs=())
    harness.containerd.processes["one"] = replace(harness.containerd.processes["one"], status=status)
    harness.containerd.calls.clear()
    assert (await harness.executor.start(one, ports)).pid == pid
    assert harness.containerd.calls == calls


async def test_start_is_retried_while_the_task_status_is_unknown(harness: ExecutorHarness) -> None:
    one = task("one")
    ports = await harness.executor.prepare(one, ())
    await harness.containerd.tasks.create("one", rootfs=())
    busy = replace(harness.containerd.processes["one"], status=ProcessStatus.UNKNOWN, pid=0)
    harness.containerd.processes["one"] = busy
    with pytest.raises(SwarmError, match="status is not known yet") as refused:
        await harness.executor.start(one, ports)
    assert refused.value.retryable


async def test_exit_before_a_resumed_start_is_reported(harness: ExecutorHarness) -> None:
    async with harness.running():
        one = task("one")
        ports = await harness.executor.prepare(one, ())
        await harness.containerd.tasks.create("one", rootfs=())
        harness.containerd.exit_process("one", 0)
        await settle()
        assert harness.listener.exits == []
        await harness.executor.start(one, ports)
        assert harness.listener.exits == [("one", TaskExitResult(0, 5.0))]


async def test_exit_of_an_earlier_start_is_ignored(harness: ExecutorHarness) -> None:
    async with harness.running():
        one = task("one")
        ports = await harness.executor.prepare(one, ())
        harness.containerd.publish(TaskExit("one", "", 7, 137, 5.0))
        await harness.executor.start(one, ports)
        harness.containerd.publish(TaskExit("one", "", 7, 137, 5.0))
        harness.containerd.publish(TaskExit("one", "probe-1", 100, 1, 5.0))
        await settle()
        assert harness.listener.exits == []


async def test_exit_waits_for_final_output_and_detects_signals(harness: ExecutorHarness) -> None:
    async with harness.running():
        one = task("one")
        await harness.executor.start(one, await harness.executor.prepare(one, ()))
        harness.containerd.exit_process("one", 139)
        await settle()
        assert harness.listener.exits == []
        await harness.clock.advance(0.02)
        [(_, ended)] = harness.listener.exits
        assert (ended.exit_code, ended.by_signal) == (139, True)


async def test_inventory_is_resent_after_reconnect(harness: ExecutorHarness) -> None:
    async with harness.running():
        one, two = task("one"), task("two")
        for each in (one, two):
            await harness.executor.start(each, await harness.executor.prepare(each, ()))
        harness.containerd.away = True
        harness.containerd.drop_connections()
        await settle()
        harness.containerd.processes["two"] = replace(harness.containerd.processes["two"], status=ProcessStatus.CREATED)
        harness.containerd.away = False
        for _ in range(5):
            await harness.clock.advance(1.0)
            await settle()
        assert [list(found) for found in harness.listener.inventories] == [[], ["one"]]


async def test_inventory_includes_containers_started_meanwhile(harness: ExecutorHarness) -> None:
    one = task("one")
    ports = await harness.executor.prepare(one, ())
    harness.containerd.delays = {"start": asyncio.Event(), "list": asyncio.Event()}
    starting = asyncio.ensure_future(harness.executor.start(one, ports))
    await settle()
    async with harness.running():
        harness.containerd.delays["start"].set()
        await starting
        harness.containerd.delays["list"].set()
        await settle()
        assert [list(found) for found in harness.listener.inventories] == [["one"]]


async def test_paused_container_is_resumed_after_sigkill(harness: ExecutorHarness) -> None:
    one = task("one")
    await harness.executor.start(one, await harness.executor.prepare(one, ()))
    harness.containerd.processes["one"] = replace(harness.containerd.processes["one"], status=ProcessStatus.PAUSED)
    harness.containerd.exit_process = lambda *_, **__: None  # type: ignore[method-assign]  # a frozen process takes no signal
    await harness.executor.signal("one", 9)
    assert harness.containerd.calls[-3:] == ["kill-9 one", "get one", "resume one"]


async def test_container_vanishing_after_sigkill_is_not_an_error(harness: ExecutorHarness) -> None:
    one = task("one")
    await harness.executor.start(one, await harness.executor.prepare(one, ()))

    def end(container_id: str, *_: object, **__: object) -> None:
        del harness.containerd.processes[container_id]

    harness.containerd.exit_process = end  # type: ignore[method-assign]  # it is taken back at once
    assert await harness.executor.signal("one", 9)


async def test_a_container_that_still_runs_is_killed_before_it_is_removed(harness: ExecutorHarness) -> None:
    one = task("one")
    await harness.executor.start(one, await harness.executor.prepare(one, ()))
    await harness.executor.remove("one")
    assert "kill-9 one" in harness.containerd.calls
    assert not any(harness.leftovers)


async def test_sweep_keeps_known_tasks_and_removes_the_rest(harness: ExecutorHarness) -> None:
    for task_id in ("held", "gone"):
        each = task(task_id)
        await harness.executor.start(each, await harness.executor.prepare(each, ()))
    harness.images.keys.add("bare")
    await harness.executor.sweep(lambda task_id: task_id == "held")
    assert set(harness.containerd.records) == set(harness.containerd.processes) == {"held"}
    assert harness.images.keys == {"held"}
    assert set(harness.networks.attached) == {"held"}


async def test_sweep_continues_after_a_failed_removal(harness: ExecutorHarness) -> None:
    for task_id in ("one", "two"):
        await harness.executor.prepare(task(task_id), ())
    harness.containerd.errors["unrecord"] = [SwarmError(Code.UNAVAILABLE, "its disk is busy")]
    await harness.executor.sweep(lambda _: False)
    assert set(harness.containerd.records) == harness.images.keys == {"one"}
    await harness.executor.sweep(lambda _: False)
    assert not any(harness.leftovers)


async def test_task_assigned_during_a_sweep_stays_intact(harness: ExecutorHarness) -> None:
    one = task("one")
    await harness.executor.prepare(one, ())
    held: set[str] = set()
    at_work = asyncio.Event()
    harness.containerd.noted = lambda call: at_work.set() if call == "delete one" else None
    async with asyncio.TaskGroup() as group:
        group.create_task(harness.executor.sweep(lambda task_id: task_id in held))
        await at_work.wait()
        held.add("one")
        group.create_task(harness.executor.prepare(one, ()))
    assert set(harness.containerd.records) == harness.images.keys == set(harness.networks.attached) == {"one"}
    assert harness.directories.list_names() == ["one"]


async def test_sweep_continues_without_containerd(harness: ExecutorHarness) -> None:
    harness.networks.attached["gone"] = ()
    harness.containerd.away = True
    await harness.executor.sweep(lambda _: False)
    assert harness.networks.attached == {}


async def test_signal_and_health_check_come_from_the_image(harness: ExecutorHarness) -> None:
    health = {"Test": ["CMD", "ask"], "Interval": 2_000_000_000}
    harness.images.images["well:1"] = image("well:1", StopSignal="SIGQUIT", Healthcheck=health)
    one = task("one", image="well:1", ports=(80,))
    ports = await harness.executor.prepare(one, ())
    check = harness.executor.health_plan(one, ports).health
    assert check is not None
    assert (check.argv, check.interval_s, check.timeout_s) == (("ask",), 2.0, 30.0)
    assert harness.executor.stop_signal(one) == 3
    own = task("one", image="well:1", stop_signal="SIGINT", healthcheck=Healthcheck(test=("NONE",)))
    assert harness.executor.stop_signal(own) == 2
    assert harness.executor.health_plan(own, ports).health is None


async def test_port_probe_targets_the_container_port(harness: ExecutorHarness) -> None:
    one = task("one", ports=(80,))
    ports = await harness.executor.prepare(one, ())
    readiness = harness.executor.health_plan(one, ports).readiness
    assert readiness is not None
    assert readiness.ports == (HostPort(target=80, port=80),)


async def test_check_that_cannot_start_counts_as_failed_unless_the_disk_is_full(
    harness: ExecutorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, check = task("one"), HealthCheckConfig(HealthCheckKind.COMMAND, argv=("true",))
    await harness.executor.start(one, await harness.executor.prepare(one, ()))
    harness.containerd.errors["exec"] = [SwarmError(Code.INTERNAL, "runc did not terminate successfully")] * 2
    assert not (await harness.executor.probe(one, (), check)).passed
    monkeypatch.setattr(DiskReserve, "is_disk_full", lambda _: True)
    with pytest.raises(SwarmError, match="the disk is full") as raised:
        await harness.executor.probe(one, (), check)
    assert raised.value.code is Code.UNAVAILABLE


async def test_target_ports_are_host_ports_on_the_host_network(harness: ExecutorHarness) -> None:
    assert await harness.executor.prepare(task("one", ports=(80,), network="host"), ()) == (
        HostPort(target=80, port=80),
    )


async def test_restarted_worker_reattaches_to_ports_and_log(harness: ExecutorHarness, tmp_path: Path) -> None:
    one = task("one", ports=(80,))
    ports = await harness.executor.prepare(one, ())
    harness.logs.close()
    harness.ports.close()
    later = ExecutorHarness(tmp_path)
    later.executor.reattach(one, ports)
    assert later.ports.is_allocated(ports[0].port)
    assert later.logs.get("one") is not None
    assert later.executor.health_plan(one, ports).readiness is not None
    later.logs.close()
    later.ports.close()


async def test_no_step_of_a_task_writes_on_the_event_loop(harness: ExecutorHarness, monkeypatch) -> None:
    written = []

    def recorded(write):
        def record(path, *args, **options):
            is_read = write is real_open and not args[0] & os.O_CREAT
            if threading.current_thread() is threading.main_thread() and not is_read:
                written.append((write.__name__, path))
            return write(path, *args, **options)

        return record

    real_open, one = os.open, task("one", ports=(80,))
    async with harness.running():
        with monkeypatch.context() as patch:
            for name in ("open", "mkdir", "mkfifo", "chmod", "chown", "utime", "replace", "rename", "unlink", "rmdir"):
                patch.setattr(os, name, recorded(getattr(os, name)))
            ports = await harness.executor.prepare(one, ())
            await harness.executor.start(one, ports)
            harness.containerd.exit_process("one", 0)
            await harness.executor.release(one, ports)
            await harness.executor.remove("one")
    assert written == []
