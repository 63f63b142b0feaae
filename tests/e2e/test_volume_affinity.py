"""Data on local volumes through updates, restarts and drains, on three nodes with real containers."""

from __future__ import annotations

import asyncio
import json
import re
import subprocess
import time
from pathlib import Path

import pytest

from swarmpy.model.states import TaskState
from tests.support.images import Entry, busybox_image, write_layout_tar
from tests.support.overlay_swarm import IMAGE, OverlaySwarm, load_images

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "ip", "nft")]

REDIS_STACK = """
services:
  db:
    image: redis:7
    command: redis-server --dir /data --appendonly yes
    environment: [RELEASE]
    volumes: ["rows:/data"]
    x-swarmpy: {volume_affinity: require}
    deploy:
      placement: {constraints: [node.role==worker]}
      update_config: {monitor: 1ms}
      rollback_config: {monitor: 1ms}
volumes: {rows: {}}
"""
SHARING_STACK = f"""
x-quick: &quick {{image: "{IMAGE}", stop_signal: SIGKILL}}
services:
  app:
    <<: *quick
    command: sh -c 'echo uploaded > /media/file; sleep 3600'
    healthcheck: {{test: [CMD, cat, /media/file], interval: 100ms}}
    volumes: ["media:/media"]
    deploy: {{replicas: 2, update_config: {{monitor: 1ms}}}}
  nginx:
    <<: *quick
    command: sleep 3600
    volumes: ["media:/media:ro"]
    depends_on: {{app: {{condition: service_healthy}}}}
    deploy: {{placement: {{constraints: [node.role==worker]}}, update_config: {{monitor: 1ms}}}}
volumes: {{media: {{}}}}
"""
QUICK = ("--no-resolve-image", "--update-monitor", "1ms", "--stop-grace-period", "2s")
UNTIL_STOPPED = "trap 'sleep 0.5; echo down >> /d/log; exit 0' TERM; echo up >> /d/log; sleep 3600 & wait"


def redis_image():
    """Return an image with this machine's Redis and the libraries that it loads."""
    programs = [Path("/usr/bin/redis-server"), Path("/usr/bin/redis-cli")]
    trace = {"LD_TRACE_LOADED_OBJECTS": "1"}  # what ldd does
    linked = "".join(subprocess.check_output([program], env=trace, text=True) for program in programs)
    libraries = {Path(path) for path in re.findall(r"(/\S+) \(0x", linked)}
    files = [Entry(str(path).lstrip("/"), path.read_bytes(), 0o755) for path in (*programs, *sorted(libraries))]
    return busybox_image(files=files, env=("PATH=/bin:/usr/bin",))


async def only_task(swarm, service):
    """Return the running task of a service with one replica, and its node."""
    (task,) = await swarm.running(service, 1)
    return task, swarm.node_of(task, await swarm.client.nodes.list())


async def redis(swarm, *command):
    """Return the reply to a command once Redis has loaded its data."""

    async def ask():
        task, _ = await only_task(swarm, "shop_db")
        words = ["nsenter", "--target", str(task.pid), "--mount", "--net", "--root", "--wd", "/usr/bin/redis-cli", "-e"]
        done = await asyncio.to_thread(subprocess.run, [*words, *command], capture_output=True, text=True, check=False)
        return done.stdout.strip() if done.returncode == 0 else None

    return await swarm.until(ask, what=f"Redis replies to {command}")


async def waiting_reason(swarm, service):
    async def ask():
        tasks = await swarm.tasks(service)
        stopped = not any(task.state is TaskState.RUNNING for task in tasks)
        return stopped and next((task.pending_reason for task in tasks if task.is_wanted), "")

    return await swarm.until(ask, what=f"{service} waits")


@pytest.mark.needs("redis-server")
async def test_redis_data_survives_update_restart_drain_and_redeploy(tmp_path):
    (stack := tmp_path / "stack.yml").write_text(REDIS_STACK)
    write_layout_tar(archive := tmp_path / "redis.tar", {"redis:7": redis_image()})
    async with OverlaySwarm(3) as swarm:
        cli, rows = swarm.manager.cli, []
        await asyncio.gather(*(load_images(node, archive) for node in swarm.workers))

        async def deploy(release):
            words = ("stack", "deploy", "--resolve-image", "never", "-c", str(stack), "shop")
            assert "data is on" not in (await cli(*words, environ={"RELEASE": str(release)})).err

        async def add_row(row):
            rows.append(row)
            await redis(swarm, "rpush", "rows", row)
            assert (await redis(swarm, "lrange", "rows", "0", "-1")).split() == rows

        for release in range(11):
            await deploy(release)
            await add_row(f"release-{release}")
        (moved := tmp_path / "moved.yml").write_text(REDIS_STACK.replace("node.role==worker", "node.role==manager"))
        plan = await cli("stack", "plan", "--resolve-image", "never", "-c", str(moved), "shop", check=False)
        assert "shop_db.1 will not run, because its data (volume shop_rows) stays on" in plan.err
        await cli("service", "rollback", "shop_db")
        await add_row("rollback")

        before, node = await only_task(swarm, "shop_db")
        await node.restart()

        async def replaced():
            return any(task.id != before.id for task in await swarm.live("shop_db"))

        await swarm.until(replaced, what="the task that ended with its daemon is replaced")
        await add_row("restart")

        await cli("node", "update", "--availability", "drain", node.name)
        assert (await waiting_reason(swarm, "shop_db")).startswith(f"waits for node {node.name}, which has its data")
        await cli("node", "update", "--availability", "active", node.name)
        await add_row("drain")

        await cli("stack", "rm", "shop")
        await cli(
            "service",
            "create",
            "--name",
            "filler",
            "--constraint",
            f"node.hostname=={node.name}",
            *QUICK,
            IMAGE,
            "sleep",
            "3600",
        )
        await deploy(11)
        await add_row("deploy")

        await cli("node", "update", "--availability", "drain", node.name)
        await waiting_reason(swarm, "shop_db")
        assert (await cli("service", "abandon-data", "shop_db.1")).out == "shop_db.1 is released\n"
        assert await redis(swarm, "llen", "rows") == "0"


async def test_a_service_that_is_created_later_reads_what_the_first_has_written(tmp_path):
    (stack := tmp_path / "stack.yml").write_text(SHARING_STACK)
    async with OverlaySwarm(2) as swarm:
        done = await swarm.manager.cli("stack", "deploy", "--strict", "--resolve-image", "never", "-c", str(stack), "m")
        assert "all 2 replicas of m_app run on one node" in done.err
        reader, _ = await only_task(swarm, "m_nginx")
        assert {task.node_id for task in await swarm.running("m_app", 2)} == {reader.node_id}
        assert swarm.run_in(reader, "cat", "/media/file").stdout == "uploaded\n"


async def test_a_move_stops_the_writer_first_and_reports_its_data(tmp_path):
    async with OverlaySwarm(2) as swarm:
        cli, since = swarm.manager.cli, time.time()
        mounts = ("--mount", f"type=bind,src={tmp_path},dst=/d", "--mount", "src=db,dst=/data")
        prefer = ("--volume-affinity", "prefer")
        await cli("service", "create", "--name", "db", *mounts, *prefer, *QUICK, IMAGE, "sh", "-c", UNTIL_STOPPED)
        _, old = await only_task(swarm, "db")
        (new,) = (node for node in swarm.nodes if node is not old)

        moved = await cli("service", "update", "--constraint-add", f"node.hostname=={new.name}", "db")
        warning = f"its data is on node {old.name} (volume db)"
        assert f"Warning: db.1: {warning}" in moved.err
        assert "Warning: db.1 will start on another node with no data" in moved.err
        assert "has left data behind" in (await cli("alert", "issues", check=False)).out
        assert f"volume db on node {old.name}" in (await cli("service", "acknowledge", "db")).out
        assert "has left data behind" not in (await cli("alert", "issues", check=False)).out
        assert warning in (await cli("service", "ps", "--no-trunc", "db")).out

        await cli("service", "update", "--constraint-rm", f"node.hostname=={new.name}", "db")
        await cli("node", "update", "--availability", "drain", new.name)

        async def started_three_times():
            return (log := (tmp_path / "log").read_text().split()).count("up") == 3 and log

        assert await swarm.until(started_three_times, what="db has moved back") == ["up", "down", "up", "down", "up"]

        async def events():
            until = ("--since", str(since), "--until", str(time.time()), "--format", "json")
            lines = (await cli("events", *until, "--filter", "event=data-left-behind")).out.splitlines()
            return len(lines) == 2 and [json.loads(line)["Actor"]["Attributes"]["node.old"] for line in lines]

        assert await swarm.until(events, what="both moves are events") == [old.name, new.name]

        await cli("node", "update", "--availability", "active", new.name)
        assert "earlier data is on" in (await cli("service", "update", "--force", "db")).err
        await new.cli("container", "prune", "--force")
        await new.cli("volume", "rm", "db")
        assert "(volume db)" not in (await cli("service", "update", "--force", "db")).err


async def test_a_restart_waits_for_a_missing_member_whose_volume_can_be_replaced():
    async with OverlaySwarm(2) as swarm:
        cli, (worker,) = swarm.manager.cli, swarm.workers
        member = ("--replicas", "2", "--replicas-max-per-node", "1", "--mount", "src=q-{{.Task.Slot}},dst=/d")
        await cli("service", "create", "--name", "q", *member, *QUICK, IMAGE, "sh", "-c", UNTIL_STOPPED)
        nodes = await swarm.client.nodes.list()
        away, stays = sorted(await swarm.running("q", 2), key=lambda task: swarm.node_of(task, nodes) is not worker)

        drained = await cli("node", "update", "--availability", "drain", worker.name)
        assert f"q.{away.slot} will not run, because its data (volume q-{away.slot}) stays on" in drained.err

        async def only_one_serves():
            return [task.id for task in await swarm.tasks("q") if task.is_endpoint] == [stays.id]

        await swarm.until(only_one_serves, what="the drain has stopped a member")
        assert "stops no other member" in (await cli("service", "restart", "--detach", "q")).err

        async def shows_wait():
            return f"waits for q.{away.slot} to be ready" in (await cli("service", "ps", "--no-trunc", "q")).out

        await swarm.until(shows_wait, what="the restart waits")
        assert await only_one_serves()
        assert (await cli("service", "proceed", "q")).out == f"q no longer waits for q.{away.slot}\n"

        async def holders():
            listed = await worker.cli("ps", "-aq", "--filter", f"volume=q-{away.slot}")
            return not (await worker.cli("ps", "-q")).out and listed.out.split()

        await worker.cli("rm", *await swarm.until(holders, what="the member has stopped"))
        await worker.cli("volume", "rm", f"q-{away.slot}")
        await cli("node", "update", "--availability", "active", worker.name)

        async def restarted():
            return [task.spec_version for task in await swarm.tasks("q") if task.is_endpoint] == [2, 2]

        await swarm.until(restarted, what="both members are restarted")
