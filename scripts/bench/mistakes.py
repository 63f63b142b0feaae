"""Deploys of common mistakes in a Django application under load, with default settings. Needs root.

    python -m scripts.bench mistakes [--only NAME] [--replicas 1] [--show]

Each case deploys the working project to a stack of its own, on three nodes, as a deployer on another host. It then
makes one edit and deploys again, while a client sends 20 requests per second. Some mistakes fail only at the update's
deadline of 10 minutes, so the next case starts as soon as the output has named the cause.
"""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPConnection
from itertools import pairwise
from pathlib import Path
from typing import Final

from scripts.bench.application import Application
from scripts.bench.developer import CLIENT_HOST_NUMBER, TIMEOUT_S, USER_PORT, Host, load_base
from scripts.bench.django_project import GOOD_EDIT, MISTAKES, Edit, apply_edit, write_base_image, write_project
from scripts.bench.lost_worker import loaded
from scripts.bench.report import Row, print_table, report
from scripts.bench.steady_load import Target
from scripts.cluster import STOP_TASKS, Cluster, Namespaces, until
from scripts.cluster.node import PROGRAM
from swarmpy.worker.machine.namespace import open_in

FIRST_PORT: Final = 8100
AFTERMATH_S: Final = 3.0
"""How long the load continues after the command has exited."""
CAUSE_TIMEOUT_S: Final = 60.0


@dataclass
class Case:
    """One edit of one stack, and what came of it. Times are seconds since the command started."""

    name: str
    edit: Edit
    replicas: int
    port: int
    lines: list[tuple[float, str]] = field(default_factory=list)
    has_cause: asyncio.Event = field(default_factory=asyncio.Event)
    status: int = 0
    exit_s: float = 0.0
    requests: int = 0
    failed: int = 0
    served: str = ""

    @property
    def stack(self) -> str:
        return f"app{self.port}"

    @property
    def cause_s(self) -> float | None:
        return next((at_s for at_s, line in self.lines if self.edit.cause and self.edit.cause in line), None)

    @property
    def is_as_expected(self) -> bool:
        if not self.edit.cause:
            return (self.status, self.served) == (0, "version 2")
        return (self.status, self.served) == (1, "version 1") and self.cause_s is not None

    def row(self) -> Row:
        times = (0.0, *(at_s for at_s, _ in self.lines), self.exit_s)
        silence_s = max(later - earlier for earlier, later in pairwise(times))
        outcome = (self.status, self.exit_s, silence_s, self.served, f"{self.failed} of {self.requests}")
        return self.name, self.replicas, self.cause_s, *outcome


async def run_case(case: Case, host: Host, address: str, root: Path) -> None:
    directory = root / case.stack
    write_project(directory, replicas=case.replicas, published=case.port)
    deploy = (str(PROGRAM), "stack", "deploy", "--build", "--builder=buildah", "-c", f"{directory}/compose.yaml")
    async with asyncio.timeout(TIMEOUT_S):
        await host.run(*deploy, case.stack)
    apply_edit(directory, case.edit)
    assert host.location.netns is not None, "the client has a namespace of its own"
    async with loaded({host.location.netns: [Target(case.stack, address, case.port)]}, directory) as requests:
        await asyncio.sleep(1.0)
        await watch_deploy(case, host, (*deploy, case.stack))
        await asyncio.sleep(AFTERMATH_S)
    case.requests, case.failed = len(requests), sum(bool(request.error) for request in requests)
    case.served = await asyncio.to_thread(open_in, host.location.netns, partial(fetch_page, address, case.port))
    await host.run(str(PROGRAM), "stack", "rm", "--detach", case.stack)
    case.has_cause.set()


def fetch_page(address: str, port: int) -> str:
    with closing(HTTPConnection(address, port, timeout=5)) as connection:
        try:
            connection.request("GET", "/")
            return connection.getresponse().read(40).decode()
        except OSError as error:
            return str(error)


async def watch_deploy(case: Case, host: Host, command: tuple[str, ...]) -> None:
    started_s = time.monotonic()
    process = await asyncio.create_subprocess_exec(
        *host.location.nsenter, *command, env=host.environ, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    )
    assert process.stdout is not None, "it is a pipe"
    async for line in process.stdout:
        case.lines.append((time.monotonic() - started_s, line.decode().rstrip()))
        if case.cause_s is not None or case.lines[-1][0] > CAUSE_TIMEOUT_S:
            case.has_cause.set()
    case.status, case.exit_s = await process.wait(), time.monotonic() - started_s


async def measure(cases: list[Case], root: Path) -> None:
    app, network = Application(root, base_megabytes=0), Namespaces()
    await asyncio.to_thread(write_base_image, app.base_archive)
    await load_base(app)
    async with Cluster(workers=2, network=network, options=(*STOP_TASKS, "--containerd", "")) as cluster:
        manager = cluster.manager
        await manager.cli("swarm", "update", f"--user-port={USER_PORT}")
        grants = [option for case in cases for option in (f"--stack={case.stack}", f"--allow=port={case.port}")]
        token = await manager.cli("token", "create", "--role=deployer", *grants, "dev")
        await until(lambda: USER_PORT in manager.listening_ports(), what="the user port is open")
        access = {"SWARMPY_HOST": manager.address, "SWARMPY_TOKEN": token.out.strip()}
        host = Host(network.locate(CLIENT_HOST_NUMBER), app.environ | access)
        async with asyncio.TaskGroup() as group:
            for case in cases:
                group.create_task(run_case(case, host, manager.address, root))
                await case.has_cause.wait()


def main() -> int:
    edits = {**MISTAKES, "good-deploy": GOOD_EDIT}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", choices=edits)
    parser.add_argument("--replicas", action="append", type=int)
    parser.add_argument("--show", action="store_true", help="print the output of each deploy")
    args = parser.parse_args()
    chosen = [(name, replicas) for name in args.only or edits for replicas in args.replicas or (1, 2)]
    cases = [Case(name, edits[name], replicas, FIRST_PORT + index) for index, (name, replicas) in enumerate(chosen)]
    with tempfile.TemporaryDirectory(prefix="bench-mistakes-") as root:
        asyncio.run(measure(cases, Path(root)))
    for case in cases:
        if args.show or not case.is_as_expected:
            print(
                f"-- {case.name}, {case.replicas} replicas", *(f"{at:5.1f} {line}" for at, line in case.lines), sep="\n"
            )
    headers = ["edit", "replicas", "cause after s", "status", "exit after s", "silent s", "serves", "failed requests"]
    print_table(headers, [case.row() for case in cases])
    failed, total = sum(case.failed for case in cases), sum(case.requests for case in cases)
    report("mistakes", 100 * failed / total, None, "% of requests failed", requests=total)
    return 0 if all(case.is_as_expected for case in cases) else 1


if __name__ == "__main__":
    sys.exit(main())
