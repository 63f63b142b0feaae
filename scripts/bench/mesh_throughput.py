"""TCP throughput between containers on two nodes of a mesh, against WireGuard configured by hand on the same machines.

    python -m scripts.bench mesh_throughput [--rounds 5] [--seconds 2] [--streams 1]

iperf3 runs in the containers' network namespaces, and the paths are measured alternately. The peer is a second
WireGuard device on each machine, with the same implementation and MTU, set up with `wg` and `ip`:

    by hand                 between the two hosts
    by hand, VXLAN          between the hosts, over a VXLAN device on that tunnel
    overlay                 between the containers, on an overlay network
    published port          from the first container to its node's published port, which leads to the second

Needs root.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from scripts.bench.report import median, print_table, report
from scripts.cluster import Node, until
from scripts.cluster.polling import blocking_until
from swarmpy.daemon.wireguard_go import NICENESS
from swarmpy.model.networking.mesh import MeshDriver
from swarmpy.model.spec.service_spec import EndpointSpec, Placement, PortSpec, ServiceSpec
from tests.support.overlay_swarm import OverlaySwarm, address, service

PORT: Final = 5201
WIREGUARD_PORT: Final = 51820
BY_HAND, BY_HAND_VXLAN, OVERLAY, PUBLISHED = "by hand", "by hand, VXLAN", "overlay", "published port"


def run(*command: str, stdin: str = "") -> str:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, check=True).stdout.strip()


@contextmanager
def background(*command: str) -> Iterator[None]:
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()


@contextmanager
def tunnel_by_hand(nodes: list[Node], driver: MeshDriver) -> Iterator[None]:
    """Connect two hosts as 192.168.90.1 and .2 by WireGuard, and as 192.168.91.1 and .2 by VXLAN over it."""
    keys = [run("wg", "genkey") for _ in nodes]
    with ExitStack() as stack:
        for own, other in ((0, 1), (1, 0)):
            enter, device = nodes[own].location.nsenter, f"hand{os.getpid()}-{own}"
            if driver is MeshDriver.KERNEL:
                run(*enter, "ip", "link", "add", device, "type", "wireguard")
            else:
                priority = ("nice", f"--adjustment={NICENESS}")  # as swarmpyd runs its own
                stack.enter_context(background(*enter, *priority, "wireguard-go", "--foreground", device))
                blocking_until(Path(f"/run/wireguard/{device}.sock").exists, what="wireguard-go listens")
            config = (
                f"[Interface]\nPrivateKey={keys[own]}\nListenPort={WIREGUARD_PORT}\n"
                f"[Peer]\nPublicKey={run('wg', 'pubkey', stdin=keys[other])}\nAllowedIPs=192.168.90.{other + 1}/32\n"
                f"Endpoint={nodes[other].address}:{WIREGUARD_PORT}\n"
            )
            run(*enter, "wg", "setconf", device, "/dev/stdin", stdin=config)
            commands = (
                f"address add 192.168.90.{own + 1}/24 dev {device}\nlink set {device} mtu 1420 up\n"
                f"link add handvx mtu 1370 type vxlan id 1 dstport 8472 remote 192.168.90.{other + 1}\n"
                f"address add 192.168.91.{own + 1}/24 dev handvx\nlink set handvx up\n"
            )
            run(*enter, "ip", "-batch", "-", stdin=commands)
        yield


def throughput_mbit_s(client: tuple[str, ...], server: str, port: int, seconds: int, streams: int) -> float:
    time.sleep(0.2)  # iperf3's server opens its socket again after each test
    options = ("--client", server, "--port", str(port), "--time", str(seconds), "--parallel", str(streams), "--json")
    return float(json.loads(run(*client, "iperf3", *options))["end"]["sum_received"]["bits_per_second"]) / 1e6


def placed_on(node: Node, spec: ServiceSpec) -> ServiceSpec:
    return replace(spec, task=replace(spec.task, placement=Placement(constraints=(f"node.hostname=={node.name}",))))


async def measure(rounds: int, seconds: int, streams: int) -> None:
    async with OverlaySwarm(2, mesh=True) as swarm:
        first, second = swarm.nodes
        network = await swarm.create_network("front")
        endpoint = EndpointSpec(ports=(PortSpec(target=PORT, published=PORT),))
        await swarm.create(placed_on(second, replace(service("server", network), endpoint=endpoint)))
        await swarm.create(placed_on(first, service("client", network)))
        (client,) = await swarm.running("client", 1)
        mesh = (await swarm.client.nodes.get(first.name)).description.mesh
        assert mesh is not None, "the node is on the mesh"
        driver = mesh.driver

        async def started() -> Path | None:  # it is not ready until iperf3 listens
            return next((swarm.netns_path(task) for task in await swarm.tasks("server") if task.status.pid), None)

        in_client = ("nsenter", f"--net={swarm.netns_path(client)}")
        with (
            tunnel_by_hand(swarm.nodes, driver),
            background("nsenter", f"--net={await until(started, what='the server runs')}", "iperf3", "--server"),
            background(*second.location.nsenter, "iperf3", "--server", "--port", str(PORT + 1)),
        ):
            (server,) = await swarm.running("server", 1)

            async def is_forwarded() -> bool:
                return f"port-0.0.0.0-{PORT}" in run(*first.location.nsenter, "nft", "list", "chains")

            await until(is_forwarded, what="the kernel forwards the published port")
            paths = {
                BY_HAND: (first.location.nsenter, "192.168.90.2", PORT + 1),
                BY_HAND_VXLAN: (first.location.nsenter, "192.168.91.2", PORT + 1),
                OVERLAY: (in_client, address(server, network), PORT),
                PUBLISHED: (in_client, first.address, PORT),
            }
            rates: dict[str, list[float]] = {name: [] for name in paths}
            for number in range(rounds):
                for name in sorted(paths, reverse=bool(number % 2)):
                    rates[name].append(await asyncio.to_thread(throughput_mbit_s, *paths[name], seconds, streams))
    print(f"Mbit/s with {driver}")
    print_table(("round", *rates), [(number, *row) for number, row in enumerate(zip(*rates.values(), strict=True), 1)])
    mid = {name: round(median(values), 1) for name, values in rates.items()}
    of_vxlan = round(mid[OVERLAY] / mid[BY_HAND_VXLAN], 3)
    report("mesh_throughput_overlay", mid[OVERLAY], mid[BY_HAND], "Mbit/s", of_vxlan_by_hand=of_vxlan, driver=driver)
    report("mesh_throughput_port", mid[PUBLISHED], mid[BY_HAND], "Mbit/s", driver=driver)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="rounds per path")
    parser.add_argument("--seconds", type=int, default=2, help="duration of each run")
    parser.add_argument("--streams", type=int, default=1, help="parallel TCP connections")
    args = parser.parse_args()
    asyncio.run(measure(args.rounds, args.seconds, args.streams))


if __name__ == "__main__":
    main()
