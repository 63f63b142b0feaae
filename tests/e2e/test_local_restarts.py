"""A node whose only manager hangs restarts its tasks in place, and the manager counts that afterwards."""

import asyncio
import contextlib
import os
import signal

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.model.spec.container import ContainerStatus
from tests.support.link_hosts import connect
from tests.support.overlay_swarm import IMAGE, SLEEP, OverlaySwarm

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "haproxy", "nft")]

OUTSIDE = 90  # a host on the nodes' network
PORT = 8080
# Each start adds its secret to the page, which is on a volume.
SERVE = "echo started; cat /run/secrets/word >> /w/index.html; trap 'exit 0' TERM; httpd -f -p 80 -h /w & wait"


def get(*target) -> str:
    with contextlib.suppress(OSError), connect(*target, timeout_s=2.0) as sock:
        sock.sendall(b"GET / HTTP/1.0\r\nHost: web.test\r\n\r\n")
        return b"".join(iter(lambda: sock.recv(1 << 16), b"")).partition(b"\r\n\r\n")[2].decode()
    return ""


async def test_tasks_are_restarted_in_place_and_counted_when_the_manager_returns(tmp_path):
    swarm = OverlaySwarm(2)
    swarm.spec = replace(swarm.spec, heartbeat_period_s=4.0)  # an exit waits a little longer than that
    async with swarm:
        (manager, worker), outside = swarm.nodes, swarm.hosts.locate(OUTSIDE).netns
        network, starts = await swarm.create_network("n"), tmp_path / "starts"
        await manager.cli("secret", "create", "word", "-", stdin=b"x")
        create = ("service", "create", "-d", "--stop-grace-period=1s", "--drain-timeout=0s", "--restart-delay=0s")
        here, there = (f"--constraint=node.hostname=={node.name}" for node in (worker, manager))
        served = ("--network=n", "-p", f"{PORT}:80", "--route=web.test:80,tls=off")
        data = ("--secret=word", "--mount=source=pages,target=/w")
        await manager.cli(*create, "--name=web", here, *served, *data, IMAGE, "sh", "-c", SERVE)
        await manager.cli(*create, "--name=client", there, "--network=n", IMAGE, *SLEEP)
        script = f"echo $$ >> {starts}; exec sleep 3600"
        await manager.cli(*create, "--name=plain", here, "--process", "sh", "-c", script)
        (web,), (client,), (plain,) = [await swarm.running(name, 1) for name in ("web", "client", "plain")]
        paths = [(outside, node.address, port) for node in swarm.nodes for port in (PORT, 80)]
        paths.append((swarm.netns_path(client), await swarm.vip("web", network), 80))

        async def wait_for_start(number: int) -> None:
            async def is_served() -> bool:
                return all([await asyncio.to_thread(get, *path) == "x" * number for path in paths])

            await swarm.until(is_served, what=f"every path leads to start {number}")

        async def has_lost_manager() -> bool:
            with contextlib.suppress(SwarmError):  # the worker is restarting
                return (await worker.client.node.info()).state == "disconnected"
            return False

        await wait_for_start(1)
        manager.freeze("manager")  # the session stays open for a while, as after a power failure
        os.kill(web.pid, signal.SIGKILL)
        os.kill(plain.pid, signal.SIGKILL)
        await wait_for_start(2)
        await swarm.until(lambda: len(starts.read_text().split()) == 2, what="the process has restarted")
        await worker.cli("restart", web.id)
        await wait_for_start(3)

        await swarm.until(has_lost_manager, what="the session has ended")
        pid = (await worker.client.containers.get(web.id)).state.pid
        worker.freeze("worker")
        os.kill(pid, signal.SIGKILL)
        worker.kill("worker")
        await wait_for_start(4)
        assert (await worker.cli("logs", web.id)).out.split() == ["started"] * 4
        container = await worker.client.containers.get(web.id)
        assert (container.state.status, container.restart_count) == (ContainerStatus.RUNNING, 3)

        manager.thaw()

        async def is_counted() -> bool:
            (new_web,), (new_plain,) = await swarm.running("web", 1), await swarm.running("plain", 1)
            assert (new_web.id, new_plain.id) == (web.id, plain.id)
            return (new_web.total_restarts, len(new_web.crash_times), new_plain.total_restarts) == (3, 2, 1)

        await swarm.until(is_counted, what="the manager has counted the restarts")
        assert (await worker.client.containers.get(web.id)).state.pid == container.state.pid
        for name in ("web", "client", "plain"):
            await swarm.remove(name)
