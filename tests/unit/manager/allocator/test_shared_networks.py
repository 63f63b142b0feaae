"""Tests of the allocator on a network that several stacks share: no stack can take the addresses of another."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

from swarmpy.manager.allocator.addresses import COOLDOWN_S
from swarmpy.manager.allocator.allocator import Allocator
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NETWORKS, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, NetworkAttachment, ServiceSpec, TaskSpec
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service, ServiceVersion, version_id
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, settle
from tests.support.cluster import run_control_loops
from tests.support.store import put, running_store

NO_NODE = "no suitable node"


@dataclass
class Swarm:
    """A store with the network `backend`. A service is in the stack that its name starts with, if it has a `_`."""

    store: Store
    clock: FakeClock

    def tasks(self, service: str, state: TaskState) -> list[Task]:
        found = self.store.view().find(TASKS, "service_id", service)
        return sorted((task for task in found if task.state is state), key=lambda task: task.slot)

    async def write(self, tasks: list[Task]) -> None:
        for start in range(0, len(tasks), 100):
            await put(self.store, TASKS, *tasks[start : start + 100])
        await settle()

    async def deploy(self, name: str, replicas: int, *, has_nodes: bool = True) -> None:
        template = TaskSpec(networks=(NetworkAttachment(target="backend"),))
        labels = {STACK_LABEL: name.partition("_")[0]} if "_" in name else {}
        version = ServiceVersion(id=version_id(name, 1), service_id=name, number=1, name=name, task=template)
        await put(self.store, SERVICE_VERSIONS, version)
        await put(self.store, SERVICES, Service(id=name, spec=ServiceSpec(name=name, labels=labels, task=template)))
        await self.write(
            [Task(id=f"{name}.{n}", service_id=name, spec_version=1, slot=n) for n in range(1, replicas + 1)]
        )
        await self.schedule(name, has_nodes=has_nodes)

    async def schedule(self, name: str, *, has_nodes: bool = True) -> None:
        pending = self.tasks(name, TaskState.PENDING)
        if has_nodes:
            await self.write([replace(task, node_id="n1", state=TaskState.RUNNING) for task in pending])
        else:
            await self.write([replace(task, pending_reason=NO_NODE) for task in pending])

    async def replace_tasks(self, name: str, count: int, *, stop_first: bool) -> list[Task]:
        """Create successors for running tasks, and return them as the allocator has left them."""
        old = self.tasks(name, TaskState.RUNNING)[:count]
        if stop_first:
            await self.write([replace(task, state=TaskState.FAILED) for task in old])
        new = [Task(id=f"{task.id}+", service_id=name, spec_version=1, slot=task.slot) for task in old]
        await self.write(new)
        return [task for one in new if (task := self.store.view().get(TASKS, one.id))]

    def check_addresses_are_unique(self) -> None:
        held = [one for task in self.store.view().all(TASKS) if not task.state.is_stopped for one in task.networks]
        held += [vip for service in self.store.view().all(SERVICES) for vip in service.endpoint.vips]
        assert len(held) == len(set(held))


@asynccontextmanager
async def swarm_with(subnet: str, *, stack: str = "") -> AsyncIterator[Swarm]:
    clock = FakeClock()
    async with running_store() as store, run_control_loops(Allocator(store, clock)):
        spec = NetworkSpec(name="backend", subnet=subnet, labels={STACK_LABEL: stack} if stack else {})
        await put(store, NETWORKS, Network(id="backend", spec=spec))
        swarm = Swarm(store, clock)
        yield swarm
        swarm.check_addresses_are_unique()


@pytest.mark.slow
@pytest.mark.parametrize("subnet", ["10.9.0.0/24", "10.9.0.0/28"])
@pytest.mark.parametrize("has_nodes", [True, False])
@pytest.mark.parametrize("stop_first", [True, False])
async def test_replacement_gets_an_address_beside_a_greedy_stack(
    subnet: str, has_nodes: bool, stop_first: bool
) -> None:
    async with swarm_with(subnet) as swarm:
        await swarm.deploy("db", 1)
        await swarm.deploy("app_web", 300, has_nodes=has_nodes)
        for _ in range(3):
            await swarm.replace_tasks("app_web", 300, stop_first=False)
            (successor,) = await swarm.replace_tasks("db", 1, stop_first=stop_first)
            assert successor.state is TaskState.PENDING
            await swarm.write([replace(one, state=TaskState.SHUTDOWN) for one in swarm.tasks("db", TaskState.RUNNING)])
            await swarm.schedule("db")
            await swarm.clock.advance(COOLDOWN_S)


async def test_stack_that_comes_later_can_start_and_is_told_who_holds_the_addresses() -> None:
    async with swarm_with("10.9.0.0/24") as swarm:
        await swarm.deploy("app_web", 300)
        await swarm.deploy("data_db", 3)
        assert len(swarm.tasks("data_db", TaskState.RUNNING)) == 3
        await swarm.deploy("blog_web", 100)
        waiting = swarm.tasks("blog_web", TaskState.NEW)[0]
        assert "service app_web holds the most" in waiting.pending_reason
        assert waiting.pending_causes == ("no_free_address",)
        successors = await swarm.replace_tasks("data_db", 3, stop_first=False)
        assert {task.state for task in successors} == {TaskState.PENDING}


@pytest.mark.parametrize(("greedy", "other"), [("app_web", "data_db"), ("app_web", "app_db"), ("web", "db")])
async def test_tasks_without_a_node_give_up_their_addresses(greedy: str, other: str) -> None:
    async with swarm_with("10.9.0.0/24") as swarm:
        await swarm.deploy(greedy, 300, has_nodes=False)
        await swarm.deploy(other, 150)
        assert len(swarm.tasks(other, TaskState.RUNNING)) == 150
        assert swarm.tasks(greedy, TaskState.PENDING)[0].pending_reason == NO_NODE


async def test_waiting_task_is_served_when_others_turn_out_to_have_no_node() -> None:
    async with swarm_with("10.9.0.0/28") as swarm:
        await swarm.deploy("web", 0)
        await swarm.write([Task(id=f"w{n}", service_id="web", spec_version=1, slot=n) for n in range(1, 20)])
        await swarm.deploy("db", 2)
        assert len(swarm.tasks("db", TaskState.NEW)) == 2
        await swarm.schedule("web", has_nodes=False)
        assert len(swarm.tasks("db", TaskState.PENDING)) == 2


async def test_two_services_without_nodes_do_not_take_turns() -> None:
    async with swarm_with("10.9.0.0/26") as swarm:
        await swarm.deploy("a_web", 100, has_nodes=False)
        await swarm.deploy("b_web", 100, has_nodes=False)
        await swarm.schedule("a_web", has_nodes=False)
        revision = swarm.store.revision
        await swarm.clock.advance(COOLDOWN_S)
        assert swarm.store.revision == revision
        assert all(task.pending_reason for task in swarm.store.view().all(TASKS))


async def test_replacement_without_a_node_keeps_its_address() -> None:
    async with swarm_with("10.9.0.0/28") as swarm:
        await swarm.deploy("db", 3)
        await swarm.replace_tasks("db", 3, stop_first=True)
        await swarm.schedule("db", has_nodes=False)
        await swarm.deploy("web", 20)
        assert len(swarm.tasks("db", TaskState.PENDING)) == 3


async def test_replacement_goes_before_waiting_new_slots_on_a_full_network() -> None:
    async with swarm_with("10.9.0.0/29", stack="app") as swarm:
        await swarm.deploy("app_db", 1)
        await swarm.deploy("app_web", 10)
        assert len(swarm.tasks("app_web", TaskState.RUNNING)) == 2, "a small network of one stack can be filled"
        await swarm.replace_tasks("app_db", 1, stop_first=True)
        await swarm.clock.advance(COOLDOWN_S)
        assert len(swarm.tasks("app_db", TaskState.PENDING)) == 1


async def test_own_network_keeps_only_a_few_spare_addresses() -> None:
    async with swarm_with("10.9.0.0/24", stack="app") as swarm:
        await swarm.deploy("app_web", 300)
        assert len(swarm.tasks("app_web", TaskState.RUNNING)) == 245
        successors = await swarm.replace_tasks("app_web", 7, stop_first=False)
        assert {task.state for task in successors} == {TaskState.PENDING}


async def test_new_leader_rebuilds_the_shares() -> None:
    clock = FakeClock()
    async with running_store() as store:
        swarm = Swarm(store, clock)
        async with run_control_loops(Allocator(store, clock)):
            await put(store, NETWORKS, Network(id="backend", spec=NetworkSpec(name="backend", subnet="10.9.0.0/24")))
            await swarm.deploy("db", 1)
            await swarm.deploy("app_web", 300, has_nodes=False)
            held = len(swarm.tasks("app_web", TaskState.PENDING))
        async with run_control_loops(Allocator(store, clock)):
            await settle()
            assert len(swarm.tasks("app_web", TaskState.PENDING)) == held == 216
            await swarm.deploy("blog_web", 100)
            await clock.advance(COOLDOWN_S)
            await swarm.schedule("blog_web")
            assert len(swarm.tasks("blog_web", TaskState.RUNNING)) == 100
            swarm.check_addresses_are_unique()
