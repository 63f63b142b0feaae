"""Traffic between nodes on every path, each with its own marker, and a capture that searches the wire for them.

The servers run on the workers. All traffic enters at the first node: from a client on a machine of its own, or from a
task. So each exchange crosses the link between two nodes.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import socket
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scripts.cluster import Cluster, Namespaces, Node, until
from swarmpy.client import TaskFilter
from swarmpy.model.networking.mesh import DEFAULT_MESH_PORT
from swarmpy.model.workload.task import Task
from swarmpy.worker.machine.namespace import open_in
from tests.support import echo_server

CLIENT: Final = 99
"""The number of the client's machine in the test network."""
_MARKER: Final = re.compile(rb"<plain:([a-z ,-]+)>")
_TARGET: Final = 8000
_EXPECTED: Final = (
    f"arp or icmp6 or igmp or ip6 multicast or tcp portrange 2377-2378 or udp port {DEFAULT_MESH_PORT} or "
    f"(icmp[icmptype] = icmp-unreach and icmp[30:2] = {DEFAULT_MESH_PORT})"  # WireGuard does not listen yet
)
_SERVICES: Final = {
    "attached": ("--network", "front", "-p", "8080:8000", "-p", "8080:8000/udp", "-p", "8081:8000/http"),
    "process": ("-p", "8090:8000", "-p", "8090:8000/udp"),
    "host-mode": ("--network", "front", "-p", "8100:8000,mode=host"),
}
_SIZES_BYTES: Final = {socket.SOCK_STREAM: (1 << 19, 1 << 19), socket.SOCK_DGRAM: (*range(1200, 1480, 8), 9000, 60000)}


@dataclass(frozen=True)
class TrafficPath:
    """A way to an echo server from the network namespace `source`. `host` is the name of a route."""

    name: str
    source: Path
    address: str
    port: int
    kind: socket.SocketKind = socket.SOCK_STREAM
    host: str = "echo"

    def exchange(self, size_bytes: int, *, timeout_s: float = 5.0) -> bool:
        """Send this many bytes of the path's marker, and return whether they came back."""
        marker = f"<plain:{self.name}>".encode()
        payload = (marker * (size_bytes // len(marker) + 1))[:size_bytes]
        with open_in(self.source, lambda: socket.socket(type=self.kind)) as sock, contextlib.suppress(OSError):
            sock.settimeout(timeout_s)
            sock.connect((self.address, self.port))
            if self.kind is socket.SOCK_DGRAM:
                sock.send(payload)
                return sock.recv(1 << 16) == payload
            head = f"POST / HTTP/1.1\r\nHost: {self.host}\r\nConnection: close\r\nContent-Length: {size_bytes}\r\n\r\n"
            sock.sendall(head.encode() + payload)
            with sock.makefile("rb") as stream:
                return echo_server.read_body(stream) == payload
        return False


async def start_paths(cluster: Cluster, hosts: Namespaces, *, encrypted: bool) -> list[TrafficPath]:
    """Start the services, and return the paths from the first node to the second once all work.

    Args:
        encrypted: add an encrypted network, which needs the mesh or IPsec.
    """
    entry, cli = cluster.manager, cluster.manager.cli
    networks = {"front": (), "secret": ("--opt", "encrypted")} if encrypted else {"front": ()}
    for name, options in networks.items():
        await cli("network", "create", *options, name)
    joined = [word for name in networks for word in ("--network", name)]
    second = cluster[1]
    only_second = f"node.hostname=={second.name}"
    services = {
        **{name: (*options, "--constraint", "node.role==worker") for name, options in _SERVICES.items()},
        "bound": ("--network", "front", "-p", f"{second.address}:8101:8000,mode=host", "--constraint", only_second),
    }
    create = ("service", "create", "--detach", "--process", "--mode", "global", "--name")
    for name, flags in services.items():
        more = joined[2:] if name == "attached" else ()
        route = ("--route", f"{name}.test:{_TARGET},tls=off")
        await cli(*create, name, *flags, *more, *route, sys.executable, "-IS", echo_server.__file__)
    await cli(*create, "client", *joined, "sleep", "3600")
    return await find_paths(cluster, hosts, entry, second)


async def find_paths(cluster: Cluster, hosts: Namespaces, entry: Node, worker: Node) -> list[TrafficPath]:
    """Return the paths from `entry`, once all work. Those to a single task lead to the one on `worker`."""
    outside = hosts.locate(CLIENT).netns
    assert outside is not None, "each machine of this network has a namespace"
    paths = [
        TrafficPath(f"route, {name}", outside, entry.address, 80, host=f"{name}.test") for name in (*_SERVICES, "bound")
    ]
    paths.append(TrafficPath("http port", outside, entry.address, 8081))
    inside = entry.state_dir / "run" / "netns" / (await _running_task(cluster, "client", entry.name)).id
    server = await _running_task(cluster, "attached", worker.name)
    vips = (await cluster.client.services.get("attached")).service.endpoint.vips
    destinations = [("port, attached", outside, entry.address, 8080), ("port, process", outside, entry.address, 8090)]
    for name, own, vip in zip(("overlay", "encrypted overlay"), server.networks, vips, strict=False):
        destinations += [(name, inside, own.address, _TARGET), (f"{name}, vip", inside, vip.address, _TARGET)]
    for name, *where in destinations:
        paths += [TrafficPath(f"tcp {name}", *where), TrafficPath(f"udp {name}", *where, socket.SOCK_DGRAM)]
    await wait_for_paths(paths)
    return paths


def lost_sizes(paths: list[TrafficPath]) -> dict[str, int]:
    """Send large streams, and datagrams of sizes around all MTUs. Return the first size that each failing path lost."""
    lost = {path.name: next((size for size in _SIZES_BYTES[path.kind] if not path.exchange(size)), 0) for path in paths}
    return {name: size for name, size in lost.items() if size}


async def wait_for_paths(paths: list[TrafficPath]) -> None:
    """Wait until each path works."""
    for path in paths:
        await until(lambda path=path: asyncio.to_thread(path.exchange, 100, timeout_s=0.5), what=f"{path.name} works")


async def _running_task(cluster: Cluster, service: str, node: str) -> Task:
    service_id, node_id = (
        (await cluster.client.services.get(service)).service.id,
        (await cluster.client.nodes.get(node)).id,
    )

    async def poll() -> Task | None:
        tasks = await cluster.client.tasks.list(TaskFilter(service_ids=(service_id,)))
        return next((task for task in tasks if task.node_id == node_id and task.is_endpoint), None)

    return await until(poll, what=f"{service} runs on {node}")


def set_mtu(hosts: Namespaces, nodes: int, mtu: int) -> None:
    """Set the MTU of the links of this many nodes, and of the client's machine."""
    for number in (*range(1, nodes + 1), CLIENT):
        subprocess.run([*hosts.locate(number).nsenter, "ip", "link", "set", "eth0", "mtu", str(mtu)], check=True)


def run_on(node: Node, *command: str) -> str:
    """Run a program on a node's machine, and return its output."""
    return subprocess.run([*node.location.nsenter, *command], check=True, stdout=subprocess.PIPE, text=True).stdout


@dataclass
class Capture:
    """What crossed the switch between nodes.

    Attributes:
        markers: how often each path's marker was readable.
        unexpected: a line for each packet that is neither WireGuard's, nor control traffic, nor neighbour discovery.
        missed: the packets that tcpdump could not keep up with.
    """

    markers: Counter[str]
    unexpected: list[str]
    packets: int = 0
    missed: int = 0


@contextlib.contextmanager
def capturing(hosts: Namespaces, file: Path) -> Iterator[Capture]:
    """Capture all packets that neither come from the client's machine nor go to it. The result is filled in on exit."""
    capture = Capture(Counter(), [])
    options = ("-i", "bridge", "--immediate-mode", "--buffer-size", "131072", "-w", "-")
    command = ["nsenter", f"--net={hosts.switch}", "tcpdump", *options, f"not ether host {hosts.mac(CLIENT)}"]
    with file.open("wb") as out, subprocess.Popen(command, stdout=out, stderr=subprocess.PIPE, text=True) as tcpdump:
        assert tcpdump.stderr is not None, "it is a pipe"
        try:
            assert "listening on" in (line := tcpdump.stderr.readline()), line
            yield capture
        finally:
            tcpdump.terminate()
        counts = {what: int(count) for count, what in re.findall(r"(\d+) packets? (\w+)", tcpdump.stderr.read())}
    capture.packets, capture.missed = counts["captured"], counts["dropped"]
    raw = file.read_bytes()
    capture.markers.update(name.decode() for name in _MARKER.findall(raw))
    others = subprocess.run(["tcpdump", "-nqr", "-", f"not ({_EXPECTED})"], input=raw, capture_output=True, check=True)
    capture.unexpected += others.stdout.decode().splitlines()
