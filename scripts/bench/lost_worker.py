"""Failed and slow requests on each path while a worker loses its network, and while it returns.

    python -m scripts.bench lost_worker [--mesh] [--rounds 3]

Three simulated hosts each run one nginx. Clients send 20 GETs a second on each path through the first host. The third
is unplugged at the switch until the managers have marked it down, and is then plugged in again. A request fails if it
has no response after 10 s, and is slow if it takes more than 0.5 s. `late` counts the slow requests that started more
than 1 s after the loss. Needs root, nginx and haproxy.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import random
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from scripts.bench.processes import require
from scripts.bench.report import print_table, report
from scripts.bench.steady_load import Request, Target
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.states import NodeState
from swarmpy.worker.dataplane.protocol import TASK_NAME_SERVER
from tests.support.overlay_swarm import OverlaySwarm

SLOW_S: Final = 0.5
GRACE_S: Final = 1.0
SETTLE_S: Final = 5.0
OUTSIDE: Final = 90
"""The number of the clients' host on the nodes' network."""
KERNEL_PORT, HTTP_PORT, PROXY_PORT, UDP_PORT = 8080, 8081, 8082, 8083
NGINX: Final = """cat > nginx.conf <<END
master_process off; daemon off; pid nginx.pid; error_log stderr; events {}
http { access_log off; keepalive_requests 1000000; client_body_temp_path a; proxy_temp_path b; fastcgi_temp_path c;
  uwsgi_temp_path d; scgi_temp_path e; server { listen 80; listen 81 proxy_protocol; return 200 "hello"; } }
END
exec nginx -e stderr -p "$PWD" -c nginx.conf"""
ECHO: Final = """import socket
sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
sock.bind(("", 7))
while True:
    sock.sendto(*sock.recvfrom(64))"""
SERVICES: Final = {
    "web": (
        *("-p", f"{KERNEL_PORT}:80", "-p", f"{HTTP_PORT}:80,protocol=http", "-p", f"{PROXY_PORT}:81,proxy-protocol=v1"),
        *("--route", "web.test:80,tls=off", "--route", "sticky.test:80,tls=off,sticky", "--", "sh", "-c", NGINX),
    ),
    "dnsrr": ("--endpoint-mode", "dnsrr", "--", "sh", "-c", NGINX),
    "echo": ("-p", f"{UDP_PORT}:7/udp", "--", sys.executable, "-c", ECHO),
}


async def deploy(swarm: OverlaySwarm) -> dict[Path, list[Target]]:
    """Start the servers, and return the targets of the clients in each network namespace."""
    node = swarm.manager
    await node.cli("swarm", "update", "--dispatcher-heartbeat", f"{ClusterSpec().heartbeat_period_s:g}s")
    await swarm.create_network("front")
    create = ("service", "create", "--process", "--network=front", f"--env=PATH={os.environ['PATH']}")
    for name, options in SERVICES.items():
        await node.cli(*create, "--mode=global", f"--name={name}", *options)
    await node.cli(*create, "--name=client", f"--constraint=node.hostname=={node.name}", "--", "sleep", "1d")
    (client,) = await swarm.running("client", 1)
    in_task, on_host = f"{TASK_NAME_SERVER}:53", (await node.client.node.info()).dns_addr
    outside = swarm.hosts.locate(OUTSIDE).netns
    assert outside is not None and node.location.netns is not None, "the hosts are namespaces"
    return {
        outside: [
            Target("route", node.address, 80, site="web.test"),
            Target("sticky route", node.address, 80, site="sticky.test"),
            Target("kernel TCP port", node.address, KERNEL_PORT),
            Target("kernel UDP port", node.address, UDP_PORT, udp=True),
            Target("load balancer TCP port", node.address, PROXY_PORT),
            Target("load balancer HTTP port", node.address, HTTP_PORT, site="web.test"),
        ],
        node.location.netns: [Target("VIP on the host", "web.swarm", 80, on_host)],
        swarm.netns_path(client): [
            Target("VIP in a task", "web", 80, in_task),
            Target("dnsrr", "dnsrr", 80, in_task),
            Target("tasks.NAME", "tasks.web", 80, in_task),
        ],
    }


@contextlib.asynccontextmanager
async def loaded(targets: Mapping[Path, Sequence[Target]], directory: Path) -> AsyncIterator[list[Request]]:
    """Run the clients during the block. The list has their requests afterwards."""
    requests: list[Request] = []
    with contextlib.ExitStack() as stack:
        records = stack.enter_context((directory / "requests.jsonl").open("a+b"))
        records.truncate(0)
        clients = [stack.enter_context(start_clients(*item, records.fileno())) for item in targets.items()]
        yield requests
        for process in clients:
            await asyncio.to_thread(process.communicate)
            if process.returncode:
                sys.exit("a client failed; see its output above")
        records.seek(0)
        requests += (msgspec.json.decode(line, type=Request) for line in records)


def start_clients(namespace: Path, targets: Sequence[Target], output: int) -> subprocess.Popen[bytes]:
    command = (sys.executable, "-m", "scripts.bench.steady_load", msgspec.json.encode(targets).decode())
    return subprocess.Popen(["nsenter", f"--net={namespace}", *command], stdin=subprocess.PIPE, stdout=output)


async def run_round(swarm: OverlaySwarm, targets: Mapping[Path, Sequence[Target]]) -> list[Request]:
    """Lose the last node and bring it back. Return the requests, with their start relative to the loss."""
    number, name = len(swarm.nodes), swarm.nodes[-1].name
    async with loaded(targets, swarm.root) as requests:
        await asyncio.sleep(SETTLE_S + random.random())  # so that the loss falls anywhere between two probes
        lost_s = time.time()
        await asyncio.to_thread(swarm.hosts.unplug, number)
        await swarm.wait_for_node_state(name, NodeState.DOWN)
        await asyncio.sleep(SETTLE_S)
        swarm.hosts.plug_in(number)
        await swarm.wait_for_node_state(name, NodeState.READY)
        for service in SERVICES:
            await swarm.running(service, len(swarm.nodes))
        await asyncio.sleep(SETTLE_S)
    shifted = (msgspec.structs.replace(request, start_s=request.start_s - lost_s) for request in requests)
    return [request for request in shifted if request.start_s > -GRACE_S]


def summarize(requests: Sequence[Request]) -> tuple[int, int, int, int, float]:
    """Return the numbers of all, failed, slow and late requests, and the longest duration."""
    slow = [request for request in requests if request.duration_s > SLOW_S]
    failed, late = sum(bool(request.error) for request in requests), sum(request.start_s > GRACE_S for request in slow)
    return len(requests), failed, len(slow), late, max(request.duration_s for request in requests)


async def measure(rounds: int, *, mesh: bool) -> None:
    async with OverlaySwarm(3, mesh=mesh) as swarm:
        targets = await deploy(swarm)
        await asyncio.sleep(SETTLE_S)
        requests = [request for _ in range(rounds) for request in await run_round(swarm, targets)]
    names = [target.name for group in targets.values() for target in group]
    rows = [(name, *summarize([request for request in requests if request.target == name])) for name in names]
    print_table(("path", "requests", "failed", "slow", "late", "longest s"), rows)
    for request in [
        request for request in requests if request.error or (request.duration_s > SLOW_S and request.start_s > GRACE_S)
    ][:20]:
        print(f"{request.target}: at {request.start_s:+.2f} s, took {request.duration_s:.2f} s {request.error}")
    total, failed, slow, late, longest_s = summarize(requests)
    more = {"requests": total, "slow": slow, "late": late, "longest_s": round(longest_s, 2)}
    report(f"lost_worker_failed{'_mesh' if mesh else ''}", failed, None, "requests", **more)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="how many times the worker is lost")
    parser.add_argument("--mesh", action="store_true", help="run the swarm on the WireGuard mesh")
    args = parser.parse_args()
    require({"nginx": "nginx-light", "haproxy": "haproxy", "nsenter": "util-linux"})
    if os.geteuid() != 0:
        print("skipped: needs root")
        return 0
    asyncio.run(measure(args.rounds, mesh=args.mesh))
    return 0


if __name__ == "__main__":
    sys.exit(main())
