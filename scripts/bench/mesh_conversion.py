"""Failed and slow requests on each path while `swarm update --mesh` converts a running swarm.

    python -m scripts.bench mesh_conversion

Three simulated hosts run three replicas of each server. Clients send 20 GETs a second on each path through the second
host, which switches first, and through the first, which switches last. `two tiers` goes to a proxy that calls the
server on its virtual IP. Failed and slow are as in `lost_worker`. Needs root, nginx, haproxy and WireGuard.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from typing import Final

from scripts.bench import lost_worker
from scripts.bench.processes import require
from scripts.bench.report import print_table, report
from scripts.bench.steady_load import Target
from scripts.cluster import Node
from tests.support.overlay_swarm import OverlaySwarm

TIMEOUT_S: Final = 240.0
FRONT_PORT: Final = 8084
FRONT: Final = lost_worker.NGINX.replace('return 200 "hello";', "location / { proxy_pass http://web; }")
SERVICES: Final = {
    "web": lost_worker.SERVICES["web"],
    "echo": lost_worker.SERVICES["echo"],
    "front": ("-p", f"{FRONT_PORT}:80", "--", "sh", "-c", FRONT),
}


def targets_on(node: Node) -> list[Target]:
    return [
        Target(f"{node.name}: route", node.address, 80, site="web.test"),
        Target(f"{node.name}: kernel TCP port", node.address, lost_worker.KERNEL_PORT),
        Target(f"{node.name}: kernel UDP port", node.address, lost_worker.UDP_PORT, udp=True),
        Target(f"{node.name}: load balancer TCP port", node.address, lost_worker.PROXY_PORT),
        Target(f"{node.name}: load balancer HTTP port", node.address, lost_worker.HTTP_PORT, site="web.test"),
        Target(f"{node.name}: two tiers", node.address, FRONT_PORT),
    ]


async def measure() -> None:
    async with OverlaySwarm(3) as swarm:
        await swarm.create_network("front")
        create = ("service", "create", "--process", "--network=front", f"--env=PATH={os.environ['PATH']}")
        for name, options in SERVICES.items():
            await swarm.manager.cli(*create, "--replicas=3", f"--name={name}", *options)
        targets = [target for node in swarm.nodes[:2] for target in targets_on(node)]
        outside = swarm.hosts.locate(lost_worker.OUTSIDE).netns
        assert outside is not None, "the hosts are namespaces"
        await asyncio.sleep(lost_worker.SETTLE_S)
        async with lost_worker.loaded({outside: targets}, swarm.root) as requests:
            await asyncio.sleep(lost_worker.SETTLE_S)
            started_s = time.time()
            print((await swarm.manager.cli("swarm", "update", "--mesh", "--yes", timeout_s=TIMEOUT_S)).out)
            duration_s = time.time() - started_s
            await asyncio.sleep(lost_worker.SETTLE_S)
    requests = [request for request in requests if request.start_s >= started_s]
    summaries = {
        t.name: lost_worker.summarize([request for request in requests if request.target == t.name]) for t in targets
    }
    rows = [(name, total, failed, slow, longest_s) for name, (total, failed, slow, _, longest_s) in summaries.items()]
    print_table(("path", "requests", "failed", "slow", "longest s"), rows)
    for request in [request for request in requests if request.error][:20]:
        timing = f"at {request.start_s - started_s:+.2f} s, took {request.duration_s:.2f} s"
        print(f"{request.target}: {timing} {request.error}")
    total, failed, slow, _, longest_s = lost_worker.summarize(requests)
    more = {"requests": total, "slow": slow, "longest_s": round(longest_s, 2), "duration_s": round(duration_s, 1)}
    report("mesh_conversion_failed", failed, None, "requests", **more)


def main() -> int:
    require({"nginx": "nginx-light", "haproxy": "haproxy", "nsenter": "util-linux", "wg": "wireguard-tools"})
    if os.geteuid() != 0:
        print("skipped: needs root")
        return 0
    asyncio.run(measure())
    return 0


if __name__ == "__main__":
    sys.exit(main())
