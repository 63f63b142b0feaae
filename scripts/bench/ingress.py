"""TCP and UDP throughput of a node's published ports, relative to connecting to a task directly.

As root, the node runs in a network namespace and nftables forwards the ports. Otherwise it runs on a loopback address
and the load balancer serves them. For TCP, wrk loads two nginx tasks; for UDP, closed-loop clients load an echo server.
Each round measures the published port and then one task, and reports the ratio.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import re
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from scripts.bench.proxy import NGINX
from scripts.cluster import Namespaces, Node
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.spec.service_spec import PortSpec
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.machine.netfilter import dump
from swarmpy.worker.machine.netfilter.sock import NetfilterSocket
from swarmpy.worker.network.link.support import networking_unsupported_reason
from swarmpy.worker.network.nft.ingress import PORTS_ANY, PREFIX
from swarmpy.worker.runtime import node_key
from tests.support.swarm import Swarm, process_spec

LOADS: Final = {"ingress_keepalive": (), "ingress_new": ("-H", "Connection: close")}
CLIENTS: Final = 64
TARGET: Final = 8000
SERVICES: Final = {"web": 2, "echo": 1}
"""The replica count of each service."""
WEB, ECHO_PORT = 8080, 8053
DATAGRAM: Final = bytes(64)
NGINX_SCRIPT: Final = """
folder="$1/$PORT"; mkdir -p "$folder"
sed "s,FOLDER,$folder,g; s,PLACE,$HOST:$PORT," "$1/nginx.conf" > "$folder/nginx.conf"
exec nginx -c "$folder/nginx.conf"
"""
ECHO_SCRIPT: Final = """
import os, socket
sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
sock.bind((os.environ["HOST"], int(os.environ["PORT"])))
while True:
    data, client = sock.recvfrom(65536)
    sock.sendto(data, client)
"""

Address = tuple[str, int]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="rounds per path")
    parser.add_argument("--seconds", type=int, default=2, help="duration of each run")
    asyncio.run(measure(parser.parse_args()))
    return 0


async def measure(args: argparse.Namespace) -> None:
    by_kernel = not networking_unsupported_reason()
    async with Swarm(1, network=Namespaces() if by_kernel else None) as swarm:
        node = swarm.nodes[0]
        directory = swarm.root / "nginx"
        directory.mkdir(mode=0o777)
        swarm.root.chmod(0o755)  # nginx drops to another user
        (directory / "nginx.conf").write_text(
            NGINX.format(folder="FOLDER", listens="listen PLACE backlog=4096;", processes=1)
        )
        web = PortSpec(target=TARGET, published=WEB)
        await swarm.create(
            process_spec("web", "sh", "-c", NGINX_SCRIPT, "sh", str(directory), replicas=2, ports=(web,))
        )
        echo = PortSpec(target=TARGET, published=ECHO_PORT, transport=Transport.UDP)
        await swarm.create(process_spec("echo", sys.executable, "-c", ECHO_SCRIPT, ports=(echo,)))
        direct = [(node.address, (await swarm.running(name, n))[0].host_ports[0].port) for name, n in SERVICES.items()]
        if by_kernel:
            await swarm.until(partial(is_forwarded_by_kernel, node), what="nftables forwards the ports")
        for bench, headers in LOADS.items():
            addresses = ((node.address, WEB), direct[0])
            tcp_runs = (partial(run_wrk, node, address, args.seconds, headers) for address in addresses)
            await asyncio.to_thread(compare, bench, "requests/s", args.rounds, *tcp_runs)
        addresses = ((node.address, ECHO_PORT), direct[1])
        udp_runs = (partial(measure_udp, node, address, args.seconds) for address in addresses)
        await asyncio.to_thread(compare, "ingress_udp", "answers/s", args.rounds, *udp_runs)


async def is_forwarded_by_kernel(node: Node) -> bool:
    """Return whether nftables has an entry for each published port."""
    with open_in(namespace(node), NetfilterSocket.open) as sock:
        table = PREFIX + node_key(node.state_dir)
        there = table in {row.name for row in dump.tables(sock)}
        return there and len(dump.elements(sock, table, PORTS_ANY)) == len(SERVICES)


def namespace(node: Node) -> Path:
    return Path(node.location.nsenter[1].removeprefix("--net="))


def compare(bench: str, unit: str, rounds: int, ours: Callable[[], float], direct: Callable[[], float]) -> None:
    """Measure both paths alternately. Print each round, then the medians as the result."""
    pairs = []
    for number in range(1, rounds + 1):
        pairs.append((ours(), direct()))
        print(f"{bench} {number}: {pairs[-1][0]:.0f} {unit}, direct {pairs[-1][1]:.0f}", flush=True)
    mine, other = (statistics.median(column) for column in zip(*pairs, strict=True))
    ratio = statistics.median(a / b for a, b in pairs)
    print(
        json.dumps({"bench": bench, "ours": round(mine), "peer": round(other), "ratio": round(ratio, 3), "unit": unit})
    )


def run_wrk(node: Node, address: Address, seconds: int, headers: Sequence[str]) -> float:
    """Return the requests per second that wrk achieves against an address."""
    url = f"http://{address[0]}:{address[1]}/"
    command = [*node.location.nsenter, "wrk", "-t1", f"-c{CLIENTS}", f"-d{seconds}s", *headers, url]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    rate = re.search(r"Requests/sec:\s+([\d.]+)", done.stdout)
    if rate is None or "Non-2xx" in done.stdout:
        sys.exit(f"wrk failed:\n{done.stdout}{done.stderr}")
    return float(rate[1])


def measure_udp(node: Node, address: Address, seconds: float) -> float:
    """Return the responses per second of closed-loop UDP clients."""
    with open_sockets(node) as clients:
        for client in clients:
            client.sendto(DATAGRAM, address)
        started_s = time.monotonic()
        responses = 0
        while time.monotonic() - started_s < seconds:
            for client in clients:
                client.recv(2048)
                client.sendto(DATAGRAM, address)
            responses += len(clients)
        return responses / (time.monotonic() - started_s)


@contextlib.contextmanager
def open_sockets(node: Node) -> Iterator[list[socket.socket]]:
    """Open the client sockets in the node's network namespace."""

    def make() -> socket.socket:
        return socket.socket(socket.AF_INET, socket.SOCK_DGRAM)

    with contextlib.ExitStack() as stack:
        made = [
            stack.enter_context(open_in(namespace(node), make) if node.location.nsenter else make())
            for _ in range(CLIENTS)
        ]
        for sock in made:
            sock.settimeout(5.0)
        yield made


if __name__ == "__main__":
    sys.exit(main())
