"""The faults that a node reports for its installed programs."""

import asyncio
import contextlib
import os
import socket
import subprocess
import sys

import pytest

from swarmpy.model.cluster.host_programs import ProgramFault
from swarmpy.reasons import Reason
from swarmpy.worker.containerd.instance import ContainerdInstance
from swarmpy.worker.host_faults import installed, packages
from swarmpy.worker.host_faults.monitor import CHECK_INTERVAL_S
from swarmpy.worker.host_faults.running import ListenerCache, is_downgrade
from swarmpy.worker.host_faults.table import Program, node_programs
from tests.support.clock import FakeClock
from tests.support.program_monitor import program_monitor
from tests.support.sshd import write_script

OPTIONAL = Program("mover", "movers", ("transfers",))
REQUIRED = Program("starter", "starters", ("init",), is_required=True)


async def test_an_optional_program_is_missed_only_by_a_node_that_has_had_it(tmp_path):
    assert await program_monitor(tmp_path, FakeClock(), OPTIONAL).find_error(OPTIONAL.uses) is None
    write_script(tmp_path / "bin/mover", "true")
    assert await program_monitor(tmp_path, FakeClock(), OPTIONAL).find_error(OPTIONAL.uses) is None
    (tmp_path / "bin/mover").unlink()
    restarted = program_monitor(tmp_path, FakeClock(), OPTIONAL)
    error = await restarted.find_error(OPTIONAL.uses)
    assert error.message == "on this node, mover is missing: as root, run `apt-get install --reinstall movers`"
    assert (error.reason, error.retryable) == (Reason.PROGRAM_FAULT, False)
    assert restarted.faults == (ProgramFault("mover", "is missing", ("transfers",), "movers"),)
    assert await restarted.find_error(("backups",)) is None


async def test_a_required_program_is_a_fault_until_it_is_installed(tmp_path):
    monitor = program_monitor(tmp_path, FakeClock(), REQUIRED)
    assert await monitor.find_error(REQUIRED.uses) is not None
    write_script(tmp_path / "bin/starter", "true")
    assert await monitor.find_error(REQUIRED.uses) is None


async def test_an_unchanged_program_is_run_again_only_after_a_failure(tmp_path):
    runs, library = tmp_path / "runs", tmp_path / "library"
    write_script(tmp_path / "bin/starter", f"echo >>{runs}; [ -e {library} ] || {{ echo no library >&2; exit 127; }}")
    library.touch()
    clock = FakeClock()
    monitor = program_monitor(tmp_path, clock, REQUIRED)
    await monitor.find_error(REQUIRED.uses)
    library.unlink()
    assert await monitor.find_error(REQUIRED.uses) is None
    for _ in range(3):
        error = await monitor.diagnose(REQUIRED.uses)
    assert f"starter does not run (no library): as root, delete {tmp_path}/bin/starter, and run" in error.message
    assert runs.read_text() == "\n\n"
    library.touch()
    await clock.advance(CHECK_INTERVAL_S)
    assert await monitor.diagnose(REQUIRED.uses) is None


async def test_a_test_that_is_killed_does_not_make_a_program_broken(tmp_path):
    write_script(tmp_path / "bin/starter", "kill -KILL $$")
    assert await program_monitor(tmp_path, FakeClock(), REQUIRED).find_error(REQUIRED.uses) is None


async def test_a_script_that_hangs_is_ended_together_with_its_children(tmp_path, monkeypatch):
    monkeypatch.setattr(installed, "TEST_TIMEOUT_S", 0.2)
    write_script(tmp_path / "bin/starter", "sleep 100; true")
    async with asyncio.timeout(30):
        error = await program_monitor(tmp_path, FakeClock(), REQUIRED).find_error(REQUIRED.uses)
    assert "starter does not finish" in error.message


async def test_a_program_that_hangs_delays_neither_the_first_report_nor_other_programs(tmp_path):
    write_script(tmp_path / "bin/mover", "exec sleep 100")
    clock = FakeClock()
    monitor = program_monitor(tmp_path, clock, OPTIONAL, REQUIRED)
    async with asyncio.timeout(installed.TEST_TIMEOUT_S - 1), asyncio.TaskGroup() as group:
        watch = group.create_task(monitor.run())
        await clock.run_until_complete(monitor.is_checked.wait())
        assert "starter is missing" in (await monitor.find_error(REQUIRED.uses)).message
        write_script(tmp_path / "bin/starter", "true")
        assert await monitor.diagnose(REQUIRED.uses) is None
        watch.cancel()


@contextlib.contextmanager
def listener(path, search_path=""):
    """Run a stand-in for containerd with this PATH."""
    code = f"import socket; s = socket.socket(1); s.bind('{path}'); s.listen(); print(flush=True); input()"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", code], env={"PATH": str(search_path)}, **pipes) as process:
        process.stdout.readline()
        yield process
        process.communicate(b"\n")


async def test_the_runtime_of_another_containerd_is_the_one_on_its_own_path(tmp_path):
    write_script(tmp_path / "bin/runc", "exit 1")
    write_script(tmp_path / "other/runc", "true")
    programs = [program for program in node_programs({"": "runc"}, has_own_containerd=False) if program.name == "runc"]
    other = ContainerdInstance(tmp_path / "sock", False, "", "", None)
    with listener(other.socket, tmp_path / "other"):
        monitor = program_monitor(tmp_path, FakeClock(), *programs, containerd=other)
        assert await monitor.diagnose(("runtime:",)) is None
        write_script(tmp_path / "other/runc", "echo no library >&2; exit 127")
        assert "runc does not run (no library)" in (await monitor.find_error(("runtime:",))).message


def test_a_listener_is_found_again_after_its_exit_or_the_removal_of_its_socket(tmp_path):
    cache = ListenerCache(path := tmp_path / "sock")
    assert cache.pid() is None
    with listener(path) as first:
        assert cache.pid() == first.pid
        path.unlink()
        assert cache.pid() is None
        with listener(path) as second:
            assert cache.pid() == second.pid
        assert cache.pid() is None


def test_a_known_listener_gets_no_more_connections(tmp_path):
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as server:
        server.bind(str(tmp_path / "sock"))
        server.listen()
        cache = ListenerCache(tmp_path / "sock")
        assert cache.pid() == cache.pid() == os.getpid()
        server.accept()[0].close()
        with pytest.raises(BlockingIOError):
            server.accept()


async def test_an_interrupted_comparison_of_versions_is_not_taken_for_an_upgrade(tmp_path):
    write_script(tmp_path / "containerd", "kill -KILL $$")
    with listener(tmp_path / "sock"), pytest.raises(OSError, match="was killed"):
        await is_downgrade(tmp_path / "sock", str(tmp_path / "containerd"))


@pytest.mark.parametrize(
    ("script", "problem"), [(None, "HAProxy is not installed"), ("exit 1", "haproxy does not run")]
)
async def test_a_node_without_a_usable_haproxy_serves_no_routes(tmp_path, script, problem):
    if script:
        write_script(tmp_path / "bin/haproxy", script)
    monitor = program_monitor(tmp_path, FakeClock())
    await monitor.find_error(("routes",))
    assert problem in monitor.routes_problem
    assert bool(monitor.haproxy_problem) == bool(script)
    write_script(tmp_path / "bin/haproxy", "true")
    await monitor.find_error(("routes",))
    assert monitor.routes_problem == ""


def test_the_package_managers_lock_is_seen(tmp_path):
    lock = tmp_path / "lock"
    assert not packages.is_busy([str(lock)])
    holder = f"import fcntl; file = open('{lock}', 'w'); fcntl.lockf(file, fcntl.LOCK_EX); print(flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", holder], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        assert packages.is_busy([str(lock)])
        process.communicate(b"\n")
    assert not packages.is_busy([str(lock)])


@pytest.fixture
def apt(tmp_path, monkeypatch):
    """Stand-ins for dpkg and apt, on a host where Docker has brought containerd.io. Returns the log of marks."""
    found = ("containerd.io: /usr/bin/containerd", "diversion by x from: /usr/bin/wg", "tini:amd64: /usr/bin/tini")
    write_script(tmp_path / "dpkg-query", f"printf '%s\\n' {' '.join(map(repr, found))}; exit 1")
    show = f'echo "$*" >>{tmp_path}/marks; [ "$1" != showauto ] || echo containerd.io'
    write_script(tmp_path / "apt-mark", show)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    return tmp_path / "marks"


async def test_automatically_installed_packages_are_marked_as_manual(apt):
    assert await packages.keep_installed() is None
    assert apt.read_text().splitlines() == ["showauto containerd.io tini", "manual containerd.io"]
    assert await packages.find_owner("containerd") == "containerd.io"


async def test_nothing_is_marked_if_no_package_has_the_programs(apt):
    write_script(apt.with_name("dpkg-query"), "exit 1")
    assert await packages.keep_installed() is None
    assert not apt.exists()


async def test_a_failure_to_mark_is_a_fault_with_the_command(apt):
    write_script(apt.with_name("apt-mark"), "echo E: malformed list >&2; exit 100")
    fault = await packages.keep_installed()
    assert "(E: malformed list)" in fault.problem
    assert "`apt-mark manual" in fault.action
