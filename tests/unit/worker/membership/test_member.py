"""Tests of a cluster member: an aborted leave, and the session's ping interval."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, cast

import pytest

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.model.cluster.node import Capability, NodeDescription
from swarmpy.model.networking.network_keys import KeyRing
from swarmpy.model.states import NodeRole
from swarmpy.rpc.handler_table import HandlerTable
from swarmpy.security.identity import Identity
from swarmpy.util.clock import SystemClock
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.membership.identity_store import IdentityStore
from swarmpy.worker.membership.member import ClusterComponents
from swarmpy.worker.network.mesh.controller import MeshController
from swarmpy.worker.runtime import TaskRuntime
from swarmpy.worker.session.role import ManagerRejoinWatcher
from tests.support.dispatcher import FakeDispatcher, service_version
from tests.support.task_host_process import remove_cgroups
from tests.support.worker_parts import PlainDialer, WorkerParts


class FakePrograms:
    haproxy_problem = ""

    def __init__(self) -> None:
        self.is_checked = asyncio.Event()


class FakeRebooter:
    async def capabilities(self) -> tuple[str, ...]:
        return ()


@dataclass
class FakeTaskRuntime:
    """Has tasks, none of which it ever stops: its runner does not run."""

    parts: WorkerParts
    mesh: MeshController
    programs: FakePrograms = field(default_factory=FakePrograms)
    rebooter: FakeRebooter = field(default_factory=FakeRebooter)
    networks: None = None
    guard: None = None
    api: None = None
    containers: None = None
    processes: None = None
    image_copies: None = None
    kernel_tables: tuple[()] = ()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.parts, name)

    async def describe(self) -> NodeDescription:
        return NodeDescription(hostname="w1", capabilities=(Capability.PROCESS,))

    def serve_images(self, identity: object) -> AbstractAsyncContextManager[int]:
        return nullcontext(0)

    def set_network_keys(self, ring: KeyRing) -> None:
        """No network of this node is encrypted."""

    def set_data_path_port(self, port: int) -> None:
        """This node has no tunnels."""


class Hellos(list[pb.Hello]):
    """What the node says of itself in each session; at the second hello `leaving` is interrupted."""

    leaving: asyncio.Task[None]

    def append(self, hello: pb.Hello) -> None:
        super().append(hello)
        if len(self) == 2:
            self.leaving.cancel()


def member_of(manager: FakeDispatcher, state_dir: Path) -> ClusterComponents:
    async def renewed(before: Identity, after: Identity) -> None: ...

    async def no_manager() -> None: ...

    clock, rng = SystemClock(), random.Random(1)
    identity = Identity(
        cluster_id="c",
        node_id="n1",
        role=NodeRole.WORKER,
        key_pem=b"",
        cert_pem=b"",
        root_pem=b"",
        managers=(manager.address,),
    )
    node_env = NodeEnvironment(state_dir, "127.0.0.1", "127.0.0.1", "w1", "boot")
    return ClusterComponents(
        node_env,
        identity,
        clock,
        rng,
        cast("TaskRuntime", FakeTaskRuntime(WorkerParts(state_dir, []), MeshController(node_env, "key", clock))),
        HandlerTable(),
        lambda _: None,
        renewed,
        ManagerRejoinWatcher(clock, no_manager, lambda: None),
        IdentityStore(state_dir, clock),
    )


@pytest.fixture
def state_dir(tmp_path: Path) -> Iterator[Path]:
    yield tmp_path
    remove_cgroups(tmp_path)


async def test_node_accepts_tasks_again_after_an_aborted_leave(state_dir: Path) -> None:
    async with FakeDispatcher() as manager:
        manager.hellos = hellos = Hellos()
        manager.assign(service_version(command=("sleep", "1000")))
        member = member_of(manager, state_dir)
        session = asyncio.create_task(member.session.run(PlainDialer()))
        await manager.until(lambda: member.runner.assignments, "the node has a task")
        hellos.leaving = asyncio.create_task(member.departure.remove_all_tasks())
        await manager.until(lambda: len(hellos) == 3, "the managers hear from the node once more")
        assert [len(hello.description.capabilities) for hello in hellos] == [1, 0, 1]
        assert hellos.leaving.cancelled()
        session.cancel()
        await asyncio.wait([session])


@pytest.mark.parametrize(("heartbeat_s", "ping_s"), [(2.0, 5.0), (12.0, 12.0), (300.0, 20.0)])
async def test_ping_interval_follows_the_last_heartbeat_period(
    state_dir: Path, heartbeat_s: float, ping_s: float
) -> None:
    async with FakeDispatcher(heartbeat_s=heartbeat_s) as manager:
        manager.assign(service_version(command=("sleep", "1000")))
        member, dialer = member_of(manager, state_dir), PlainDialer()
        session = asyncio.create_task(member.session.run(dialer))
        await manager.until(lambda: member.runner.assignments, "the session is open")
        manager.end_session()
        await manager.until(lambda: len(manager.hellos) == 2, "the node is back")
        assert dialer.pings_s == [5.0, ping_s]
        session.cancel()
        await asyncio.wait([session])


async def test_session_is_reopened_if_its_ping_interval_is_too_long(state_dir: Path) -> None:
    async with FakeDispatcher(heartbeat_s=60.0) as manager:
        manager.assign(service_version(command=("sleep", "1000")))
        member, dialer = member_of(manager, state_dir), PlainDialer()
        session = asyncio.create_task(member.session.run(dialer))
        await manager.until(lambda: member.runner.assignments, "the session is open")
        manager.heartbeat_s = 2.0
        manager.end_session()
        await manager.until(lambda: len(manager.hellos) == 3, "the node has come back twice")
        assert dialer.pings_s == [5.0, 20.0, 5.0]
        session.cancel()
        await asyncio.wait([session])
