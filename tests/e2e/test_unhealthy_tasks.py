"""The traffic of containers whose health check fails or cannot run, on a published port, a route and a VIP."""

import asyncio
import os
import signal
from pathlib import Path

import pytest

from tests.e2e.test_local_restarts import OUTSIDE, PORT, get
from tests.support.overlay_swarm import IMAGE, SLEEP, OverlaySwarm

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "haproxy", "nft")]

SERVE = "mkdir /w; echo -n $TASK > /w/index.html; trap 'exit 0' TERM; httpd -f -p 80 -h /w & wait"
CHECK = ("--health-cmd=test ! -e /sick", "--health-interval=500ms", "--health-timeout=3s", "--health-retries=2")


def marker(task) -> Path:
    return Path(f"/proc/{task.pid}/root/sick")


def parent_pid(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


async def test_traffic_prefers_healthy_tasks_and_falls_back_on_the_others():
    async with OverlaySwarm(1) as swarm:
        (node,), outside = swarm.nodes, swarm.hosts.locate(OUTSIDE).netns
        network = await swarm.create_network("n")
        create = ("service", "create", "--stop-grace-period=1s", "--drain-timeout=0s", "--network=n")
        await node.cli(*create, "-d", "--name=client", IMAGE, *SLEEP)
        served = ("-p", f"{PORT}:80", "--route=web.test:80,tls=off", "--env=TASK={{.Task.ID}}", "--update-monitor=1s")
        kept = ("--replicas=2", "--restart-condition=none", "--runtime=runc")  # crun's checks do not use the shim
        await node.cli(*create, "--name=web", *kept, *served, *CHECK, IMAGE, "sh", "-c", SERVE)
        (first, second), (client,) = await swarm.running("web", 2), await swarm.running("client", 1)
        paths = [(outside, node.address, port) for port in (PORT, 80)]
        paths.append((swarm.netns_path(client), await swarm.vip("web", network), 80))

        async def wait_for_traffic(what: str, *tasks) -> None:
            def is_served() -> bool:
                return all({get(*path) for _ in range(12)} == {task.id for task in tasks} for path in paths)

            await swarm.until(lambda: asyncio.to_thread(is_served), what=what)

        marker(first).touch()
        await wait_for_traffic("the unhealthy task is avoided", second)
        marker(second).touch()
        await wait_for_traffic("both unhealthy tasks serve", first, second)
        assert (await node.cli("service", "ps", "web")).out.count("unhealthy: ") == 2
        marker(first).unlink()
        await wait_for_traffic("the recovered task serves alone", first)
        marker(second).unlink()
        await wait_for_traffic("both have recovered", first, second)

        shim = parent_pid(first.pid)
        os.kill(shim, signal.SIGSTOP)
        try:
            await wait_for_traffic("the task with a hung shim is avoided", second)
            (fifos,) = node.state_dir.glob(f"run/fifos/{second.id}/exec")
            fifos.rename(fifos.with_name("moved"))
            fifos.touch()  # no FIFO can be created now, as on a read-only disk
            await wait_for_traffic("both unchecked tasks serve", first, second)
            assert (await node.cli("service", "ps", "--no-trunc", "web")).out.count("cannot run its health check") == 2
        finally:
            os.kill(shim, signal.SIGCONT)
        await wait_for_traffic("the task whose check runs again serves alone", first)
        fifos.unlink()
        await wait_for_traffic("both checks run again", first, second)

        node.freeze("manager")
        marker(first).touch()
        await wait_for_traffic("the unhealthy task is avoided without managers", second)
        marker(second).touch()
        await wait_for_traffic("both unhealthy tasks serve without managers", first, second)
        node.thaw()
