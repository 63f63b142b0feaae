"""A valid user's latency on the user port, and the nodes' heartbeats, during a flood of bad logins.

    python -m scripts.bench login_flood [--seconds 8] [--clients 100]

The flood comes from another process, at the valid user's own address, and aims at a cluster that this script starts.
Its clients send wrong tokens as fast as they get responses, on one connection each or on a new one for every attempt;
or they only repeat the TLS handshake, which the last flood does from another loopback address.
Heartbeats are sent every second, so a node is marked down after three seconds of silence.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from scripts.bench.processes import stop_on_exit
from scripts.bench.report import Row, median, print_table, report
from scripts.cluster import Cluster
from swarmpy.client import Client
from swarmpy.errors import SwarmError
from swarmpy.model.access.settings import AccessSpec
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.security.tls_client import client_context
from swarmpy.security.user_tokens import new_user_token, parse_user_token
from swarmpy.util.addresses import USER_PORT

FLOODS: Final = ("none", "calls", "connections", "handshakes", "handshakes-elsewhere")
PAUSE_S: Final = 0.02


async def send_bad_logins(kind: str, host: str, root_digest: str, clients: int) -> None:
    """Run until killed."""

    async def attempts() -> None:
        while True:
            async with Client.connect_to(host, new_user_token(root_digest, os.urandom).text) as client:
                for _ in range(1 if kind == "connections" else 1000):
                    with contextlib.suppress(SwarmError):  # the expected result
                        await client.services.list()

    async def handshakes() -> None:
        context, source = client_context(verify=False), "127.0.0.1" if kind == "handshakes" else "127.0.0.2"
        while True:
            with contextlib.suppress(OSError):  # the gateway closes connections above its limit
                _, writer = await asyncio.open_connection(host, USER_PORT, ssl=context, local_addr=(source, 0))
                writer.transport.abort()

    print("started", flush=True)
    async with asyncio.TaskGroup() as group:
        for _ in range(clients):
            group.create_task(handshakes() if kind.startswith("handshakes") else attempts())


@contextlib.contextmanager
def flood(kind: str, host: str, root_digest: str, clients: int) -> Iterator[None]:
    if kind == "none":
        yield
        return
    options = ("--clients", str(clients), "--send", kind, host, root_digest)
    process = subprocess.Popen([sys.executable, "-m", "scripts.bench.login_flood", *options], stdout=subprocess.PIPE)
    with process, stop_on_exit(process):
        assert process.stdout is not None, "it is a pipe"
        process.stdout.readline()
        yield


async def sample(host: str, token: str, seconds: float) -> tuple[list[float], list[float]]:
    """Return the times in ms of a call on an open connection, and of a call that first connects."""
    calls, logins, end_s = list[float](), list[float](), time.perf_counter() + seconds
    while time.perf_counter() < end_s:
        async with Client.connect_to(host, token) as client:
            for times in (logins, calls, calls, calls):
                started_s = time.perf_counter()
                await client.services.list()
                times.append(1000 * (time.perf_counter() - started_s))
                await asyncio.sleep(PAUSE_S)
    return calls, logins


def cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def measure(seconds: float, clients: int) -> None:
    rows: list[Row] = []
    async with Cluster(workers=1, spec=ClusterSpec(heartbeat_period_s=1.0, access=AccessSpec(USER_PORT))) as cluster:
        host, manager_pid = cluster.manager.address, cluster.manager.pid("manager")
        token = (await cluster.client.tokens.create("bench", grants=(Grant(Role.VIEWER, ("*",)),))).text
        await sample(host, token, 0.5)
        sessions, quiet_ms = cluster.workers[0].log().count("session_opened"), None
        for kind in FLOODS:
            with flood(kind, host, parse_user_token(token).root_digest, clients):
                before_s = cpu_s(manager_pid)
                calls, logins = await sample(host, token, seconds)
                manager_percent = 100 * (cpu_s(manager_pid) - before_s) / seconds
            timeouts = cluster.workers[0].log().count("session_opened") - sessions
            rows.append((kind, median(calls), max(calls), median(logins), max(logins), manager_percent, timeouts))
            if quiet_ms is None:
                quiet_ms = median(calls)
            else:
                report("login_flood", median(calls), quiet_ms, "ms", flood=kind, heartbeat_timeouts=timeouts)
    print_table(["flood", "call ms", "max", "connect + call ms", "max", "manager CPU %", "heartbeat timeouts"], rows)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=8.0)
    parser.add_argument("--clients", type=int, default=100)
    parser.add_argument("--send", nargs=3, help=argparse.SUPPRESS)  # runs the flood's process
    args = parser.parse_args()
    if args.send:
        kind, host, root_digest = args.send
        asyncio.run(send_bad_logins(kind, host, root_digest, args.clients))
    else:
        asyncio.run(measure(args.seconds, args.clients))
    return 0


if __name__ == "__main__":
    sys.exit(main())
