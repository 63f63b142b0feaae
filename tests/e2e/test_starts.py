"""First starts on new volumes, exits with code 0, and drains, with real nodes and containers."""

from __future__ import annotations

import re
import shlex
import time

import pytest

from swarmpy.model.workload.rollout_progress import NEW_SERVICE_MONITOR_S
from tests.e2e.test_volume_affinity import only_task
from tests.support.overlay_swarm import IMAGE, OverlaySwarm

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "ip", "nft")]

DATABASE = f"""
services:
  db:
    image: "{IMAGE}"
    command:
      - sh
      - -c
      - "[ -e /d/PG_VERSION ] || {{ echo 1 > /d/PG_VERSION; %s; touch /d/imported; }}; exec httpd -f -p 5432"
    stop_signal: SIGKILL
    volumes: ["data:/d"]
    healthcheck: {{test: "netstat -ltn | grep :5432", interval: 200ms, retries: 2}}
    deploy: {{update_config: {{monitor: 1ms}}}}
  app:
    image: "{IMAGE}"
    command: sh -c '[ -e /u/log ] || {{ echo 1 > /u/log; nslookup db; exit 1; }}; exec httpd -f -p 80'
    stop_signal: SIGKILL
    volumes: ["uploads:/u"]
    healthcheck: {{test: "netstat -ltn | grep :80", interval: 200ms}}
    deploy: {{update_config: {{monitor: 1ms}}}}
volumes: {{data: , uploads: }}
"""
WITHOUT_RESTART = f"""
x-base: &base {{image: "{IMAGE}"}}
services:
  signalled: {{<<: *base, command: "sh -c 'trap \\"exit 0\\" TERM; sleep 1000 & wait'"}}
  server: {{<<: *base, stop_signal: SIGKILL, command: "sh -c 'httpd -p 80; until rm /stop 2>&-; do sleep 0.1; done'"}}
  explicit: {{<<: *base, command: "sh -c 'httpd -p 80; sleep 2'", restart: on-failure}}
  worker: {{<<: *base, command: "sh -c 'until rm /stop 2>&-; do sleep 0.1; done'"}}
  migration: {{<<: *base, command: "true"}}
"""


async def issues(swarm, condition):
    return [one for one in await swarm.client.cluster.issues() if one.condition == condition]


async def deploy(swarm, path, text, **options):
    path.write_text(text)
    return await swarm.manager.cli("stack", "deploy", "--resolve-image", "never", "-c", str(path), "a", **options)


async def test_failed_import_fails_the_deploy_until_it_is_repeated_or_accepted(tmp_path):
    async with OverlaySwarm(1) as swarm:
        cli, path = swarm.manager.cli, tmp_path / "stack.yml"
        failed = await deploy(swarm, path, DATABASE % "exit 3", check=False)
        assert failed.status and "the volume a_data may be half initialized" in failed.err
        await only_task(swarm, "a_db")
        assert (await deploy(swarm, path, DATABASE % "exit 3", check=False)).status
        (issue,) = await issues(swarm, "data_half_initialized")
        stop, remove, start, accept = (shlex.split(one)[1:] for one in re.findall("`(.*?)`", issue.fix))

        await cli(*stop)
        await cli(*remove)
        await deploy(swarm, path, DATABASE % "sleep 3")
        await cli(*start)
        task, _ = await only_task(swarm, "a_db")
        assert (task.restarts, swarm.run_in(task, "ls", "/d").stdout.split()) == (0, ["PG_VERSION", "imported"])
        assert not await issues(swarm, "data_half_initialized")

        await cli(*stop)
        await cli(*remove)
        await deploy(swarm, path, DATABASE % "exit 3")
        assert (await cli(*start, check=False)).status
        await only_task(swarm, "a_db")
        await cli(*accept)
        await cli("service", "restart", "a_db")
        await deploy(swarm, path, DATABASE % "exit 3")
        assert not await issues(swarm, "data_half_initialized")


async def test_volume_rm_waits_for_the_containers_of_removed_replicas():
    async with OverlaySwarm(1) as swarm:
        cli, names = swarm.manager.cli, ("scaled", "removed")
        for name in names:  # `sleep` ignores SIGTERM as PID 1, so its container outlasts the next command
            options = ("--name", name, "--mount", f"src={name},dst=/d", "--stop-grace-period", "2s")
            await cli("service", "create", "-d", "--no-resolve-image", *options, IMAGE, "sleep", "1000")
        for name in names:
            await only_task(swarm, name)
        assert "is in use by container" in (await cli("volume", "rm", "scaled", check=False)).err

        await cli("service", "scale", "-d", "scaled=0")
        await cli("volume", "rm", "--node", swarm.manager.name, "scaled")
        await cli("service", "rm", "removed")
        await cli("volume", "rm", "removed")
        assert not await swarm.client.volumes.list()


async def test_exit_with_code_0_is_restarted_or_reported(tmp_path):
    async with OverlaySwarm(1) as swarm:
        path = tmp_path / "stack.yml"
        await deploy(swarm, path, WITHOUT_RESTART)
        (signalled, _), (server, _) = await only_task(swarm, "a_signalled"), await only_task(swarm, "a_server")
        worker, _ = await only_task(swarm, "a_worker")

        async def are_observed():
            has_stayed_up = time.time() - worker.ready_since > NEW_SERVICE_MONITOR_S
            return has_stayed_up and (await only_task(swarm, "a_server"))[0].has_listened

        await swarm.until(are_observed, what="the worker has stayed up, and the node has seen the listener")
        await swarm.manager.cli("restart", signalled.id)
        for task in (server, worker):
            swarm.run_in(task, "touch", "/stop")

        async def are_replaced():
            live = [*await swarm.live("a_signalled"), *await swarm.live("a_server")]
            return sum(task.ready and task.restarts == 1 for task in live) == 2

        await swarm.until(are_replaced, what="both are restarted")
        (issue,) = await swarm.until(lambda: issues(swarm, "service_exited"), what="the worker is reported")
        assert issue.name == "a_worker"
        again = await deploy(swarm, path, WITHOUT_RESTART)
        assert "a_worker has exited with code 0" in again.err and "a_worker is up to date" not in again.out + again.err
        await deploy(swarm, path, WITHOUT_RESTART.replace("worker: {", "worker: {restart: on-failure, "))
        assert not await issues(swarm, "service_exited")
        assert [len(await swarm.tasks(name)) for name in ("a_explicit", "a_worker", "a_migration")] == [1, 1, 1]


async def test_drain_overlaps_a_server_but_not_a_scheduler():
    async with OverlaySwarm(2) as swarm:
        cli, (first, second) = swarm.manager.cli, swarm.nodes
        create = ("service", "create", "--no-resolve-image", "--update-monitor", "1s", "--stop-signal", "KILL")
        await cli("node", "update", "--availability", "pause", first.name)
        await cli(*create, "--name", "beat", IMAGE, "sleep", "1000")
        await cli(*create, "--name", "api", IMAGE, "httpd", "-f", "-p", "80")

        async def is_observed():
            return (await swarm.tasks("api"))[0].has_listened

        await swarm.until(is_observed, what="the node has seen the listener")
        await cli("node", "update", "--availability", "active", first.name)
        await cli("node", "update", "--availability", "drain", second.name)

        async def overlap_s(name):
            async def handed_over():
                tasks = sorted(await swarm.tasks(name), key=lambda task: task.created_at)
                return tasks if len(tasks) == 2 and tasks[0].state.is_stopped and tasks[1].ready else None

            old, new = await swarm.until(handed_over, what=f"{name} has moved")
            return old.status_at - new.ready_since

        assert await overlap_s("beat") < 0 < await overlap_s("api")
