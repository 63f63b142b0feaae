"""The primary check with Redis and Sentinel. The image has busybox, and this machine's Redis is mounted at /usr."""

import asyncio
import contextlib
import json
import select
import socket
import time
from functools import partial
from pathlib import Path

import pytest

from scripts.cluster import until
from tests.support.images import Entry, busybox_image, symlink, write_layout_tar
from tests.support.link_hosts import connect
from tests.support.overlay_swarm import IMAGE, SLEEP, OverlaySwarm, address, load_images

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "haproxy", "nft", "redis-server")]

OUTSIDE = 90  # a host on the nodes' network
START = b"""#!/bin/sh
cd /tmp
echo $HOSTNAME > index.html
httpd -p 80 -h /tmp
nc -ll -p 7 -e sleep 600 &
until redis-cli -h redis-node1 ping || [ $HOSTNAME = redis-node1 ]; do sleep 0.2; done
[ $HOSTNAME = redis-node1 ] || role="--replicaof redis-node1 6379"
redis-server --protected-mode no --repl-diskless-sync-delay 0 --dbfilename $HOSTNAME $role &
until [ "$(redis-cli -h redis-node1 info replication | grep -c state=online)" = 2 ]; do sleep 0.2; done
cat > sentinel.conf <<EOF
sentinel resolve-hostnames yes
sentinel monitor main redis-node1 6379 2
sentinel down-after-milliseconds main 3000
sentinel failover-timeout main 5000
EOF
exec redis-server sentinel.conf --sentinel
"""
STACK = {
    "redis": {
        "image": "sentinel:1",
        "hostname": "redis-{{.Node.Hostname}}",
        "volumes": ["/usr:/usr:ro"],
        "ports": ["6379:6379", "8080:80/http", "8007:7/http"],
        "stop_grace_period": "0s",
        "deploy": {"replicas": 3, "placement": {"max_replicas_per_node": 1}, "update_config": {"monitor": "1ms"}},
        "x-swarmpy": {
            "primary": {"test": "redis-cli role | grep -qx master"},
            "readiness": {"test": "redis-cli -p 26379 sentinel master main | grep -A1 other-sentinels | grep -qx 2"},
            "routes": [
                {"host": "page.test", "port": 80, "tls": "off"},
                {"host": "silent.test", "port": 7, "tls": "off"},
            ],
        },
    },
    "client": {"image": IMAGE, "command": SLEEP, "deploy": {"mode": "global", "update_config": {"monitor": "1ms"}}},
}
GET_NAME = b"CONFIG GET dbfilename\r\n"
GET_PAGE = b"GET / HTTP/1.0\r\nHost: page.test\r\n\r\n"
POST_UNANSWERED = b"POST / HTTP/1.1\r\nHost: silent.test\r\nContent-Length: 0\r\n\r\n"

Paths = dict[str, tuple[Path, str, int, bytes]]
"""For each kind of path to the service: the client's network namespace, an address, a port and a request."""


def responder(namespace, host, port, request, timeout_s=5.0) -> str:
    """Return the name of the node whose member responds to a request, or "" if none does in time."""
    received = b""
    with contextlib.suppress(OSError), connect(namespace, host, port, timeout_s=timeout_s) as sock:
        sock.sendall(request)
        while b"redis-" not in received and (data := sock.recv(4096)):
            received += data
    return received.partition(b"redis-")[2][:5].decode()


def is_held(*path) -> bool:
    started_s = time.monotonic()
    return not responder(*path, timeout_s=0.5) and time.monotonic() - started_s >= 0.5


def ended(clients: dict[str, socket.socket]) -> set[str]:
    readable, _, _ = select.select(clients.values(), [], [], 0)
    return {path for path, sock in clients.items() if sock in readable}


async def deploy(swarm: OverlaySwarm) -> None:
    files = [symlink("lib", "usr/lib"), symlink("lib64", "usr/lib64"), Entry("start", START, 0o755)]
    archive, file = swarm.root / "sentinel.tar", swarm.root / "compose.yaml"
    write_layout_tar(archive, {"sentinel:1": busybox_image(cmd=("/start",), env=("PATH=/bin:/usr/bin",), files=files)})
    await asyncio.gather(*(load_images(node, archive) for node in swarm.nodes))
    file.write_text(json.dumps({"services": STACK}))
    await swarm.manager.cli("node", "promote", "node2", "node3")
    await swarm.manager.cli("stack", "deploy", "--resolve-image", "never", "-c", str(file), "s", timeout_s=120)


async def roles(node) -> dict[str, str]:
    """Return the role of the member on each node."""
    result = await node.cli("service", "ps", "s_redis", "--format", "{{.Node}} {{.Role}}", check=False)
    return dict(line.split() for line in result.out.splitlines() if len(line.split()) == 2)


async def responders(paths: Paths) -> set[str]:
    """Return who responds, once all paths do. They change one after the other, and reset what has slipped through."""

    async def poll() -> set[str] | None:
        found = set(await asyncio.gather(*(asyncio.to_thread(responder, *path) for path in paths.values())))
        return None if "" in found else found

    return await until(poll, what="all paths lead to a member")


async def wait_until_ended(clients: dict[str, socket.socket], deadline_s: float = 60.0) -> None:
    async def have_ended() -> bool:
        return ended(clients) == clients.keys()

    await until(
        have_ended, what=f"the clients of the former primary are reset on {list(clients)}", deadline_s=deadline_s
    )


async def fail_over(swarm: OverlaySwarm, paths: Paths, member_address: str) -> str:
    """Cut off node1, which has the primary and the leader, and return the node of the new primary."""
    targets = {name: path[:3] for name, path in paths.items()}
    targets["load balancer"] = (*targets["load balancer"][:2], 8007)
    with contextlib.ExitStack() as stack:
        waiting = {name: stack.enter_context(connect(*target)) for name, target in targets.items()}
        direct = stack.enter_context(connect(targets["virtual IP"][0], member_address, 7))
        waiting["load balancer"].sendall(POST_UNANSWERED)
        waiting["route"].sendall(POST_UNANSWERED)
        swarm.hosts.isolate(1)
        stack.callback(swarm.hosts.restore_all)
        await wait_until_ended(waiting)
        assert not ended({"member's address": direct})
        found = await responders(paths)
        assert found in ({"node2"}, {"node3"})
        return found.pop()


async def restart_worker(node, awaited_event: str) -> None:
    count = node.log().count(awaited_event)
    await asyncio.to_thread(node.restart_process, "worker")
    await until(lambda: node.log().count(awaited_event) > count, what=f"the new worker logs {awaited_event}")


async def demote_without_quorum(swarm: OverlaySwarm, paths: Paths, primary: str) -> None:
    """Make the primary say no. `paths` enter through its own node, which resets clients, and lets new ones wait."""
    with contextlib.ExitStack() as stack:
        for node in swarm.nodes:
            node.freeze("manager")
            stack.callback(node.thaw)
        (own_node,) = (node for node in swarm.nodes if node.name == primary)
        await restart_worker(own_node, "worker_started")  # it gets no endpoints from a manager
        assert await responders(paths) == {primary}
        waiting = {name: stack.enter_context(connect(*paths[name][:3])) for name in ("virtual IP", "kernel")}
        with connect(*paths["virtual IP"][:3]) as sock:
            sock.sendall(b"REPLICAOF 127.0.0.1 1\r\n")
            assert sock.recv(100) == b"+OK\r\n"
        await wait_until_ended(waiting, deadline_s=15.0)  # after 23 s, Sentinel would disconnect them itself
        for name, path in paths.items():
            await until(
                partial(asyncio.to_thread, is_held, *path), what=f"new clients wait on the path {name}", deadline_s=10
            )
        assert "saved_endpoints_used" in own_node.log()


async def test_every_path_follows_the_primary_of_redis():
    async with OverlaySwarm(3) as swarm:
        await deploy(swarm)
        nodes = {node.name: node for node in swarm.nodes}
        assert await roles(nodes["node1"]) == {"node1": "primary", "node2": "standby", "node3": "standby"}
        names = {node.id: node.name for node in await swarm.client.nodes.list()}
        clients = {names[task.node_id]: task for task in await swarm.running("s_client", 3)}
        members = {names[task.node_id]: task for task in await swarm.running("s_redis", 3)}
        network = members["node1"].networks[0].network_id
        addresses = {name: address(task, network) for name, task in members.items()}
        vip, outside = await swarm.vip("s_redis", network), swarm.hosts.locate(OUTSIDE).netns

        def through(name: str) -> Paths:
            return {
                "virtual IP": (swarm.netns_path(clients[name]), vip, 6379, GET_NAME),
                "kernel": (outside, nodes[name].address, 6379, GET_NAME),
                "load balancer": (outside, nodes[name].address, 8080, GET_PAGE),
                "route": (outside, nodes[name].address, 80, GET_PAGE),
            }

        assert [await responders(through("node2")) for _ in range(3)] == [{"node1"}] * 3
        assert swarm.resolve(clients["node2"], "tasks.redis")[1] == set(addresses.values())

        primary = await fail_over(swarm, through("node2"), addresses["node1"])

        # The former primary returns with its claim, and the new one's worker restarts. Neither moves the role.
        await restart_worker(nodes[primary], "session_opened")

        async def has_rejoined() -> bool:
            found = await asyncio.gather(roles(nodes["node1"]), roles(nodes[primary]))
            return all(role.get(primary) == "primary" for role in found)

        await until(has_rejoined, what="all nodes know the new primary")
        assert await responders(through(primary)) == {primary}

        await demote_without_quorum(swarm, through(primary), primary)
