"""A worker with a real task host runs what a dispatcher assigns: from argv to exit status."""

from __future__ import annotations

import os
import pwd
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from swarmpy.model.networking.endpoints import PublishMode, ServicePort
from swarmpy.model.spec.service_spec import FileReference, Resources, Ulimit
from swarmpy.model.states import Runtime, TaskState
from tests.support.dispatcher import service_version
from tests.support.ports import free_port
from tests.support.task_host_process import node_key
from tests.support.worker_harness import WorkerHarness, open_harness, python, shell
from tests.support.worker_parts import NODE_ID

pytestmark = pytest.mark.e2e


LISTEN = """
import os, signal, socket, sys, time
server = socket.socket()
server.bind((os.environ["HOST"], int(os.environ["PORT"])))
time.sleep(float(os.environ.get("DELAY", "0")))
server.listen()
while True:
    server.accept()[0].close()
"""


@pytest.fixture
async def bench() -> AsyncIterator[WorkerHarness]:
    async with open_harness() as bench:
        yield bench


async def test_task_runs_until_it_is_shut_down(bench: WorkerHarness) -> None:
    bench.manager.assign(service_version(command=("sleep",), args=("1000",)))
    status = await bench.manager.ready("task1")
    assert (status.state, status.message) == (TaskState.RUNNING, "running")
    assert command_line(status.pid).endswith(b"sleep\x001000\x00")
    bench.manager.set_desired_state("task1", TaskState.SHUTDOWN)
    status = await bench.manager.status("task1", TaskState.COMPLETE)
    assert (status.state, status.exit_code, status.message) == (TaskState.SHUTDOWN, -15, "stopped: scaled down")


async def test_exit_reasons_are_distinguished_and_reported(bench: WorkerHarness) -> None:
    status = await bench.run_to_completion(shell("exit 0"), "good")
    assert (status.state, status.exit_code, status.error) == (TaskState.COMPLETE, 0, "")
    status = await bench.run_to_completion(shell("echo no config found >&2; exit 3"), "bad")
    assert (status.state, status.exit_code) == (TaskState.FAILED, 3)
    assert status.error == "exited with code 3: no config found"
    status = await bench.run_to_completion(shell("kill -SEGV $$"), "killed")
    assert (status.state, status.exit_code) == (TaskState.FAILED, -signal.SIGSEGV)
    assert status.error == "killed by signal 11 (SIGSEGV)"


async def test_environment_has_only_built_in_and_spec_variables(bench: WorkerHarness) -> None:
    version = service_version(
        name="web",
        command=("env",),
        ports=(8000, 53),
        labels={"tier": "front"},
        env=(
            "PLAIN=1",
            "NAME={{.Service.Name}}/{{ .Task.Name }}",
            "WHERE={{.Node.Hostname}}-{{.Node.ID}}",
            'TIER={{.Service.Labels.tier}}{{index .Service.Labels "none"}}',
            "HOME=/elsewhere",
        ),
    )
    status = await bench.run_to_completion(version)
    assert status.state is TaskState.COMPLETE
    env = dict(line.split("=", 1) for line in (await bench.output()).splitlines())
    ports = {str(p.target): str(p.port) for p in status.host_ports}
    assert env == {
        "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        "HOME": "/elsewhere",
        "SWARMPY_TASK_ID": "task1",
        "SWARMPY_TASK_NAME": "web.1.task1",
        "SWARMPY_TASK_SLOT": "1",
        "SWARMPY_SERVICE_ID": "service-web",
        "SWARMPY_SERVICE_NAME": "web",
        "SWARMPY_NODE_ID": NODE_ID,
        "SWARMPY_NODE_ADDR": "127.0.0.1",
        "SWARMPY_DNS": "127.0.0.1:5354",
        "HOST": "127.0.0.1",
        "PORT": ports["8000"],
        "PORT_8000": ports["8000"],
        "PORT_53": ports["53"],
        "PLAIN": "1",
        "NAME": "web/web.1.task1",
        "WHERE": f"{os.uname().nodename}-{NODE_ID}",
        "TIER": "front",
    }


async def test_working_directory_is_private_unless_the_spec_sets_it(bench: WorkerHarness) -> None:
    await bench.run_to_completion(shell("pwd; touch file"), "own")
    assert await bench.output("own") == f"{bench.directory}/tasks/own/work\n"
    await bench.run_to_completion(shell("pwd", workdir="/usr"), "given")
    assert await bench.output("given") == "/usr\n"


async def test_unsatisfiable_task_is_rejected_with_a_reason(bench: WorkerHarness) -> None:
    cases = {
        "command not found: 'foo' (looked in PATH=/usr/local/sbin:": service_version(command=("foo",)),
        "the working directory '/no/where' does not exist": shell("pwd", workdir="/no/where"),
        "there is no user 'nosuchuser'": shell("id", user="nosuchuser"),
        "unknown signal 'SIGNO'": shell("id", stop_signal="SIGNO"),
        "the service has no command": service_version(),
        "unknown placeholder {{.Nope}}": shell("id", env=("A={{.Nope}}",)),
        "--hostname for a plain process is not supported yet": shell("id", hostname="h"),
        "a container task on this node is not supported yet": shell("id", runtime=Runtime.CONTAINER),
        "is not a size of at least 32k": shell("id", log_options={"max-size": "1"}),
        "unknown ulimit 'nofiles'": shell("id", ulimits=(Ulimit(name="nofiles", soft=1, hard=1),)),
    }
    for number, (reason, version) in enumerate(cases.items()):
        status = await bench.run_to_completion(version, f"task{number}")
        assert status.state is TaskState.REJECTED, reason
        assert reason in status.error


@pytest.mark.needs("root")
async def test_task_runs_as_the_requested_user(bench: WorkerHarness) -> None:
    nobody = pwd.getpwnam("nobody")
    script = "id -u; id -g; id -G; touch here; echo again > /dev/stdout"
    status = await bench.run_to_completion(shell(script, user="nobody:2000", groups=("3000",)))
    assert status.state is TaskState.COMPLETE, status
    assert await bench.output() == f"{nobody.pw_uid}\n2000\n2000 3000\nagain\n"


async def test_limits_of_the_process_are_set(bench: WorkerHarness) -> None:
    limits = (Ulimit(name="nofile", soft=77, hard=99), Ulimit(name="core", soft=0, hard=0))
    script = "ulimit -Sn; ulimit -Hn; ulimit -c; cat /proc/self/oom_score_adj"
    await bench.run_to_completion(shell(script, ulimits=limits, oom_score_adj=500))
    assert await bench.output() == "77\n99\n0\n500\n"


async def test_stop_signal_and_sigkill_reach_the_whole_process_group(bench: WorkerHarness) -> None:
    script = 'trap "echo parent" USR1; (trap "echo child; sleep 1000" USR1; sleep 1000 & wait; wait) & wait; wait'
    version = shell(script, stop_signal="USR1", stop_grace_period_s=0.3)
    bench.manager.assign(version)
    status = await bench.manager.ready("task1")
    await bench.manager.until(lambda: len(members(status.pid)) >= 3, "the child is up")
    bench.manager.set_desired_state("task1", TaskState.SHUTDOWN)
    status = await bench.manager.status("task1", TaskState.COMPLETE)
    assert status.state is TaskState.SHUTDOWN
    assert "child" in await bench.output()
    await bench.manager.until(lambda: not members(status.pid), "nothing of the group is left")


def members(group: int) -> list[int]:
    """Return the processes of a process group."""
    found = []
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = path.read_text().rpartition(")")[2].split()
        except (FileNotFoundError, ProcessLookupError):
            continue
        if int(fields[2]) == group and fields[0] != "Z":
            found.append(int(path.parent.name))
    return found


async def test_readiness_waits_for_the_port_and_reports_why(bench: WorkerHarness) -> None:
    bench.manager.assign(python(LISTEN, ports=(8000,), env=("DELAY=0.5",)))
    waiting = await bench.manager.until(
        lambda: s if (s := bench.manager.statuses.get("task1")) and "nothing" in s.not_ready_reason else None
    )
    (port,) = waiting.host_ports
    assert (waiting.state, waiting.ready) == (TaskState.RUNNING, False)
    assert waiting.not_ready_reason == f"nothing listens on port 8000 (PORT={port.port}) yet"
    ready = await bench.manager.ready("task1")
    assert (ready.not_ready_reason, ready.ready_since > 0) == ("", True)


OWN_PORT = """
import os, socket
server = socket.socket()
server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
server.bind(("0.0.0.0", int(os.environ["OWN"])))
server.listen()
while True:
    server.accept()[0].close()
"""


async def test_program_with_a_fixed_port_is_reached_there(bench: WorkerHarness) -> None:
    port = free_port()
    own = python(OWN_PORT, ports=(port,), env=(f"OWN={port}",))
    bench.manager.assign(own)
    status = await bench.manager.ready("task1")
    assert [(p.target, p.port) for p in status.host_ports] == [(port, port)]
    second = await bench.run_to_completion(own, "second")
    assert second.error.endswith(f"Address already in use; make it listen on $PORT ({second.host_ports[0].port})")


async def test_host_mode_port_keeps_its_number(bench: WorkerHarness) -> None:
    (free,) = bench.worker.ports.allocate([ServicePort(target=1)])
    bench.worker.ports.release([free])
    version = service_version(command=("sleep", "1000"))
    port = ServicePort(target=8000, published=free.port, mode=PublishMode.HOST)
    version = msgspec.structs.replace(version, ports=(port,))
    bench.manager.assign(version, "first")
    status = await bench.manager.status("first", TaskState.RUNNING)
    assert [p.port for p in status.host_ports] == [free.port]
    bench.manager.assign(version, "second")
    waits, statuses = "another task here still has it", bench.manager.statuses
    await bench.manager.until(
        lambda: "second" in statuses and waits in statuses["second"].not_ready_reason, "the second waits"
    )
    bench.manager.set_desired_state("first", TaskState.SHUTDOWN)
    status = await bench.manager.status("second", TaskState.RUNNING)
    assert [p.port for p in status.host_ports] == [free.port]


async def test_task_with_desired_state_ready_is_prepared_but_not_started(bench: WorkerHarness) -> None:
    bench.manager.assign(service_version(command=("sleep", "1000")), desired=TaskState.READY)
    status = await bench.manager.status("task1", TaskState.READY)
    assert (status.state, status.pid) == (TaskState.READY, 0)
    bench.manager.set_desired_state("task1", TaskState.RUNNING)
    await bench.manager.ready("task1")


async def test_a_removed_task_leaves_nothing_behind(bench: WorkerHarness) -> None:
    bench.manager.assign(service_version(command=("sleep", "1000"), ports=(8000,)))
    status = await bench.manager.status("task1", TaskState.RUNNING)
    bench.manager.remove("task1")
    await bench.manager.until(lambda: not (bench.directory / "tasks" / "task1").exists(), "the folder is gone")
    assert not members(status.pid)
    await bench.manager.until(lambda: not any((bench.directory / "worker" / "tasks").iterdir()), "the record is gone")
    await bench.manager.until(lambda: not bench.worker.runner.statuses, "the task is forgotten")


@pytest.mark.needs("root")
async def test_out_of_memory_error_includes_the_limit(bench: WorkerHarness) -> None:
    script = "data = []\nwhile True: data.append(bytearray(8 << 20))"
    status = await bench.run_to_completion(python(script, limits=Resources(memory_bytes=64 << 20)))
    assert status.state is TaskState.FAILED
    assert status.error == "out of memory: killed at limit 64 MiB"
    assert status.exit_code == -signal.SIGKILL


@pytest.mark.needs("root")
async def test_limits_are_enforced_and_cgroups_removed_with_the_task(bench: WorkerHarness) -> None:
    script = "for i in 1 2 3 4 5 6 7 8; do sleep 1000 & done; wait"
    version = shell(script, limits=Resources(pids=4, nano_cpus=500_000_000), stop_grace_period_s=0.2)
    status = await bench.run_to_completion(version)
    assert status.state is TaskState.FAILED
    assert "fork" in await bench.output(stream=2)
    bench.manager.remove("task1")
    await bench.manager.until(lambda: not bench.worker.runner.statuses, "the task is forgotten")
    assert not groups(bench, "task1")


@pytest.mark.needs("root")
async def test_escaped_process_is_killed_with_the_task_cgroup(bench: WorkerHarness) -> None:
    script = "setsid sleep 1000 & echo $!; sleep 0.2; exit 0"
    status = await bench.run_to_completion(shell(script, limits=Resources(pids=50)))
    assert status.state is TaskState.COMPLETE
    pid = int(await bench.output())
    bench.manager.remove("task1")
    await bench.manager.until(lambda: not bench.worker.runner.statuses, "the task is forgotten")
    assert not alive(pid)


def command_line(pid: int) -> bytes:
    return Path(f"/proc/{pid}/cmdline").read_bytes()


def groups(bench: WorkerHarness, task_id: str) -> list[Path]:
    """Return the cgroups of this worker's task in every hierarchy; other workers have tasks of the same name."""
    top, key = Path("/sys/fs/cgroup"), node_key(bench.directory)
    return [*top.glob(f"*/swarmpy/{key}/{task_id}"), *top.glob(f"swarmpy/{key}/{task_id}")]


def alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


async def test_secrets_and_configs_are_files_in_a_private_directory(bench: WorkerHarness) -> None:
    bench.manager.payloads.data = {"s1.1": b"hunter2", "c1.1": b"listen 80"}
    seen = {
        "secrets": (FileReference(source="key", payload="s1.1", mode=0o400),),
        "configs": (FileReference(source="site", target="/etc/site.conf", payload="c1.1"),),
    }
    look = 'cat "$SWARMPY_FILES/run/secrets/key" "$SWARMPY_FILES/etc/site.conf"; stat -c %a "$SWARMPY_FILES"'
    for task_id in ("one", "two"):
        await bench.run_to_completion(shell(look, name=task_id, **seen), task_id)
        assert await bench.output(task_id) == "hunter2listen 80700\n"
    assert not (bench.directory / "payloads").exists()
    assert sorted(bench.manager.payloads.requested) == ["c1.1", "c1.1", "s1.1", "s1.1"], "each task was the last one"


@pytest.mark.needs("root")
async def test_secret_files_are_owned_by_the_task_user(bench: WorkerHarness) -> None:
    bench.manager.payloads.data = {"s1.1": b"hunter2"}
    user = pwd.getpwnam("nobody")
    reference = FileReference(source="key", payload="s1.1", uid=str(user.pw_uid), mode=0o400)
    look = 'cat "$SWARMPY_FILES/run/secrets/key"'
    status = await bench.run_to_completion(shell(look, user="nobody", secrets=(reference,)))
    assert (status.state, await bench.output()) == (TaskState.COMPLETE, "hunter2")
    bench.manager.assign(shell(f"{look}; sleep 1000", name="other", user="nobody", secrets=(reference,)), "other")
    await bench.manager.ready("other")
    place = bench.directory / "payloads" / "tasks" / "other"
    status = await bench.run_to_completion(shell(f"cat {place}/run/secrets/key", name="thief", user="daemon"), "thief")
    assert "Permission denied" in status.error
