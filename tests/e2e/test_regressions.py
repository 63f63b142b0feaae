"""A deploy that stops a task, a listener or a response that worked is undone, with real containers."""

from __future__ import annotations

import asyncio
import http.client

import pytest

from swarmpy.worker.machine.namespace import open_in
from tests.e2e.test_volume_affinity import only_task
from tests.support.overlay_swarm import IMAGE, OverlaySwarm

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "ip", "nft")]

SITE = f"""
x-base: &base {{image: "{IMAGE}", stop_signal: SIGKILL, restart: always}}
services:
  app:
    <<: *base
    command: sh -c 'mkdir /www; echo hello > /www/index.html; exec httpd -f -h /www -p $LISTEN'
    deploy: {{update_config: {{monitor: $MONITOR}}, rollback_config: {{monitor: 1s}}}}
  proxy:
    <<: *base
    command: httpd -f -h /www -p 80
    configs: [{{source: forward, target: /www/cgi-bin/index.cgi, mode: 0755}}]
    ports: ["$PORT:80"]
    depends_on: [app]
    deploy: {{update_config: {{monitor: 1s}}}}
configs: {{forward: {{file: ./forward.sh}}}}
"""
FORWARD = """#!/bin/sh
wget -qO /dev/null http://app:5000/ 2> /dev/null && echo HTTP/1.0 200 OK || echo HTTP/1.0 502 Bad Gateway
echo
"""
WORKER = f"""services: {{worker: {{image: "{IMAGE}", stop_signal: SIGKILL, command: "$COMMAND"}}}}"""
SLOW = f"""services:
  api: {{image: "{IMAGE}", stop_signal: SIGKILL, command: "sh -c 'sleep $DELAY; exec httpd -f -p 5000'"}}
"""


async def deploy(swarm, file, stack, *flags, **environ):
    command = ("stack", "deploy", "--resolve-image", "never", *flags, "-c", str(file), stack)
    return await swarm.manager.cli(*command, environ=environ, check=False, timeout_s=240.0)


def get_status(node, port):
    connection = http.client.HTTPConnection(node.address, port, timeout=60)
    try:
        open_in(node.location.netns, connection.connect)
        connection.request("GET", "/")
        return connection.getresponse().status
    finally:
        connection.close()


async def break_backend(swarm, file, stack, port, listen):
    """Deploy a site, then a backend that listens at `listen`. Return the error, once the site is known to be back."""
    first = await deploy(swarm, file, stack, PORT=str(port), LISTEN="5000", MONITOR="1s")
    assert first.status == 0, first.err

    async def is_observed():
        return any(task.has_listened for task in await swarm.tasks(f"{stack}_app"))

    async def responds():
        return await asyncio.to_thread(get_status, swarm.manager, port) == 200

    await swarm.until(is_observed, what="the backend is known to listen")
    await swarm.until(responds, what="the site responds")
    failed = await deploy(swarm, file, stack, PORT=str(port), LISTEN=listen, MONITOR="5s")
    assert failed.status == 1 and "was rolled back" in failed.err, failed.out + failed.err
    await swarm.until(responds, what="the site responds again")
    return failed.err


async def stop_worker(swarm, file):
    assert (await deploy(swarm, file, "quits", COMMAND="sleep 1000")).status == 0
    failed = await deploy(swarm, file, "quits", COMMAND="true")
    assert failed.status == 1 and "was rolled back" in failed.err, failed.out + failed.err
    await only_task(swarm, "quits_worker")
    assert (await deploy(swarm, file, "quits", "--allow-regressions", COMMAND="true")).status == 0
    return failed.err


async def slow_down_backend(swarm, file):
    """Update a backend without a check or a port, so that it listens after 12 s. Return its new task."""
    for delay_s in (0, 12):
        done = await deploy(swarm, file, "slow", DELAY=str(delay_s))
        assert done.status == 0, done.err
    return (await only_task(swarm, "slow_api"))[0]


async def test_a_deploy_that_stops_what_worked_is_undone(tmp_path):
    (site := tmp_path / "site.yml").write_text(SITE)
    (tmp_path / "forward.sh").write_text(FORWARD)
    (worker := tmp_path / "worker.yml").write_text(WORKER)
    (slow := tmp_path / "slow.yml").write_text(SLOW)
    async with OverlaySwarm(1) as swarm, asyncio.TaskGroup() as group:  # at once, since each mostly waits
        on_loopback = group.create_task(break_backend(swarm, site, "loopback", 8081, "127.0.0.1:5000"))
        on_other_port = group.create_task(break_backend(swarm, site, "moved", 8082, "5001"))
        stopped = group.create_task(stop_worker(swarm, worker))
        slowed = group.create_task(slow_down_backend(swarm, slow))
    task = slowed.result()
    assert task.listening_ports == (5000,) and task.ready_since - task.status_at > 10
    assert "port 5000 is open on loopback only" in on_loopback.result()
    assert "published port 8082 responds with 502 instead of 200" in on_other_port.result()
    assert "exited with code 0, but the previous version kept running" in stopped.result()
