"""Simulated workers in one process, with real certificates, mutual TLS and sessions, but no task processes.

Reads one command per line from standard input, and replies to each with a line of JSON:

    join COUNT TOKEN HOST:PORT...   join COUNT nodes through these managers, and open sessions with the first
    join-bare ...                   the same, with session-only workers (`bare_worker.py`)
    reconnect                       make each bare worker open a new session, a few at a time
    connected                       wait until every worker has opened a session since the last `connected`
    started COUNT                   wait until COUNT tasks have started since the last `started`
    fetched COUNT                   fail unless COUNT secret or config payloads were fetched since the last `fetched`
    report-stats                    make the workers start reporting simulated usage and traffic
"""

from __future__ import annotations

import asyncio
import gc
import json
import os
import random
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import grpc.aio
import uvloop

from scripts.bench.bare_worker import STARTS, BareWorker
from scripts.bench.simulated_usage import SimulatedUsage
from scripts.cluster import until
from scripts.cluster.callbacks import IGNORE_NODE_UPDATES
from scripts.cluster.simulated_worker import FakeExecutor, MemoryJournal
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.node import Capability, NodeDescription, Platform
from swarmpy.model.networking.endpoints import HostPort
from swarmpy.model.spec.service_spec import Resources
from swarmpy.model.states import Availability, Runtime
from swarmpy.rpc.dial import manager_channel
from swarmpy.security.identity import Identity
from swarmpy.util import log as logging
from swarmpy.util.addresses import Address, bootstrap_address, parse_address
from swarmpy.util.bootstrap.process import raise_open_files_limit
from swarmpy.util.clock import Clock, SystemClock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.timers import Timers
from swarmpy.worker.executor.protocol import StartedProcess
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.manager_connection import ManagerConnection
from swarmpy.worker.membership.join import JoinResult, request_join
from swarmpy.worker.secrets.files import TaskSecretAndConfigFiles, manager_fetcher
from swarmpy.worker.secrets.store import SecretAndConfigDataStore
from swarmpy.worker.session.endpoints import DataPlaneConnection, EndpointUpdateForwarder
from swarmpy.worker.session.local_node import SessionHelloInfo
from swarmpy.worker.session.session import Session
from swarmpy.worker.session.stats.sampler import StatsSampler
from swarmpy.worker.task.runner import TaskRunner

MAX_CONCURRENT_ADMISSIONS: Final = 8
MAX_CONCURRENT_RECONNECTS: Final = 32
RATE_LIMIT_DELAY_S: Final = 0.2
TIMEOUT_S: Final = 900.0
ADDRESS: Final = "127.0.0.1"
FETCHES: Final = "fetches"


class CountingExecutor(FakeExecutor):
    """A fake executor that counts starts in a shared counter, and writes real files for secrets and configs."""

    def __init__(self, clock: Clock, starts: Counter[str], files: TaskSecretAndConfigFiles) -> None:
        super().__init__(clock.now)
        self._starts = starts
        self._files = files

    async def prepare(self, assignment: Assignment, held: tuple[HostPort, ...]) -> tuple[HostPort, ...]:
        await self._files.provide(assignment)
        return await super().prepare(assignment, held)

    async def remove(self, task_id: str) -> None:
        self._files.release(task_id)
        await super().remove(task_id)

    async def start(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> StartedProcess:
        self._starts[STARTS] += 1
        return await super().start(assignment, host_ports)


class SimulatedWorker:
    """A worker wired as in `membership/member.py`, without the data plane and other parts that need a real host."""

    def __init__(
        self,
        identity: Identity,
        name: str,
        timers: Timers,
        clock: Clock,
        logs: LogStore,
        starts: Counter[str],
        state_dir: Path,
    ) -> None:
        rng = random.Random(name)
        self._identity = identity
        self._name = name
        fetch = manager_fetcher(ManagerConnection(lambda: self.session.channel, clock))

        async def counted(payload: str) -> bytes:
            starts[FETCHES] += 1
            return await fetch(payload)

        facts = NodeInfoForTasks(identity.node_id, name, Platform(os="linux", arch="x86_64"), ADDRESS)
        files = TaskSecretAndConfigFiles(
            SecretAndConfigDataStore(state_dir / name, in_memory=False), counted, lambda: facts
        )
        self.runner = TaskRunner(
            executors={Runtime.PROCESS: CountingExecutor(clock, starts, files)},
            journal=MemoryJournal(),
            timers=timers,
            clock=clock,
            rng=rng,
            boot_id="simulated",
        )
        self.usage = SimulatedUsage(self.runner, clock, rng)
        self.session = Session(
            runner=self.runner,
            endpoints=EndpointUpdateForwarder(_no_data_plane, clock, rng),
            logs=logs,
            timers=timers,
            clock=clock,
            rng=rng,
            introduction=SessionHelloInfo(
                describe=self._describe, addr=ADDRESS, data_addr=ADDRESS, boot_id="simulated"
            ),
            managers=identity.managers,
            callbacks=IGNORE_NODE_UPDATES,
            sampler=StatsSampler(self.usage.read, self.usage.take_traffic, clock),
        )

    @property
    def sessions(self) -> int:
        return self.session.sessions

    @property
    def is_connected(self) -> bool:
        return bool(self.session.connected_to)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self.runner.run())
            group.create_task(self.session.run(self))

    def dial(self, address: str, ping_s: float) -> grpc.aio.Channel:
        return manager_channel(self._identity, address, ping_s)

    async def _describe(self) -> NodeDescription:
        return describe_node(self._name)


def describe_node(name: str) -> NodeDescription:
    capabilities = frozenset(Capability) - {Capability.DATA_PLANE, Capability.CONTAINER}
    return NodeDescription(
        hostname=name,
        platform=Platform(os="linux", arch="x86_64"),
        resources=Resources(nano_cpus=8 * 10**9, memory_bytes=16 * 10**9),
        capabilities=tuple(sorted(c.value for c in capabilities)),
    )


async def _no_data_plane() -> DataPlaneConnection:
    raise AssertionError("a simulated worker's link is never run")


@dataclass
class Fleet:
    """All workers of this process. They share a clock and timers, and run in `group`."""

    group: asyncio.TaskGroup
    clock: Clock
    timers: Timers
    logs: LogStore
    state_dir: Path
    starts: Counter[str] = field(default_factory=Counter)
    workers: dict[SimulatedWorker | BareWorker, int] = field(default_factory=dict)
    """Each worker's session count at the last `wait_connected`."""
    tasks: list[asyncio.Task[None]] = field(default_factory=list)

    async def join(self, count: int, token: str, managers: Sequence[Address], *, bare: bool) -> None:
        """Join `count` workers through the regular bootstrap protocol, and start them."""
        slots = asyncio.Semaphore(MAX_CONCURRENT_ADMISSIONS)

        async def one(name: str, manager: Address) -> None:
            async with slots:
                identity = identity_from_admission(await join_with_retry(manager, token, name), managers[0])
            worker = (
                BareWorker(identity, describe_node(name), self.starts)
                if bare
                else SimulatedWorker(identity, name, self.timers, self.clock, self.logs, self.starts, self.state_dir)
            )
            self.workers[worker] = 0
            self.tasks.append(self.group.create_task(worker.run()))

        async with asyncio.TaskGroup() as group:
            for number in range(count):
                group.create_task(one(f"sim-{number:05}", managers[number % len(managers)]))

    async def reconnect(self) -> None:
        """Reconnect the bare workers, a few at a time, and wait for their new sessions."""
        workers = [worker for worker in self.workers if isinstance(worker, BareWorker)]
        slots = asyncio.Semaphore(MAX_CONCURRENT_RECONNECTS)

        async def one(worker: BareWorker) -> None:
            async with slots:
                await worker.reconnect()

        async with asyncio.timeout(TIMEOUT_S), asyncio.TaskGroup() as group:
            for worker in workers:
                group.create_task(one(worker))

    async def wait_connected(self) -> None:
        """Wait until every worker has had another session since the last call."""

        async def all_new() -> bool:
            return all(worker.is_connected and worker.sessions > seen for worker, seen in self.workers.items())

        await until(all_new, what="every worker has a new session", deadline_s=TIMEOUT_S)
        self.workers = {worker: worker.sessions for worker in self.workers}

    async def wait_started(self, count: int) -> None:
        """Wait until `count` tasks were started since the last call."""

        async def enough() -> bool:
            return self.starts[STARTS] >= count

        await until(enough, what=f"{count} tasks run", deadline_s=TIMEOUT_S)
        self.starts[STARTS] = 0

    async def report_stats(self) -> None:
        for worker in self.workers:
            if isinstance(worker, SimulatedWorker):
                worker.usage.enabled.set()

    async def check_fetches(self, count: int) -> None:
        """Raise unless exactly `count` payloads were fetched since the last call."""
        found, self.starts[FETCHES] = self.starts[FETCHES], 0
        if found != count:
            raise RuntimeError(f"expected {count} payload fetches, got {found}")


async def join_with_retry(manager: Address, token: str, name: str) -> JoinResult:
    """Join the cluster, retrying while the manager's rate limit applies."""
    request_id = os.urandom(8).hex()
    while True:
        try:
            return await request_join(
                bootstrap_address(manager),
                token,
                hostname=name,
                availability=Availability.ACTIVE,
                request_id=request_id,
            )
        except SwarmError as error:
            if error.code is not Code.RESOURCE_EXHAUSTED:
                raise
        await asyncio.sleep(RATE_LIMIT_DELAY_S)


def identity_from_admission(admission: JoinResult, manager: Address) -> Identity:
    return Identity(
        cluster_id=admission.cluster_id,
        node_id=admission.node_id,
        role=admission.role,
        key_pem=admission.key_pem,
        cert_pem=admission.cert_pem,
        root_pem=admission.root_pem,
        managers=(str(manager),),
        advertise_addr=ADDRESS,
        node_addr=ADDRESS,
        issued_at=admission.issued_at,
        expires_at=admission.expires_at,
    )


def run_command(fleet: Fleet, args: list[str]) -> Awaitable[None]:
    match args:
        case [("join" | "join-bare") as verb, count, token, *managers]:
            addresses = [parse_address(manager, "a manager's address") for manager in managers]
            return fleet.join(int(count), token, addresses, bare=verb == "join-bare")
        case ["reconnect"]:
            return fleet.reconnect()
        case ["report-stats"]:
            return fleet.report_stats()
        case ["connected"]:
            return fleet.wait_connected()
        case ["started", count]:
            return fleet.wait_started(int(count))
        case ["fetched", count]:
            return fleet.check_fetches(int(count))
    raise ValueError(f"unknown command: {' '.join(args)}")


async def serve(state_dir: Path) -> None:
    """Run commands until standard input is closed."""
    reader = asyncio.StreamReader()
    pipe, _ = await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), sys.stdin
    )
    clock = SystemClock()
    timers = Timers(clock)
    async with asyncio.TaskGroup() as group:
        fleet = Fleet(group, clock, timers, LogStore(state_dir / "logs", clock), state_dir)
        fleet.tasks.append(group.create_task(timers.run()))
        while line := await reader.readline():
            started_s = time.perf_counter()
            await run_command(fleet, line.decode().split())
            print(json.dumps({"took_s": round(time.perf_counter() - started_s, 4)}), flush=True)
        for task in fleet.tasks:
            task.cancel()
    pipe.close()


def main() -> None:
    logging.configure("fleet", level="error")
    raise_open_files_limit()
    gc.disable()  # a collection would pause all workers at once, which is unrealistic
    with tempfile.TemporaryDirectory(prefix="swarmpy-fleet-") as directory:
        uvloop.run(serve(Path(directory)))


if __name__ == "__main__":
    main()
