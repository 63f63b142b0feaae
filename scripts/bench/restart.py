"""Availability of the load balancer's published ports while a node's processes are restarted or killed.

    python -m scripts.bench restart [--every-ms 20]

An open-loop client connects to each port at a fixed rate and sends one request per connection. Requests in flight in a
killed data plane are counted as cut, not as refused.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import msgspec

from scripts.bench.report import Row, print_table, report
from scripts.bench.update import web_spec
from scripts.cluster import Cluster, Node, until
from scripts.cluster.node import STOP_TIMEOUT_S
from swarmpy.model.networking.endpoints import AppProtocol
from swarmpy.model.spec.service_spec import EndpointSpec, PortSpec, ServiceMode

PORTS: Final = {18660: AppProtocol.HTTP, 18661: AppProtocol.TCP}
REQUEST_TIMEOUT_S: Final = 60.0
SETTLE_S: Final = 1.0
SYSTEMD_RESTART_DELAY_S: Final = 1.0
REQUEST: Final = b"GET / HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n"
ANSWERED, REFUSED, CUT = "answered", "refused", "cut"


class PortProber:
    """Counts the outcomes of new connections to a port, and tracks the maximum latency."""

    def __init__(self, address: str, port: int) -> None:
        self._address = (address, port)
        self.results: Counter[str] = Counter()
        self.slowest_s = 0.0

    async def run(self, stop: asyncio.Event, every_s: float) -> None:
        """Start a probe every `every_s` seconds until `stop` is set, then wait for all probes to finish."""
        async with asyncio.TaskGroup() as group:
            while not stop.is_set():
                group.create_task(self.probe())
                await asyncio.sleep(every_s)

    async def probe(self) -> bool:
        """Send a request on a new connection, and return whether it succeeded."""
        started_s = time.perf_counter()
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                reader, writer = await asyncio.open_connection(*self._address)
                writer.write(REQUEST)
                response = await reader.read()
                writer.close()
            result = ANSWERED if response.startswith(b"HTTP/1.1 200") else CUT
        except ConnectionRefusedError:
            result = REFUSED
        except (OSError, TimeoutError):
            result = CUT
        self.results[result] += 1
        self.slowest_s = max(self.slowest_s, time.perf_counter() - started_s)
        return result == ANSWERED


async def restart(node: Node) -> None:
    """Restart swarmpyd without stopping its tasks, as `systemctl restart` does."""
    node.terminate()
    assert node.daemon is not None, "it was started"
    await asyncio.to_thread(node.daemon.wait, STOP_TIMEOUT_S)
    node.start()
    await node.ready()


async def kill_swarmpyd(node: Node) -> None:
    await asyncio.to_thread(node.kill, "swarmpyd")
    await asyncio.sleep(SYSTEMD_RESTART_DELAY_S)
    node.start()
    await node.ready()


async def kill_dataplane(node: Node) -> None:
    killed = await asyncio.to_thread(node.kill, "dataplane")

    async def is_back() -> bool:
        return node.pids().get("dataplane", killed) != killed

    await until(is_back, what="the data plane has restarted")


EVENTS: Final[dict[str, Callable[[Node], Awaitable[None]]]] = {
    "swarmpyd is restarted": restart,
    "swarmpyd is killed": kill_swarmpyd,
    "the data plane is killed": kill_dataplane,
}


async def measure(every_s: float) -> None:
    rows: list[Row] = []
    results: Counter[str] = Counter()
    async with Cluster(options=("--publish-driver", "balancer")) as cluster:
        node = cluster.manager
        ports = tuple(PortSpec(target=8000, published=port, app_protocol=kind) for port, kind in PORTS.items())
        web, two = web_spec("web", AppProtocol.HTTP), ServiceMode(replicas=2)
        await node.client.services.create(msgspec.structs.replace(web, mode=two, endpoint=EndpointSpec(ports=ports)))
        for port in PORTS:
            await until(PortProber(node.address, port).probe, what=f"port {port} responds")
        for what, event in EVENTS.items():
            load = {kind: PortProber(node.address, port) for port, kind in PORTS.items()}
            stop = asyncio.Event()
            async with asyncio.TaskGroup() as group:
                for clients in load.values():
                    group.create_task(clients.run(stop, every_s))
                await asyncio.sleep(SETTLE_S)
                await event(node)
                await asyncio.sleep(SETTLE_S)
                stop.set()
            for kind, clients in load.items():
                found = clients.results
                rows.append((what, kind.name, found.total(), found[REFUSED], found[CUT], clients.slowest_s))
                results += found
        await node.close()
        with node.supervisor() as client:
            await asyncio.to_thread(partial(client.shutdown, tasks=True))
    print_table(["while", "port", "connections", "refused", "cut", "slowest s"], rows)
    report("restart_refused", results[REFUSED], None, "connections", of=results.total(), cut=results[CUT])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--every-ms", type=float, default=20.0, help="interval between connections to each port")
    asyncio.run(measure(parser.parse_args().every_ms / 1000))
    return 0


if __name__ == "__main__":
    sys.exit(main())
