"""A cluster of simulated hosts: network namespaces on one bridge, each with its own containerd."""

from __future__ import annotations

import asyncio
import json
import os
import random
import socket
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import TracebackType
from typing import Final, Self, TypeVar

import dnslib
from msgspec.structs import replace

from scripts.cluster import STOP_TASKS, Namespaces, Network, Node
from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.model.networking.network import NetworkAddress, NetworkSpec
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    NetworkAttachment,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import Runtime
from swarmpy.model.workload.task import Task
from swarmpy.util.clock import SystemClock
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.instance import containerd_namespace, read_containerd_instance
from swarmpy.worker.dataplane.protocol import TASK_NAME_SERVER
from swarmpy.worker.executor.container.components import LazyImageStore
from swarmpy.worker.image.importer import Importer
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.network.link import names
from tests.support.images import busybox_image, write_layout_tar
from tests.support.link_hosts import connect
from tests.support.swarm import Swarm

IMAGE: Final = "web:1"
SERVE: Final = (
    "sh",
    "-c",
    "mkdir -p /w; echo $HOSTNAME > /w/index.html; trap 'exit 0' TERM; httpd -f -p 80 -h /w & wait",
)
SLEEP: Final = ("sh", "-c", "trap 'exit 0' TERM; sleep 3600 & wait")
_COMMAND_TIMEOUT_S: Final = 20.0
T = TypeVar("T")


class OverlaySwarm(Swarm):
    """A cluster whose nodes run as root on separate hosts, with busybox loaded as `IMAGE`.

    Leaving the context fails if any resources were leaked. With `mesh`, the test also needs "mesh". With `empty`, the
    nodes have never held an image, like new servers.
    """

    def __init__(
        self,
        size: int,
        *,
        options: Sequence[str] = (),
        mesh: bool = False,
        network: Network | None = None,
        empty: bool = False,
        wrap: Sequence[str] = (),
    ) -> None:
        options = (*STOP_TASKS, "--containerd", "", *options)
        super().__init__(size, options=options, network=network or Namespaces(), wrap=wrap)
        self._is_empty = empty
        if mesh:
            self.spec = replace(self.spec, mesh=MeshSpec())

    @property
    def hosts(self) -> Namespaces:
        assert isinstance(self.network, Namespaces), "it was made with them"
        return self.network

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        if self._is_empty:
            return self
        archive = self.root / "image.tar"
        write_layout_tar(archive, {IMAGE: busybox_image()})
        for node in self.nodes:
            await load_images(node, archive)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self.close()
            await asyncio.to_thread(self.stop)
            left = [line for node in self.nodes for line in leftovers(node)]
            if left and error is None:
                raise RuntimeError("these were left behind:\n" + "\n".join(left))
        finally:
            await asyncio.to_thread(self.discard)

    async def create_network(self, name: str, **spec: object) -> str:
        """Create a network and return its id."""
        return (await self.client.networks.create(NetworkSpec(name=name, **spec))).id  # type: ignore[arg-type]  # untyped

    def run_in(
        self, task: Task, *words: str, timeout_s: float = _COMMAND_TIMEOUT_S
    ) -> subprocess.CompletedProcess[str]:
        """Run a busybox command in a task's mount and network namespaces."""
        command = ["nsenter", "--target", str(task.status.pid), "--mount", "--net", "--root", "--wd", "busybox", *words]
        environ = {"PATH": os.defpath}  # resolved inside the task too
        return subprocess.run(command, env=environ, capture_output=True, text=True, timeout=timeout_s, check=False)

    @contextmanager
    def dropping(self, node: Node, match: str) -> Iterator[None]:
        """Drop the packets for a node that match an nftables expression."""
        nft = [*node.location.nsenter, "nft"]
        chain = f"chain input {{ type filter hook input priority 0; {match} drop; }}"
        subprocess.run([*nft, f"table inet test {{ {chain}; }}"], check=True)
        try:
            yield
        finally:
            subprocess.run([*nft, "delete table inet test"], check=True)

    async def until_ping(self, status: str) -> None:
        """Wait until `node ping` shows this status for all pairs."""

        async def has_status() -> bool:
            done = await self.manager.cli("node", "ping", "--format=json", check=False)
            return {json.loads(line)["Status"] for line in done.out.splitlines()} == {status}

        await self.until(has_status, what=f"node ping says {status}")

    def netns_path(self, task: Task) -> Path:
        """Return the path of a task's network namespace."""
        return next(path for node in self.nodes if (path := node.state_dir / "run" / "netns" / task.id).exists())

    def get(self, task: Task, address: str, *, port: int = 80, timeout_s: float = 5.0) -> str:
        """Send an HTTP request from a task, and return the response body, or an empty string on failure."""
        try:
            with connect(self.netns_path(task), address, port, timeout_s=timeout_s) as sock:
                sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
                response = b"".join(iter(lambda: sock.recv(1 << 16), b""))
        except OSError:
            return ""
        return response.partition(b"\r\n\r\n")[2].decode().strip()

    async def wait_for_vip_backends(self, task: Task, vip: str, tasks: Sequence[Task], *, port: int = 80) -> None:
        """Wait until the VIP forwards `task`'s requests to all of `tasks`, which happens shortly after they start."""

        async def to_all() -> bool:
            answers = "".join([self.get(task, vip, port=port) for _ in range(2 * len(tasks))])
            return all(
                default_task_hostname(each.id) in answers or each.id in answers for each in tasks
            )  # process tasks respond with their id

        await self.until(to_all, what=f"{vip} leads to {len(tasks)} tasks")

    def resolve(
        self, task: Task, name: str, kind: str = "A", *, timeout_s: float = _COMMAND_TIMEOUT_S
    ) -> tuple[int, set[str]]:
        """Query the name server in a task's namespace. Return the response code and the addresses."""
        question = dnslib.DNSRecord.question(name, kind)

        def make() -> socket.socket:
            return socket.socket(socket.AF_INET, socket.SOCK_DGRAM)

        with open_in(self.netns_path(task), make) as sock:
            sock.settimeout(timeout_s)
            sock.sendto(question.pack(), (TASK_NAME_SERVER, 53))
            response = dnslib.DNSRecord.parse(sock.recv(4096))
        return response.header.rcode, {str(row.rdata) for row in response.rr}

    def on_host(self, node: Node, make: Callable[[], T]) -> T:
        """Call `make` in the network namespace of a node's host."""
        return open_in(Path(node.location.nsenter[1].removeprefix("--net=")), make)

    async def has_resource_counts(self, before: list[dict[str, int]]) -> bool:
        """Return whether each host's `resource_counts` equal `before`."""
        return [resource_counts(node) for node in self.nodes] == before

    async def vip(self, service: str, network_id: str) -> str:
        """Return a service's address on a network."""
        vips = (await self.client.services.get(service)).service.endpoint.vips
        return next(vip.address for vip in vips if vip.network_id == network_id)


def service(
    name: str,
    *networks: str,
    command: Sequence[str] = SLEEP,
    replicas: int = 1,
    update: UpdateConfig | None = None,
    aliases: tuple[str, ...] = (),
    **container: object,
) -> ServiceSpec:
    """Return a service of containers on networks."""
    joined = tuple(NetworkAttachment(target=network, aliases=aliases) for network in networks)
    spec = ContainerSpec(image=IMAGE, command=tuple(command), **container)  # type: ignore[arg-type]  # untyped
    task = TaskSpec(runtime=Runtime.CONTAINER, container=spec, networks=joined)
    return ServiceSpec(
        name=name, task=task, mode=ServiceMode(replicas=replicas), update=update or UpdateConfig(monitor_s=0.1)
    )


def address(task: Task, network_id: str) -> str:
    """Return a task's address on a network."""
    given: tuple[NetworkAddress, ...] = task.networks
    return next(one.address for one in given if one.network_id == network_id)


async def load_images(node: Node, archive: Path) -> None:
    """Import an archive of images into a node's containerd."""
    await node.ready()
    runtime = read_containerd_instance(node.state_dir)
    assert runtime.socket is not None, runtime.missing
    client = ContainerdConnection.connect(runtime.socket, containerd_namespace(node.state_dir))
    try:
        await client.wait_until_serving(_COMMAND_TIMEOUT_S)
        clock = SystemClock()
        images = LazyImageStore(client, node.state_dir, runtime.driver, clock=clock, rng=random.Random(1))
        opened = await images.open()
        importer = Importer(client, opened.snapshotter, opened.unpacker, clock, opened.platform)
        await importer.load(archive)
    finally:
        await client.close()


def resource_counts(node: Node) -> dict[str, int]:
    """Count the links, namespace files, mounts and wiring records of a node's tasks.

    The fabric namespace belongs to the node, so it is not counted.
    """
    links = _run_on_host(node, "ip", "-o", "link")
    pins = [path for path in (node.state_dir / "run" / "netns").glob("*") if path.name != names.FABRIC]
    mounts = [line for line in Path("/proc/self/mountinfo").read_text().splitlines() if str(node.state_dir) in line]
    return {
        "links": sum("@" in line for line in links),
        "pins": len(pins),
        "mounts": sum(not line.split()[4].endswith(f"/{names.FABRIC}") for line in mounts),
        "records": len(list((node.state_dir / "run" / "wiring").glob("*"))),
    }


def leftovers(node: Node) -> list[str]:
    """Return a line for everything that a stopped node has left on its host."""
    links = [line for line in _run_on_host(node, "ip", "-o", "link") if " sp" in line]
    tables = [line for line in _run_on_host(node, "nft", "list", "tables") if "swarmpy" in line]
    mounts = [line for line in Path("/proc/self/mountinfo").read_text().splitlines() if str(node.state_dir) in line]
    policies = [line for line in _run_on_host(node, "ip", "xfrm", "policy") if "dport 4790" in line]
    routes = [line for line in _run_on_host(node, "ip", "route") if line.startswith("unreachable")]
    return [f"{node.name}: {line}" for line in (*links, *tables, *mounts, *policies, *routes)]


def _run_on_host(node: Node, *command: str) -> list[str]:
    run = subprocess.run([*node.location.nsenter, *command], capture_output=True, text=True, check=False)
    return run.stdout.splitlines()
