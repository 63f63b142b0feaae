"""Requests and new connections per second of the data plane's load balancer and of HAProxy, measured with wrk.

Both balance across two nginx listeners on loopback, and are measured alternately for several rounds. Plain ports are
compared with HAProxy's `mode tcp`, and `protocol=http` ports with `mode http`. If installed, docker-proxy is measured
too, with its single backend. With two or more CPUs, each proxy is pinned to `--cores` of them and the load to the rest.

The last lines are JSON objects with the medians. On a shared machine, `cpu_ratio` (HAProxy's CPU time per request
divided by swarmpy's) is more reliable than the rates. Run `python -m scripts.bench proxy`; needs wrk, nginx and
haproxy.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import re
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scripts.bench.processes import apply_endpoints, require, stop_on_exit
from scripts.cluster.node import node_python
from scripts.compiled_wheel import unpack
from swarmpy.model.networking.endpoints import (
    AppProtocol,
    Backend,
    EndpointsUpdate,
    HostPort,
    ServiceEndpoint,
    ServicePort,
)

ADDRESS: Final = "127.0.0.1"
START_TIMEOUT_S: Final = 10.0
PACKAGES: Final = {"wrk": "wrk", "nginx": "nginx-light", "haproxy": "haproxy", "taskset": "util-linux"}
LOADS: Final = {"proxy_keepalive": (), "proxy_new_connections": ("-H", "Connection: close")}
UNITS: Final = {"proxy_keepalive": "requests/s", "proxy_new_connections": "connections/s"}
HTTP: Final = "_http"
MICROSECONDS_PER_UNIT: Final = {"us": 1.0, "ms": 1e3, "s": 1e6}

NGINX: Final = """
worker_processes {processes}; daemon off; pid {folder}/nginx.pid; error_log {folder}/nginx.log;
events {{ worker_connections 8192; }}
http {{
  access_log off; keepalive_requests 1000000000; keepalive_timeout 600s;
  client_body_temp_path {folder}/a; proxy_temp_path {folder}/b; fastcgi_temp_path {folder}/c;
  uwsgi_temp_path {folder}/d; scgi_temp_path {folder}/e;
  server {{ {listens} location / {{ return 200 "hello\\n"; }} }}
}}
"""
HAPROXY: Final = """
global
  nbthread {threads}
  maxconn 8192
defaults
  mode tcp
  timeout connect 3s
  timeout client 600s
  timeout server 600s
listen plain
  bind {address}:{port} backlog 4096
  balance roundrobin
{servers}
listen http
  mode http
  bind {address}:{http_port} backlog 4096
  balance roundrobin
{servers}
"""


@dataclass(frozen=True)
class Target:
    """A port to load, and the process whose CPU time is measured."""

    name: str
    port: int
    pid: int


@dataclass(frozen=True)
class Sample:
    """One wrk run: the rate per second, p99 latency, and the target's CPU time per request."""

    rate: float
    p99_us: float
    cpu_us: float


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=11, help="rounds per target")
    parser.add_argument("--seconds", type=int, default=1, help="duration of each run")
    parser.add_argument("--connections", type=int, default=64, help="number of wrk connections")
    parser.add_argument(
        "--wheel", type=Path, help="run the data plane from this wheel, such as the one built by `make wheel`"
    )
    parser.add_argument("--cores", type=int, default=1, help="CPU cores per proxy (swarmpy processes, HAProxy threads)")
    args = parser.parse_args()
    if args.wheel and args.cores > 1:
        parser.error(
            "--wheel needs --cores 1, as extra processes run the installed package: install the wheel and omit --wheel"
        )
    require(PACKAGES)
    with tempfile.TemporaryDirectory(prefix="proxy-bench-") as directory, contextlib.ExitStack() as stack:
        targets = start(Path(directory), stack, {"ours": python_command(Path(directory), args.wheel)}, args.cores)
        results = measure(targets, args)
    for bench, samples in results.items():
        print(json.dumps(summarize(bench, samples)))
        print(json.dumps(summarize(bench, samples, HTTP)))
    return 0


def start(
    directory: Path, stack: contextlib.ExitStack, pythons: Mapping[str, Sequence[str]], cores: int
) -> list[Target]:
    """Start backends and proxies, and a data plane with each of the named `pythons`; all are stopped with `stack`."""
    directory.chmod(0o755)  # when started as root, nginx drops to another user
    backends = [free_port(), free_port()]
    cpus = f"0-{cores - 1}"
    listens = " ".join(f"listen {ADDRESS}:{port} backlog=4096;" for port in backends)
    (directory / "nginx.conf").write_text(NGINX.format(folder=directory, listens=listens, processes=cores))
    nginx = stack.enter_context(run_process(["nginx", "-c", str(directory / "nginx.conf")], load_cpus(cores), backends))
    peer_port, peer_http_port = free_port(), free_port()
    servers = "\n".join(f"  server s{number} {ADDRESS}:{port}" for number, port in enumerate(backends))
    configuration = HAPROXY.format(
        address=ADDRESS, port=peer_port, http_port=peer_http_port, servers=servers, threads=cores
    )
    (directory / "haproxy.cfg").write_text(configuration)
    haproxy = ["haproxy", "-db", "-q", "-f", str(directory / "haproxy.cfg")]
    peer = stack.enter_context(run_process(haproxy, cpus, [peer_port]))
    targets = [Target("direct", backends[0], nginx.pid), Target("haproxy", peer_port, peer.pid)]
    targets.append(Target(f"haproxy{HTTP}", peer_http_port, peer.pid))
    for name, python in pythons.items():
        tcp_port, http_port = free_port(), free_port()
        state = directory / name
        state.mkdir()
        (state / "node.toml").write_text(f"[network]\nbalancer-processes = {cores}\n")
        plane = ["-m", "swarmpy.worker.dataplane", "--state-dir", str(state), "--addr", ADDRESS, "--dns-port", "0"]
        ours = stack.enter_context(run_process([*python, *plane, "--log-level", "warning"], cpus, []))
        asyncio.run(configure(state / "run" / "dataplane.sock", backends, tcp_port, http_port))
        targets += [Target(name, tcp_port, ours.pid), Target(f"{name}{HTTP}", http_port, ours.pid)]
    if shutil.which("docker-proxy"):
        port = free_port()
        docker = f"exec docker-proxy -proto tcp -host-ip {ADDRESS} -host-port {port} -container-ip {ADDRESS}"
        # docker-proxy reports readiness on descriptor 3.
        command = ["sh", "-c", f"{docker} -container-port {backends[0]} 3>/dev/null"]
        targets.append(Target("docker", port, stack.enter_context(run_process(command, cpus, [port])).pid))
    return targets


def python_command(directory: Path, wheel: Path | None) -> list[str]:
    """Return a Python command that imports the project from `wheel`, if given."""
    if wheel is None:
        return node_python()
    unpack(wheel, directory / "wheel")
    return ["env", "-C", str(directory / "wheel"), sys.executable]


def measure(targets: Sequence[Target], args: argparse.Namespace) -> dict[str, dict[str, list[Sample]]]:
    """Load each target in turn, `rounds` times, printing each round; return samples by bench and target."""
    results: dict[str, dict[str, list[Sample]]] = {}
    for bench, headers in LOADS.items():
        samples: dict[str, list[Sample]] = {target.name: [] for target in targets}
        print(f"{bench} ({UNITS[bench]}; p99 us; CPU us per request)")
        for number in range(1, args.rounds + 1):
            for target in targets:
                samples[target.name].append(run_wrk(target, args, headers))
            cells = (
                f"{name} {found[-1].rate:>7.0f} {found[-1].p99_us:>6.0f} {found[-1].cpu_us:>5.1f}"
                for name, found in samples.items()
            )
            print(f"{number:>3}  {'   '.join(cells)}", flush=True)
        results[bench] = samples
    return results


def run_wrk(target: Target, args: argparse.Namespace, headers: Sequence[str]) -> Sample:
    """Run wrk once against `target`."""
    url = f"http://{ADDRESS}:{target.port}/"
    wrk = ["wrk", f"-t{args.cores}", f"-c{args.connections}", f"-d{args.seconds}s", "--latency", *headers, url]
    before_s = cpu_time_s(target.pid)
    done = subprocess.run(pin_to_cpus(wrk, load_cpus(args.cores)), capture_output=True, text=True, check=True)
    used_s = cpu_time_s(target.pid) - before_s
    rate = re.search(r"Requests/sec:\s+([\d.]+)", done.stdout)
    p99 = re.search(r"99%\s+([\d.]+)(us|ms|s)", done.stdout)
    count = re.search(r"(\d+) requests in", done.stdout)
    if rate is None or p99 is None or count is None or "Non-2xx" in done.stdout:
        sys.exit(f"wrk against {target.name} failed:\n{done.stdout}{done.stderr}")
    return Sample(float(rate[1]), float(p99[1]) * MICROSECONDS_PER_UNIT[p99[2]], used_s * 1e6 / max(1, int(count[1])))


def summarize(bench: str, samples: dict[str, list[Sample]], kind: str = "") -> dict[str, object]:
    """Return the medians of one benchmark, for plain ports or for the port `kind` given."""
    ours, peer, direct = (samples[name] for name in (f"ours{kind}", f"haproxy{kind}", "direct"))
    mine, theirs = (statistics.median(sample.rate for sample in found) for found in (ours, peer))
    result: dict[str, object] = {
        "bench": bench + kind,
        "ours": round(mine),
        "peer": round(theirs),
        "ratio": median_ratio([sample.rate for sample in ours], [sample.rate for sample in peer]),
        "unit": UNITS[bench],
        "direct": round(statistics.median(sample.rate for sample in direct)),
    }
    for name, found in (("ours", ours), ("peer", peer)):
        result[f"{name}_p99_us"] = round(statistics.median(sample.p99_us for sample in found))
        result[f"{name}_cpu_us"] = round(statistics.median(sample.cpu_us for sample in found), 1)
    result["cpu_ratio"] = median_ratio([sample.cpu_us for sample in peer], [sample.cpu_us for sample in ours])
    if "docker" in samples and not kind:
        result["docker"] = round(statistics.median(sample.rate for sample in samples["docker"]))
    return result


def median_ratio(above: Sequence[float], below: Sequence[float]) -> float:
    """Return the median of per-round ratios, since the machine's speed varies between rounds."""
    return round(statistics.median(rate / other for rate, other in zip(above, below, strict=True)), 3)


async def configure(path: Path, backends: Sequence[int], tcp_port: int, http_port: int) -> None:
    """Send the services to the data plane, and wait until their ports are listening."""
    ports = {"tcp": (tcp_port, AppProtocol.TCP), "http": (http_port, AppProtocol.HTTP)}
    update = EndpointsUpdate(
        revision=1,
        complete=True,
        services=tuple(
            ServiceEndpoint(name, name, ports=(ServicePort(80, published=port, app_protocol=protocol),))
            for name, (port, protocol) in ports.items()
        ),
        backends=tuple(
            Backend(f"{name}.{slot}", name, slot, "node", ADDRESS, (HostPort(80, port),))
            for name in ports
            for slot, port in enumerate(backends, 1)
        ),
    )
    async with asyncio.timeout(START_TIMEOUT_S):
        await apply_endpoints(path, update)
    await asyncio.to_thread(await_ports, (tcp_port, http_port))


# -- processes


@contextlib.contextmanager
def run_process(command: Sequence[str], cpus: str, ports: Sequence[int]) -> Iterator[subprocess.Popen[bytes]]:
    """Run a process pinned to `cpus` for the duration of the context, after waiting until it listens on `ports`."""
    process = subprocess.Popen(pin_to_cpus(command, cpus))
    with stop_on_exit(process):
        await_ports(ports)
        yield process


def await_ports(ports: Sequence[int]) -> None:
    deadline_s = time.monotonic() + START_TIMEOUT_S
    for port in ports:
        while True:
            with contextlib.suppress(OSError), socket.create_connection((ADDRESS, port), timeout=1.0):
                break
            if time.monotonic() > deadline_s:
                sys.exit(f"nothing is listening on {ADDRESS}:{port}; see the output above")
            time.sleep(0.05)


def pin_to_cpus(command: Sequence[str], cpus: str) -> list[str]:
    """Return `command` pinned to `cpus`, or unchanged if only one CPU is available."""
    return ["taskset", "-c", cpus, *command] if len(os.sched_getaffinity(0)) > 1 else list(command)


def load_cpus(cores: int) -> str:
    """Return the CPUs not used by the proxies, or all CPUs if none is left."""
    count = os.cpu_count() or 1
    return f"{cores if cores < count else 0}-{count - 1}"


def cpu_time_s(pid: int) -> float:
    """Return the CPU time of a process and its children, in seconds."""
    total_s = 0.0
    for stat in (Path(f"/proc/{pid}/stat"), *children(pid)):
        fields = stat.read_text().rpartition(")")[2].split()
        total_s += (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
    return total_s


def children(pid: int) -> list[Path]:
    pids = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [Path(f"/proc/{child}/stat") for child in pids]


def free_port() -> int:
    with socket.socket() as sock:
        sock.bind((ADDRESS, 0))
        port: int = sock.getsockname()[1]
        return port


if __name__ == "__main__":
    sys.exit(main())
