"""The cost of the failure detector with many peers: CPU time, conntrack entries and file descriptors.

    python -m scripts.bench peer_probes [--peers 300] [--seconds 10] [--mesh] [--idle]

The real monitor runs in one network namespace, and another has all the peers' addresses. The peers' kernel answers on
the monitor's CPU time, which stands in for the answers that a real node gives to its own peers. With `--mesh`, the two
are connected by wireguard-go, and the time of both its ends is added for the same reason. With `--idle`, the
monitor asks the kernel which peers get traffic, and none does; otherwise all count as in use. Needs root and nft.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from ipaddress import IPv4Network
from pathlib import Path
from typing import Final

from scripts.bench.idle import cpu_s
from scripts.bench.lossy_links import lose_packets
from scripts.bench.processes import require, stop_on_exit
from scripts.bench.report import print_table, report
from scripts.cluster.network import Namespaces
from scripts.cluster.node import NodeLocation
from scripts.cluster.polling import blocking_until
from swarmpy.model.networking.endpoints import EndpointsUpdate, NodeAddress
from swarmpy.util.bootstrap.process import raise_open_files_limit
from swarmpy.util.clock import SystemClock
from swarmpy.worker.network.peers.contacts import ContactedPeers
from swarmpy.worker.network.peers.monitor import PeerMonitor
from swarmpy.worker.network.peers.probes import PeerProber
from swarmpy.worker.network.peers.traffic import PeerTraffic

SOURCE: Final = "10.85.0.1"
PEERS: Final = IPv4Network("10.84.0.0/16")
CONNTRACK: Final = "table ip track { chain input { type filter hook input priority 0; ct state new; }; }"


async def monitor_peers(count: int, directory: Path, *, idle: bool) -> None:
    """Run a monitor until the process is stopped."""
    idle_among = PeerTraffic("bench").idle_among if idle else lambda _: frozenset()
    contacted = ContactedPeers(directory / "contacted")
    monitor = PeerMonitor("own", SOURCE, PeerProber, idle_among, contacted, SystemClock(), lambda _: None)
    nodes = tuple(NodeAddress(f"peer{number}", str(PEERS[number + 1])) for number in range(count))
    monitor.apply_update(EndpointsUpdate(1, complete=True, nodes=nodes))
    await monitor.run()


def run_at(location: NodeLocation, *command: str, stdin: str = "") -> str:
    return subprocess.check_output([*location.nsenter, *command], input=stdin, text=True).strip()


@contextlib.contextmanager
def wireguard_end(own: NodeLocation, key: str, other: NodeLocation, other_key: str) -> Iterator[tuple[str, int]]:
    """Run one end of a tunnel, and yield the name of its device and the process ID."""
    device, public_key = f"bench{os.getpid()}-{own.address[-1]}", run_at(own, "wg", "pubkey", stdin=other_key)
    process = subprocess.Popen(
        [*own.nsenter, "wireguard-go", "-f", device], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    with stop_on_exit(process):
        blocking_until(Path(f"/run/wireguard/{device}.sock").exists, what="wireguard-go has started")
        peer = ("peer", public_key, "endpoint", f"{other.address}:4788", "allowed-ips", f"{PEERS},{SOURCE}")
        run_at(own, "wg", "set", device, "listen-port", "4788", "private-key", "/dev/stdin", *peer, stdin=key)
        run_at(own, "ip", "link", "set", device, "up")
        yield device, process.pid


def connect(stack: contextlib.ExitStack, own: NodeLocation, peers: NodeLocation, *, mesh: bool) -> list[int]:
    """Route between the monitor's address and the peers', and return the process IDs of the tunnel, if any."""
    run_at(own, "ip", "address", "add", SOURCE, "dev", "lo")
    run_at(peers, "ip", "route", "add", "local", str(PEERS), "dev", "lo")
    keys = {location: run_at(location, "wg", "genkey") for location in (own, peers) if mesh}
    pids = []
    for here, there, destination in ((own, peers, str(PEERS)), (peers, own, SOURCE)):
        run_at(here, "nft", CONNTRACK)
        next_hop = ("via", there.address)
        if mesh:
            device, pid = stack.enter_context(wireguard_end(here, keys[here], there, keys[there]))
            next_hop = ("dev", device)
            pids.append(pid)
        run_at(here, "ip", "route", "add", destination, *next_hop)
    return pids


def measure(count: int, seconds: float, *, mesh: bool, idle: bool) -> None:
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Namespaces()))
        own, peers = network.locate(1), network.locate(2)
        tunnel = connect(stack, own, peers, mesh=mesh)
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        command = [*own.nsenter, sys.executable, "-m", __spec__.name, "--peers", str(count), "--monitor", directory]
        monitor = subprocess.Popen([*command, "--idle"] if idle else command, stdout=subprocess.DEVNULL)
        stack.enter_context(stop_on_exit(monitor))
        descriptors = Path(f"/proc/{monitor.pid}/fd")
        blocking_until(lambda: len(list(descriptors.iterdir())) > count, what="the monitor has started")

        def sample(what: str) -> tuple[str, float, float, int, int]:
            time.sleep(2)
            before_s = cpu_s([monitor.pid]), cpu_s(tunnel)
            time.sleep(seconds)
            shares = (
                100 * (cpu_s(pids) - s) / seconds for pids, s in zip(([monitor.pid], tunnel), before_s, strict=True)
            )
            entries = int(run_at(own, "cat", "/proc/sys/net/netfilter/nf_conntrack_count"))
            return what, next(shares), next(shares), entries, len(list(descriptors.iterdir()))

        rows = [sample("all answer")]
        for location in (own, peers):
            lose_packets(location, 2)
        rows.append(sample("2 % loss"))
        network.unplug(2)
        rows.append(sample("all are lost"))
    print_table([f"{count} peers", "% of a core", "wireguard-go %", "conntrack entries", "file descriptors"], rows)
    report("peer_probes", rows[0][1] + rows[0][2], None, "% of a core", peers=count, mesh=int(mesh), idle=int(idle))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--peers", type=int, default=300)
    parser.add_argument("--seconds", type=float, default=10, help="of each measurement")
    parser.add_argument("--mesh", action="store_true")
    parser.add_argument("--idle", action="store_true")
    parser.add_argument("--monitor", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("this benchmark needs root")
    if args.monitor:
        raise_open_files_limit()
        asyncio.run(monitor_peers(args.peers, args.monitor, idle=args.idle))
    require({"nft": "nftables", **({"wg": "wireguard-tools", "wireguard-go": "wireguard-go"} if args.mesh else {})})
    measure(args.peers, args.seconds, mesh=args.mesh, idle=args.idle)
    return 0


if __name__ == "__main__":
    sys.exit(main())
