"""A worker assembled for tests, without an identity or the local API, that connects to a dispatcher without TLS."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path

import grpc.aio

from scripts.cluster.callbacks import IGNORE_NODE_UPDATES
from swarmpy.model.cluster.node import NodeDescription
from swarmpy.model.states import Runtime
from swarmpy.util.clock import SystemClock
from swarmpy.worker.concurrency.timers import Timers
from swarmpy.worker.dataplane.protocol import Applied, Counters, Hello
from swarmpy.worker.executor.cgroup_manager import CgroupManager
from swarmpy.worker.executor.cgroups import find_hierarchies
from swarmpy.worker.executor.directories import TaskDirectories
from swarmpy.worker.executor.ports import PortPool, parse_ephemeral_range
from swarmpy.worker.executor.process import ProcessExecutor
from swarmpy.worker.executor.protocol import Executor
from swarmpy.worker.executor.task_host_connection import TaskHostConnection
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.machine.resources import detect_machine
from swarmpy.worker.manager_connection import ManagerConnection
from swarmpy.worker.secrets.files import TaskSecretAndConfigFiles, manager_fetcher
from swarmpy.worker.secrets.store import SecretAndConfigDataStore
from swarmpy.worker.session.endpoints import DataPlaneConnection, EndpointUpdateForwarder, Event
from swarmpy.worker.session.local_node import SessionHelloInfo
from swarmpy.worker.session.session import Session
from swarmpy.worker.task.journal import FileJournal, Journal
from swarmpy.worker.task.runner import TaskRunner
from swarmpy.worker.taskhost.client import TaskExit, TaskHostClient, socket_path
from tests.support.task_host_process import node_key

NODE_ID = "node1"


class PlainDialer:
    """Connects to managers without TLS. `pings_s` records each channel's requested ping interval."""

    def __init__(self) -> None:
        self.pings_s: list[float] = []

    def dial(self, address: str, ping_s: float) -> grpc.aio.Channel:
        self.pings_s.append(ping_s)
        return grpc.aio.insecure_channel(address)


class FakeDataPlane:
    """Records every update, and reports it as applied immediately."""

    def __init__(self, revision: int = 0) -> None:
        self.hello: Hello | None = Hello(
            dns_address="127.0.0.1", dns_port=5354, vip_prefix="127.64", cluster_id="c", revision=revision
        )
        self.updates: list[bytes] = []
        self.unreachable: list[frozenset[str]] = []
        self.event_queue: asyncio.Queue[Event | None] = asyncio.Queue()

    async def send_endpoints(self, payload: bytes) -> None:
        self.updates.append(payload)
        self.event_queue.put_nowait(Applied(revision=len(self.updates)))

    async def send_unreachable_nodes(self, node_ids: frozenset[str], blocked_overlays: frozenset[str]) -> None:
        self.unreachable.append(node_ids)

    async def counters(self) -> Counters:
        return Counters(dns={}, balancer=(), loop_lag_max_s=0.0, loop_lag_total_s=0.0, rss_bytes=0)

    async def events(self) -> AsyncIterator[Event]:
        while (event := await self.event_queue.get()) is not None:
            yield event

    async def close(self) -> None:
        return


class WorkerParts:
    """A worker's components, constructed in the same order as in production."""

    def __init__(
        self,
        state_dir: Path,
        managers: Sequence[str],
        *,
        data_addr: str = "127.0.0.1",
        boot_id: str = "boot",
        executors: dict[Runtime, Executor] | None = None,
        journal: Journal | None = None,
        connect_data_plane: Callable[[], DataPlaneConnection] = FakeDataPlane,
        seed: int | None = None,
    ) -> None:
        clock, rng = SystemClock(), random.Random(seed)
        self.descriptions = 0
        self.timers = Timers(clock)
        self.logs = LogStore(state_dir / "tasks", clock)
        mountinfo = Path("/proc/self/mountinfo").read_text()
        hierarchies = find_hierarchies(mountinfo, lambda mount: (mount / "cgroup.controllers").read_text())
        self.cgroups = CgroupManager(hierarchies, node_key(state_dir), clock)
        machine = self._machine = detect_machine(self.cgroups.missing)
        ephemeral = parse_ephemeral_range(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text())
        self.ports = PortPool(data_addr, clock=clock, rng=rng, ephemeral=ephemeral)

        async def connect(on_exit: Callable[[TaskExit], None]) -> TaskHostClient:
            return await TaskHostClient.connect(socket_path(state_dir), on_exit)

        async def data_plane() -> DataPlaneConnection:
            return connect_data_plane()

        self.endpoints = EndpointUpdateForwarder(data_plane, clock, rng)

        def node() -> NodeInfoForTasks:
            hello = self.endpoints.hello
            dns = f"{hello.dns_address}:{hello.dns_port}" if hello is not None and hello.dns_port else ""
            return NodeInfoForTasks(NODE_ID, machine.hostname, machine.platform, data_addr, dns)

        self.link = TaskHostConnection(connect, clock, rng)
        process = self._process_executor(state_dir, node, may_switch=machine.may_switch_user)
        self.runner = TaskRunner(
            executors=executors if executors is not None else {Runtime.PROCESS: process},
            journal=journal if journal is not None else FileJournal(state_dir / "worker" / "tasks"),
            timers=self.timers,
            clock=clock,
            rng=rng,
            boot_id=boot_id,
        )
        self.session = Session(
            runner=self.runner,
            endpoints=self.endpoints,
            logs=self.logs,
            timers=self.timers,
            clock=clock,
            rng=rng,
            introduction=SessionHelloInfo(
                describe=self._describe, addr=data_addr, data_addr=data_addr, boot_id=boot_id
            ),
            managers=managers,
            callbacks=IGNORE_NODE_UPDATES,
        )

    async def _describe(self) -> NodeDescription:
        self.descriptions += 1
        return self._machine.describe()

    def _process_executor(
        self, state_dir: Path, node: Callable[[], NodeInfoForTasks], *, may_switch: bool
    ) -> ProcessExecutor:
        connection = ManagerConnection(lambda: self.session.channel, SystemClock())
        payloads = SecretAndConfigDataStore(state_dir / "payloads", in_memory=False)
        return ProcessExecutor(
            connection=self.link,
            directories=TaskDirectories(state_dir / "tasks"),
            logs=self.logs,
            ports=self.ports,
            cgroups=self.cgroups,
            files=TaskSecretAndConfigFiles(payloads, manager_fetcher(connection), node),
            node=node,
            may_switch=may_switch,
        )

    async def run(self) -> None:
        """Run all components until cancelled. Tasks keep running afterwards."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self.timers.run())
                group.create_task(self.endpoints.run())
                group.create_task(self.runner.run())
                group.create_task(self.session.run(PlainDialer()))
        finally:
            self.ports.close()
            self.cgroups.close()

    async def start(self, stack: AsyncExitStack) -> WorkerParts:
        """Run in the background until `stack` closes."""
        group = await stack.enter_async_context(asyncio.TaskGroup())
        running = group.create_task(self.run())
        stack.callback(running.cancel)
        return self
