"""A replica keeps its container's own files through restarts on real nodes, and they are rescued if it moves."""

from __future__ import annotations

import asyncio
import json
import os
import signal

import pytest
import pytest_asyncio

from scripts.cluster.polling import until
from swarmpy.model.states import KeptFiles
from tests.support.heartbeats import fast_heartbeats
from tests.support.overlay_swarm import IMAGE, OverlaySwarm

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.needs("containers", "ip", "nft"),
]

SERVE = "exec httpd -f -p 80"
CHECK = {"test": ["CMD-SHELL", "test -e /tmp/up"], "interval": "200ms", "retries": 2, "start_period": "5s"}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm():
    async with OverlaySwarm(2) as running:
        await running.manager.cli("swarm", "update", "--task-history-limit=1")
        yield running


class Replica:
    """The single replica of a stack's service, which is healthy once its script has run."""

    def __init__(self, swarm, tmp_path, stack):
        self.swarm, self.file, self.stack, self.name = swarm, tmp_path / "compose.yaml", stack, f"{stack}_app"
        self.task = None

    async def deploy(self, script, **keys):
        command = ["sh", "-ec", f"{script}; mkdir -p /tmp; touch /tmp/up; {SERVE}"]
        deploy = {"update_config": {"monitor": "1ms"}, "restart_policy": {"delay": "100ms"}, **keys.pop("deploy", {})}
        service = {"image": IMAGE, "command": command, "stop_signal": "SIGKILL", "healthcheck": CHECK, "deploy": deploy}
        self.file.write_text(json.dumps({"services": {"app": service | keys}}))
        await self.swarm.manager.cli("stack", "deploy", "--resolve-image=never", "-c", str(self.file), self.stack)
        (self.task,) = await self.swarm.running(self.name, 1)

    def run(self, script):
        done = self.swarm.run_in(self.task, "sh", "-ec", script)
        assert done.returncode == 0, done.stderr
        return done.stdout

    async def next_task(self):
        async def found():
            return [task for task in await self.swarm.running(self.name, 1) if task.id != self.task.id and task.ready]

        before, (self.task,) = self.task, await until(found, what=f"{self.name} has a new task")
        return before

    async def crash(self):
        os.kill(self.task.pid, signal.SIGKILL)
        return await self.next_task()

    async def issue_with(self, text):
        async def found():
            issues = await self.swarm.client.cluster.issues()
            return [issue for issue in issues if issue.name == self.name and text in issue.fix]

        return (await until(found, what=f"an issue has {text}"))[0]

    async def rescues(self):
        volumes = [volume for node in self.swarm.nodes for volume in await node.client.volumes.list()]
        return [volume.name for volume in volumes if volume.name.startswith(f"{self.name}_rescued")]


async def test_files_outlast_crashes_and_health_restarts_but_not_updates(swarm, tmp_path):
    app = Replica(swarm, tmp_path, "rails")
    locks = "mkdir -p /tmp /app/tmp/pids; set -C; echo 1 >/tmp/.X0-lock"
    locks += "; echo 1 >/app/tmp/pids/server.pid"
    await app.deploy(locks, volumes=["/scratch"], **{"x-swarmpy": {"volume_affinity": "none"}})
    app.run("mkdir /app/uploads; echo photo >/app/uploads/a; echo row >/scratch/b; rm /bin/vi")
    files = "test ! -e /bin/vi; cat /app/uploads/a /scratch/b /etc/hostname"
    written = app.run(files)

    assert (await app.crash()).node_id == app.task.node_id
    assert app.run(files) == written
    app.run("rm /tmp/up")
    assert (await app.next_task()).node_id == app.task.node_id
    assert app.run(files) == written

    await swarm.manager.cli("service", "restart", app.name)
    assert (await app.next_task()).node_id == app.task.node_id
    assert app.run(files) == written
    await swarm.manager.cli("service", "update", "--force", app.name)
    await app.next_task()
    app.run("test ! -e /app/uploads; test ! -e /scratch/b")
    assert await app.rescues() == []


async def test_a_restart_keeps_what_was_just_written_and_overlaps_without_data(swarm, tmp_path):
    app = Replica(swarm, tmp_path, "photos")
    await app.deploy("echo start >>/starts", deploy={"update_config": {"monitor": "1ms", "order": "start-first"}})
    await swarm.manager.cli("service", "restart", app.name)
    await app.next_task()
    assert app.run("cat /starts") == "start\nstart\n"
    app.run("mkdir -p /app/uploads; echo photo >/app/uploads/a")
    await swarm.manager.cli("service", "restart", app.name)
    await app.next_task()
    assert app.run("cat /app/uploads/a") == "photo\n"
    assert [issue for issue in await swarm.client.cluster.issues() if issue.name == app.name] == []


async def test_a_restart_succeeds_with_an_entrypoint_that_cannot_run_twice(swarm, tmp_path):
    app = Replica(swarm, tmp_path, "setup")
    await app.deploy("test ! -e /installed; touch /installed")
    await swarm.manager.cli("service", "restart", app.name)
    await app.next_task()


async def test_a_lock_in_tmp_is_set_aside_but_uploads_stay(swarm, tmp_path):
    app = Replica(swarm, tmp_path, "desktop")
    await app.deploy("mkdir -p /tmp; mkdir /tmp/lock; echo 1 >/tmp/lock/owner")
    app.run("echo photo >/upload")
    await app.crash()
    assert app.run("cat /upload") == "photo\n"
    (volume,) = await app.rescues()
    assert "-tmp.removed-until-" in volume


async def test_a_start_that_hangs_on_its_old_files_recovers(swarm, tmp_path):
    app = Replica(swarm, tmp_path, "hangs")
    script = "if grep -q app /etc/passwd; then sleep 3600; fi; echo app:x:7:7::/:/bin/sh >>/etc/passwd"
    await app.deploy(script, healthcheck={"disable": True}, ports=["80"])
    os.kill(app.task.pid, signal.SIGKILL)

    async def serves():
        tasks = await swarm.tasks(app.name)
        return any(task.id != app.task.id and task.is_endpoint and not task.closed_ports for task in tasks)

    await until(serves, what="a new task listens", deadline_s=180)
    assert len(await app.rescues()) == 1


async def test_an_unhealthy_task_without_data_serves_until_a_successor_has_a_copy_of_its_files(swarm, tmp_path):
    app = Replica(swarm, tmp_path, "keys")
    await app.deploy("echo start >>/starts")

    async def is_proven():
        return (await swarm.client.services.get(app.name)).service.was_proven

    await until(is_proven, what="the version is good")
    app.run("rm /tmp/up")
    await app.next_task()
    assert app.run("cat /starts") == "start\nstart\n"
    assert app.task.follows_unhealthy and app.task.kept_files is KeptFiles.FROM_STARTS


async def test_a_replica_without_data_starts_fresh_only_if_it_must(swarm, tmp_path):
    once, logs = Replica(swarm, tmp_path, "once"), Replica(swarm, tmp_path, "logs")
    await once.deploy("test ! -e /installed; touch /installed")
    await logs.deploy("mkdir -p /app/logs /app/cache; echo start >>/app/logs/out; echo x >>/app/cache/y")
    await asyncio.gather(once.crash(), logs.crash())
    assert once.task.total_restarts > 1
    (volume,) = await once.rescues()
    assert ".removed-until-" in volume
    assert not [issue for issue in await swarm.client.cluster.issues() if volume in issue.fix]
    assert logs.run("cat /app/logs/out") == "start\nstart\n"


async def test_uploads_outlast_failing_starts(swarm, tmp_path):
    app, database = Replica(swarm, tmp_path, "shop"), tmp_path / "database"
    database.mkdir()
    (database / "up").touch()
    await app.deploy("test -e /database/up; date >/settings", volumes=[f"{database}:/database:ro"])
    app.run("echo photo >/upload; mkdir /tmp/topics; echo event >/tmp/topics/0")
    (database / "up").unlink()
    os.kill(app.task.pid, signal.SIGKILL)

    async def has_kept_failing():
        return any(task.restarts > 6 for task in await swarm.tasks(app.name))

    await until(has_kept_failing, what="the starts keep failing")
    await app.issue_with("`swarmpy service update --force shop_app` discards them")
    (database / "up").touch()
    await app.next_task()
    assert app.run("cat /upload /tmp/topics/0") == "photo\nevent\n"
    assert app.task.kept_files is KeptFiles.DATA


async def test_a_large_rescue_stops_deploys_until_it_is_acknowledged(swarm, tmp_path):
    app, cli = Replica(swarm, tmp_path, "big"), swarm.manager.cli
    await app.deploy("true")
    app.run("truncate -s 1G /a.db")
    await app.deploy("echo second")
    await app.issue_with("volume export")
    deploy = ("stack", "deploy", "--resolve-image=never", "-c", str(app.file), "big")
    for words in (deploy, ("service", "update", "--env-add=A=1", app.name)):
        assert "swarmpy service acknowledge big_app" in (await cli(*words, check=False)).err
    await cli("service", "acknowledge", app.name)
    await app.deploy("echo third")
    assert len(await app.rescues()) == 1


async def test_files_are_rescued_when_their_node_returns(swarm, tmp_path):
    app, (first, second) = Replica(swarm, tmp_path, "blog"), swarm.nodes
    manager_id = next(node.id for node in await first.client.nodes.list() if node.manager is not None)
    await first.cli("node", "update", "--availability=pause", manager_id)
    await app.deploy("true")
    await first.cli("node", "update", "--availability=active", manager_id)
    app.run("mkdir /uploads; echo photo >/uploads/a")

    async with fast_heartbeats(swarm):
        second.power_off()
        left = await app.next_task()
    second.start()
    await second.ready()
    volume = f"blog_app_rescued-{left.id}"
    assert "/uploads/a" in (await app.issue_with(volume)).cause
    assert (second.state_dir / "volumes" / volume / "_data/a").read_text() == "photo\n"
    assert volume in (await first.cli("service", "acknowledge", app.name)).out
    assert [issue for issue in await swarm.client.cluster.issues() if issue.name == app.name] == []
