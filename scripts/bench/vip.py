"""Requests and new connections per second through a VIP and directly to its backend, measured with wrk.

The clients and nginx, which has two backend addresses, run in separate namespaces on one bridge, like tasks on a
network. Two clients have a VIP table: one connects to the VIP, and one directly to a backend. A third (`bare`) has no
VIP table, and so no connection tracking, and also connects directly. Each path has its own client, because after DNAT
one client's connections over both paths would differ only by source port and soon collide. The paths are measured
alternately for several rounds. Then table updates are timed in a namespace with many services.

The last lines are JSON results. On a shared machine, `cpu_ratio` (direct CPU time per request divided by the VIP's) is
more reliable than the rates. Run `python -m scripts.bench.vip` as root; needs wrk, nginx and iproute2.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import re
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Final, NamedTuple

from scripts.bench.processes import require, stop_on_exit
from scripts.bench.proxy import cpu_time_s
from scripts.bench.report import median, print_table, report
from swarmpy.worker.machine.namespace import open_in, pin, unpin
from swarmpy.worker.machine.netfilter.sock import NetfilterSocket
from swarmpy.worker.network.nft.host_rules import EgressConfig, HostPortForward
from swarmpy.worker.network.nft.host_table import HostNftTable
from swarmpy.worker.network.nft.vip import Vip
from swarmpy.worker.network.nft.vips import VipTable

PACKAGES: Final = {"wrk": "wrk", "nginx": "nginx-light", "ip": "iproute2", "nsenter": "util-linux"}
LOADS: Final = {"vip_keepalive": (), "vip_new_connections": ("-H", "Connection: close")}
UNITS: Final = {"vip_keepalive": "requests/s", "vip_new_connections": "connections/s"}
START_TIMEOUT_S: Final = 10.0
VIP: Final = IPv4Address("10.0.1.2")
CLIENTS: Final = {"bare": "10.0.1.10", "direct": "10.0.1.11", "vip": "10.0.1.12"}
BACKENDS: Final = (IPv4Address("10.0.1.100"), IPv4Address("10.0.1.101"))
TARGETS: Final = {"bare": BACKENDS[0], "direct": BACKENDS[0], "vip": VIP}
"""The destination address of each path."""

NGINX: Final = """
worker_processes 1; daemon off; pid {folder}/nginx.pid; error_log {folder}/nginx.log;
events {{ worker_connections 8192; }}
http {{
  access_log off; keepalive_requests 1000000000; keepalive_timeout 600s;
  client_body_temp_path {folder}/a; proxy_temp_path {folder}/b; fastcgi_temp_path {folder}/c;
  uwsgi_temp_path {folder}/d; scgi_temp_path {folder}/e;
  server {{ listen 80 backlog=4096; location / {{ return 200 "hello\\n"; }} }}
}}
"""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9, help="rounds per path")
    parser.add_argument("--seconds", type=int, default=1, help="duration of each run")
    parser.add_argument("--connections", type=int, default=64, help="number of wrk connections")
    parser.add_argument("--services", type=int, default=100, help="services (10 tasks each) for timing table updates")
    args = parser.parse_args()
    require(PACKAGES)
    if os.geteuid() != 0:
        sys.exit("creating network namespaces needs root; run this as root")
    with tempfile.TemporaryDirectory(prefix="vip-bench-") as name, contextlib.ExitStack() as stack:
        directory = Path(name)
        namespaces = {
            namespace: create_namespace(directory / namespace, stack) for namespace in ("fabric", "server", *CLIENTS)
        }
        connect_namespaces(namespaces)
        server = stack.enter_context(run_nginx(directory, namespaces["server"]))
        loader = WrkRunner(namespaces, server.pid, args.seconds, args.connections)
        for route in ("direct", "vip"):
            sock = stack.enter_context(open_in(namespaces[route], NetfilterSocket.open))
            vips = VipTable(sock, rng=random.Random(0))
            vips.ensure()
            vips.sync([Vip(VIP, BACKENDS)])
        for bench, headers in LOADS.items():
            compare(bench, headers, loader, args.rounds)
        measure_changes(vips, sock, args.services)
    return 0


def compare(bench: str, headers: Sequence[str], loader: WrkRunner, rounds: int) -> None:
    """Measure the paths alternately, then print each round and the medians."""
    found: dict[str, list[Sample]] = {route: [] for route in TARGETS}
    for number in range(rounds):
        # Alternate the order, so that rising background load does not bias the result.
        for route in sorted(TARGETS, reverse=bool(number % 2)):
            found[route].append(loader.load(route, TARGETS[route], headers))
    print(f"{bench} ({UNITS[bench]}; CPU us per request)")
    heads = [f"{route} {what}" for route in TARGETS for what in ("rate", "us")]
    columns = [[value for route in TARGETS for value in found[route][number]] for number in range(rounds)]
    print_table(("round", *heads), [(number, *row) for number, row in enumerate(columns, 1)])
    rate = {route: median([sample.rate for sample in found[route]]) for route in TARGETS}
    cpu_us = {route: median([sample.cpu_us for sample in found[route]]) for route in TARGETS}
    report(
        bench,
        rate["vip"],
        round(rate["direct"]),
        UNITS[bench],
        cpu_ratio=round(cpu_us["direct"] / cpu_us["vip"], 3),
        bare=round(rate["bare"]),
        bare_ratio=round(rate["vip"] / rate["bare"], 3),
        bare_cpu_ratio=round(cpu_us["bare"] / cpu_us["vip"], 3),
    )


class Sample(NamedTuple):
    """One wrk run: the rate per second, and the CPU time of wrk and nginx per request."""

    rate: float
    cpu_us: float


class WrkRunner:
    """Runs wrk in a client's namespace."""

    def __init__(self, namespaces: Mapping[str, Path], server_pid: int, seconds: int, connections: int) -> None:
        self._namespaces = namespaces
        self._server_pid = server_pid
        self._options = ("-t1", f"-c{connections}", f"-d{seconds}s")

    def load(self, client: str, address: IPv4Address, headers: Sequence[str]) -> Sample:
        before_s = self._cpu_time_s()
        wrk = ["wrk", *self._options, *headers, f"http://{address}/"]
        done = subprocess.run(in_namespace(self._namespaces[client], wrk), capture_output=True, text=True, check=True)
        used_s = self._cpu_time_s() - before_s
        rate = re.search(r"Requests/sec:\s+([\d.]+)", done.stdout)
        count = re.search(r"(\d+) requests in", done.stdout)
        if rate is None or count is None or "Non-2xx" in done.stdout or "Socket errors" in done.stdout:
            sys.exit(f"wrk against {address} failed:\n{done.stdout}{done.stderr}")
        return Sample(float(rate[1]), used_s * 1e6 / max(1, int(count[1])))

    def _cpu_time_s(self) -> float:
        """Return the total CPU time of the server and of all wrk runs so far."""
        used = resource.getrusage(resource.RUSAGE_CHILDREN)
        return used.ru_utime + used.ru_stime + cpu_time_s(self._server_pid)


def measure_changes(vips: VipTable, sock: NetfilterSocket, services: int) -> None:
    """Time what a worker does: building a namespace's table, changing one service, publishing one port."""
    wanted = [make_vip(number) for number in range(services)]
    vips.sync(())
    started_s = time.perf_counter()
    vips.ensure()
    vips.sync(wanted)
    build_s = time.perf_counter() - started_s
    first = wanted[0]
    fewer = Vip(first.address, first.backends[:-1])
    other = Vip(first.address, (*first.backends[:-1], IPv4Address("10.99.0.1")))
    port = HostPortForward("tcp", IPv4Address("127.0.0.2"), 30000, IPv4Address("172.18.0.2"), 80)
    with contextlib.closing(sock):
        host = HostNftTable(sock, "0" * 12, EgressConfig("sp000000", IPv4Network("172.18.0.0/20")))
        host.ensure()
        timings = {
            "scaled_us": mean_time_us(lambda: vips.change([fewer]), lambda: vips.change([first])),
            "replaced_us": mean_time_us(lambda: vips.change([other]), lambda: vips.change([first])),
            "unchanged_us": mean_time_us(lambda: vips.sync(wanted), lambda: None) * 2,
            "published_us": mean_time_us(lambda: host.change(add=[port]), lambda: host.change(remove=[port])),
        }
    print(f"updates to a table of {services} services with {len(first.backends)} tasks each")
    print_table(("what", "us"), [("full build", build_s * 1e6), *((name, value) for name, value in timings.items())])
    rounded = {name: round(value, 1) for name, value in timings.items()}
    report("vip_build", build_s * 1000, None, "ms", services=services, **rounded)


def mean_time_us(do: Callable[[], object], undo: Callable[[], object], times: int = 200) -> float:
    """Call `do` and `undo` alternately, and return the mean time per call in microseconds."""
    started_s = time.perf_counter()
    for _ in range(times):
        do()
        undo()
    return (time.perf_counter() - started_s) / times / 2 * 1e6


def make_vip(number: int) -> Vip:
    """Return a VIP with ten backends."""
    first = int(IPv4Address("10.1.0.0")) + number * 16
    return Vip(IPv4Address(first), tuple(IPv4Address(first + offset) for offset in range(1, 11)))


# -- namespaces


def create_namespace(path: Path, stack: contextlib.ExitStack) -> Path:
    """Create a namespace that is removed when `stack` closes."""
    pin(path)
    stack.callback(unpin, path)
    ip(path, "link set lo up")
    return path


def connect_namespaces(namespaces: dict[str, Path]) -> None:
    """Put the server and the clients on one bridge."""
    fabric = namespaces["fabric"]
    open_in(fabric, disable_bridge_netfilter)
    ip(fabric, "link add net type bridge", "link set net up")
    addresses_by_name = {
        "server": [str(address) for address in BACKENDS],
        **{name: [at] for name, at in CLIENTS.items()},
    }
    for name, addresses in addresses_by_name.items():
        ip(
            fabric,
            f"link add {name} type veth peer name eth0 netns {namespaces[name]}",
            f"link set {name} master net",
            f"link set {name} up",
        )
        ip(namespaces[name], *(f"address add {address}/24 dev eth0" for address in addresses), "link set eth0 up")


def disable_bridge_netfilter() -> None:
    """Keep bridged frames out of the IP netfilter hooks, as on task networks."""
    switch = Path("/proc/sys/net/bridge/bridge-nf-call-iptables")
    if switch.exists():
        switch.write_text("0")


def ip(namespace: Path, *lines: str) -> None:
    subprocess.run(in_namespace(namespace, ["ip", "-batch", "-"]), input="\n".join(lines), text=True, check=True)


def in_namespace(namespace: Path, command: Sequence[str]) -> list[str]:
    return ["nsenter", f"--net={namespace}", *command]


@contextlib.contextmanager
def run_nginx(directory: Path, namespace: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run nginx in a namespace, and wait until it listens."""
    directory.chmod(0o755)  # when started as root, nginx drops to another user
    (directory / "nginx.conf").write_text(NGINX.format(folder=directory))
    process = subprocess.Popen(in_namespace(namespace, ["nginx", "-c", str(directory / "nginx.conf")]))
    with stop_on_exit(process):
        deadline_s = time.monotonic() + START_TIMEOUT_S
        while not (directory / "nginx.pid").exists():  # written when it listens
            if process.poll() is not None or time.monotonic() > deadline_s:
                sys.exit("nginx did not start; see its output above")
            time.sleep(0.05)
        yield process


if __name__ == "__main__":
    sys.exit(main())
