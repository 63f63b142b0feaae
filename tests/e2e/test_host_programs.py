"""A server keeps serving while its programs are removed, broken and upgraded, and says which one needs a repair.

`SWARMPY_CONTAINERD_VERSIONS=DIRECTORY:...` names `bin` directories of `scripts/fetch_programs.sh`. The test of upgrades
then also installs their containerd, one after the other.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import time
from pathlib import Path

import pytest
import pytest_asyncio

from swarmpy.daemon.containerd import SHIM
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.states import TaskState, UpdateState
from tests.support.link_hosts import connect
from tests.support.overlay_swarm import IMAGE, SERVE, SLEEP, OverlaySwarm
from tests.support.program_host import program_host

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.needs("containers", "haproxy", "tini", "rsync"),
]

PACKAGES = ("containerd", SHIM, "runc", "haproxy", "tini", "tini-static", "rsync")
CLIENT = 90  # a host on the node's network
REQUEST = b"GET / HTTP/1.1\r\nHost: web.test\r\n\r\n"


class Server(OverlaySwarm):
    """One node with a website, whose health check is a command, and a database with a volume."""

    def __init__(self, host):
        super().__init__(1)
        self.host, self._wrap, self._environ = host, host.wrap, host.environ

    async def deploy(self):
        check = ("--health-cmd", "true", "--health-interval", "500ms", "--health-retries", "2", "--init")
        route = ("--route", "web.test:80", "--tls", "off")
        volume = ("--mount", "source=data,target=/data")
        for name, options, command in (("web", (*check, *route), SERVE), ("db", volume, SLEEP)):
            await self.manager.cli(
                "service", "create", "-d", "--name", name, "--update-monitor", "1s", *options, IMAGE, *command
            )
        await self.task_ids()
        await self.until(lambda: asyncio.to_thread(self.is_served), what="the site responds")

    async def task_ids(self):
        return {name: (await self.running(name, 1))[0].id for name in ("web", "db")}

    def connect(self):
        return connect(self.hosts.locate(CLIENT).netns, self.manager.address, 80, timeout_s=60)

    def is_served(self):
        with contextlib.suppress(ConnectionError), self.connect() as sock:
            sock.sendall(REQUEST)
            return sock.recv(4096).startswith(b"HTTP/1.1 200")
        return False

    @contextlib.asynccontextmanager
    async def undisturbed(self):
        """Send requests during the block. Every one must succeed, and no task may be replaced."""
        before, results, is_done = await self.task_ids(), [], asyncio.Event()

        async def load():
            while not is_done.is_set():
                results.append(await asyncio.to_thread(self.is_served))
                await asyncio.sleep(0.05)

        async with asyncio.TaskGroup() as group:
            group.create_task(load())
            yield
            is_done.set()
        assert results and all(results)
        assert await self.task_ids() == before

    async def issue(self, condition, *words):
        """Wait for an issue whose cause has these words."""

        async def find():
            issues = [issue for issue in await self.client.cluster.issues() if issue.condition == condition]
            return issues if all(any(word in issue.cause for issue in issues) for word in words) else None

        (issue,) = await self.until(find, what=f"the issue {condition} has {words}")
        return issue

    async def no_issues(self):
        async def is_quiet():
            shortages = (Condition.DISK_USAGE, Condition.MEMORY_USAGE)  # of the machine that runs the tests
            return all(issue.condition in shortages for issue in await self.client.cluster.issues())

        await self.until(is_quiet, what="there is no issue")

    async def crash(self, name):
        (task,) = await self.running(name, 1)
        os.kill(task.status.pid, signal.SIGKILL)

        async def has_ended():
            return any(other.id == task.id and other.state is TaskState.FAILED for other in await self.tasks(name))

        await self.until(has_ended, what=f"the task of {name} has ended")

    async def restart_swarmpyd(self):
        with self.manager.supervisor() as supervisor:
            supervisor.shutdown(tasks=False)
        await asyncio.to_thread(self.manager.daemon.wait, 60)
        self.manager.start()
        await self.manager.ready()

    async def has_new_process(self, name, old_pid):
        async def is_new():
            return self.manager.status()["processes"][name]["pid"] not in (None, old_pid)

        await self.until(is_new, what=f"{name} has been restarted")


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def server():
    with program_host(*PACKAGES) as host:
        async with Server(host) as server:
            await server.deploy()
            yield server


async def test_tasks_keep_serving_without_any_program_and_one_issue_names_them_all(server):
    pids = server.manager.pids()
    async with server.undisturbed():
        server.host.remove(*PACKAGES)
        issue = await server.issue(Condition.PROGRAM_UNUSABLE, "containerd is missing", "rsync is missing")
        assert issue.summary == f"node node1 cannot use containerd, {SHIM}, runc, haproxy, tini, rsync"
        assert issue.fix == "as root on node1, run `apt-get install --reinstall containerd runc haproxy tini rsync`"
        await server.restart_swarmpyd()

        async def is_in_info():
            info = await server.manager.cli("info")
            return "WARNING: on this node, runc is missing" in info.out + info.err

        await server.until(is_in_info, what="`swarmpy info` warns of the missing runc")
        assert (await server.issue(Condition.PROGRAM_UNUSABLE, "rsync is missing")).summary == issue.summary
        server.host.install(*PACKAGES)
        await server.no_issues()
    after = server.manager.pids()
    assert (after["containerd"], after["haproxy"]) == (pids["containerd"], pids["haproxy"])


async def test_a_broken_runtime_is_blamed_on_neither_the_image_nor_the_version(server):
    cli, before = server.manager.cli, await server.task_ids()
    await cli("run", "-d", "--name", "local", "--restart", "always", IMAGE, *SLEEP)
    local = await server.client.containers.get("local")
    await cli("service", "create", "-d", "--name", "extra", IMAGE, *SLEEP)
    await server.running("extra", 1)
    server.host.replace("runc", b"#!/bin/sh\necho 'libseccomp.so.2: cannot open shared object file' >&2; exit 127\n")
    os.kill(local.state.pid, signal.SIGKILL)
    await server.crash("db")
    await cli("service", "update", "-d", "--env-add", "A=1", "--update-order", "stop-first", "web")

    issue = await server.issue(Condition.REPLICAS_MISSING, "waits for node node1, where runc does not run (libseccomp")
    assert issue.name == "db"
    assert "apt-get install --reinstall runc" in issue.fix
    assert not issue.remedies
    assert "abandon-data" not in (await cli("service", "ps", "--no-trunc", "db")).out
    assert "runc does not run" in (await cli("run", IMAGE, "true", check=False)).err
    await cli("service", "scale", "-d", "extra=0")
    await server.running("extra", 0)
    assert [task.id for task in await server.live("web")] == [before["web"]]
    assert await asyncio.to_thread(server.is_served)

    server.host.install("runc")
    assert (await server.wait_for_update("web")).service.update_status.state is UpdateState.COMPLETED
    await server.running("db", 1)

    async def is_restarted():
        return (await server.client.containers.get("local")).state.pid not in (0, local.state.pid)

    await server.until(is_restarted, what="the standalone container runs again")
    await cli("rm", "-f", "local")
    await server.remove("extra")
    await server.no_issues()


async def test_a_stopped_containerd_starts_once_it_is_installed_again(server):
    async with server.undisturbed():
        server.host.remove("containerd")
        old_pid = server.manager.kill("containerd")
        await server.restart_swarmpyd()
        await server.issue(Condition.PROGRAM_UNUSABLE, "containerd is missing")
        server.host.install("containerd")
        await server.has_new_process("containerd", old_pid)
        await server.no_issues()


async def test_an_updated_haproxy_is_restarted_only_on_request(server):
    old_pid = server.manager.pid("haproxy")
    async with server.undisturbed():
        server.host.upgrade("haproxy")
        issue = await server.issue(Condition.PROGRAM_NEEDS_ATTENTION, "haproxy was updated")
    assert "`swarmpy system restart-haproxy`" in issue.fix
    assert server.manager.pid("haproxy") == old_pid
    await server.manager.cli("system", "restart-haproxy")
    await server.has_new_process("haproxy", old_pid)
    await server.until(lambda: asyncio.to_thread(server.is_served), what="the site responds")
    await server.no_issues()


async def test_a_new_shim_waits_for_the_package_manager_without_blaming_a_task(server):
    host, old_pid = server.host, server.manager.pid("containerd")
    (host.bin / SHIM).replace(host.bin / "real-shim")
    only_with_new = f'[ "$1" = -v ] || [ /proc/$PPID/exe -ef {host.bin}/containerd ] || exit 1'
    with host.package_manager():
        host.replace(SHIM, f'#!/bin/sh\n{only_with_new}\nexec {host.bin}/real-shim "$@"\n'.encode())
        host.upgrade("containerd")
        refused = await server.manager.cli("run", "--rm", IMAGE, "true", check=False)
        assert "containerd was replaced" in refused.err
        await server.crash("db")
        issue = await server.issue(Condition.PROGRAM_UNUSABLE, "containerd was replaced")
        assert "let the package manager finish" in issue.fix
        assert server.manager.pid("containerd") == old_pid
    await server.running("db", 1)
    assert server.manager.pid("containerd") != old_pid
    assert not [task for task in await server.tasks("db") if task.state is TaskState.FAILED and task.exit_code is None]
    await server.no_issues()
    host.install(SHIM)


@pytest.mark.parametrize("directory", ["", *filter(None, os.environ.get("SWARMPY_CONTAINERD_VERSIONS", "").split(":"))])
async def test_containerd_is_upgraded_without_disturbing_tasks_or_connections(server, directory):
    host, cli, old_pid = server.host, server.manager.cli, server.manager.pid("containerd")
    (web,) = await server.running("web", 1)
    descriptions = server.manager.log().count("session_restart_requested")

    async def is_described_again():
        return server.manager.log().count("session_restart_requested") > descriptions

    flag = Path(f"/proc/{web.status.pid}/root/upgraded")
    session = asyncio.create_task(
        cli(
            "service",
            "exec",
            "web",
            "sh",
            "-c",
            "touch /upgraded; while [ -e /upgraded ]; do sleep 0.2; done; echo done",
        )
    )
    await server.until(lambda: asyncio.to_thread(flag.exists), what="the command runs")
    async with server.undisturbed():
        with host.package_manager():
            host.upgrade("containerd")
            if directory:
                host.install("containerd", SHIM, "runc", source=Path(directory))
        upgraded_s = time.monotonic()
        await server.has_new_process("containerd", old_pid)
        await server.until(is_described_again, what="the node has reported its new containerd")
        await asyncio.to_thread(flag.unlink)
        assert (await session).out == "done\n"
    await server.crash("db")
    await server.running("db", 1)
    await cli("service", "update", "-d", "--force", "web")
    await server.wait_for_update("web")
    assert (await cli("service", "exec", "web", "echo", "hello")).out == "hello\n"

    async def reported_version():
        version = (await server.client.nodes.get("node1")).description.container_runtime
        return version == (await server.client.node.info()).description.container_runtime and version

    version = await server.until(reported_version, what="the managers know the version of the new containerd")
    print(f"{version}: a crash, a deploy and a command had worked after {time.monotonic() - upgraded_s:.1f} s")
