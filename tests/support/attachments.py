"""A harness for attaching containers to networks, with fake managers and links."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from swarmpy.errors import Code, SwarmError
from swarmpy.event_bus import EventBus
from swarmpy.model.networking.network import Network, NetworkAddress, NetworkRow, NetworkSpec
from swarmpy.model.spec.container import ContainerConfig
from swarmpy.model.spec.service_spec import NetworkAttachment, TaskSpec
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.worker.assignments import Assignment, TaskNetworkAttachment
from swarmpy.worker.concurrency.timers import Timers
from swarmpy.worker.standalone.event_feed import ContainerEventPublisher
from swarmpy.worker.standalone.local.store import LocalNetworks
from swarmpy.worker.standalone.manager import ContainerManager
from swarmpy.worker.standalone.network_attacher import AttachmentSyncResponse, NetworkAttacher
from swarmpy.worker.standalone.record import ContainerRecord, ContainerRecordStore
from tests.support.clock import FakeClock, settle
from tests.unit.worker.task.test_runner import runner_harness


@dataclass
class FakeManagers:
    """Fake managers that know `networks`. Calls fail if `away` is set, and hang if `silent` is set."""

    networks: set[str] = field(default_factory=lambda: {"front", "back"})
    away: bool = False
    silent: bool = False
    slow_calls: int = 0  # number of `sync` calls that hang
    known: dict[str, ContainerAttachment] = field(default_factory=dict)
    given: int = 1
    revision: int = 0
    calls: int = 0

    async def attach(self, container: ContainerAttachment) -> tuple[TaskNetworkAttachment, ...]:
        await self._simulate_call()
        names = [one.target.removeprefix("id-") for one in container.networks]
        if missing := set(names) - self.networks:
            raise SwarmError(Code.NOT_FOUND, f"no such network: {missing.pop()}")
        others = {has.address for one in self.known.values() if one.id != container.id for has in one.addresses}
        if in_use := others.intersection(one.address for one in container.networks):
            raise SwarmError(Code.RESOURCE_EXHAUSTED, f"Address already in use: {in_use.pop()}")
        before = self.known.get(container.id, container)
        had = {one.network_id: one.address for one in before.addresses} if before is not container else {}
        addresses = {f"id-{name}": had.get(f"id-{name}") or self._allocate_address() for name in names}
        joined = tuple(NetworkAddress(network_id=key, address=address) for key, address in addresses.items())
        self.known[container.id] = msgspec.structs.replace(container, addresses=joined)
        rows = (NetworkRow(id=f"id-{name}", name=name, subnet="10.1.0.0/24", vni=7) for name in names)
        return tuple(TaskNetworkAttachment(row=row, address=addresses[row.id]) for row in rows)

    async def sync(self, containers: Sequence[ContainerAttachment], revision: int) -> AttachmentSyncResponse:
        if self.slow_calls:
            self.slow_calls -= 1
            await asyncio.get_running_loop().create_future()
        await self._simulate_call()
        reported = {one.id: one for one in containers}
        has = {one.id: set(one.addresses) for one in self.known.values()}
        unknown = tuple(one.id for one in containers if not has.get(one.id, set()).issuperset(one.addresses))
        self.known = {i: reported[i] for i in self.known if i in reported}
        return AttachmentSyncResponse(self.revision, unknown=unknown)

    def _allocate_address(self) -> str:
        self.given += 1
        return f"10.1.0.{self.given}"

    def running(self) -> list[str]:
        return [one.id for one in self.known.values() if one.running]

    async def _simulate_call(self) -> None:
        self.calls += 1
        if self.silent:
            await asyncio.get_running_loop().create_future()
        if self.away:
            raise SwarmError(Code.UNAVAILABLE, "no manager answers")
        self.revision += 1


@dataclass
class FakeLinks:
    """Records `rewire` calls, after failing the first `refusals` of them."""

    rewired: list[Assignment] = field(default_factory=list)
    refusals: int = 0

    async def rewire(self, assignment: Assignment) -> None:
        await asyncio.sleep(0)
        if self.refusals:
            self.refusals -= 1
            raise SwarmError(Code.UNAVAILABLE, "not now")
        self.rewired.append(assignment)


@dataclass
class AttachmentHarness:
    keeper: ContainerManager
    joining: NetworkAttacher
    managers: FakeManagers
    clock: FakeClock
    links: FakeLinks
    local: LocalNetworks

    def create_local_network(self, name: str) -> None:
        self.local.add(Network(id=f"own-{name}", spec=NetworkSpec(name=name), subnet="10.9.0.0/24", gateway="10.9.0.1"))

    @property
    def rewired(self) -> list[Assignment]:
        return self.links.rewired

    async def create(self, name: str, *networks: str) -> ContainerRecord:
        joined = tuple(NetworkAttachment(target=network) for network in networks)
        record = ContainerRecord(id=name, name=name, config=ContainerConfig(task=TaskSpec(networks=joined)))
        self.keeper.add(record)
        return await self.joining.ensure_addresses(record.id)

    def start(self, name: str) -> ContainerRecord:
        """Mark a container as running."""
        return self.keeper.update(self.keeper.get(name), run=1, started_run=1, wanted=True)


@asynccontextmanager
async def attachment_harness(directory: Path, *, member: bool = True) -> AsyncIterator[AttachmentHarness]:
    managers, links = FakeManagers(), FakeLinks()

    async def delete(_container_id: str) -> None: ...

    async def release_volumes(_record: ContainerRecord) -> None: ...

    async with runner_harness() as harness:
        clock = harness.clock
        keeper = ContainerManager(
            records=ContainerRecordStore(directory),
            runner=harness.runner,
            timers=Timers(clock),
            event_feed=ContainerEventPublisher(EventBus(clock), clock),
            clock=clock,
            rng=random.Random(1),
            delete=delete,
            release_volumes=release_volumes,
            node_restarted=False,
        )
        local = LocalNetworks(directory / "networks")
        joining = NetworkAttacher(keeper, local, links.rewire, clock, random.Random(1))
        work = [asyncio.create_task(keeper.run()), asyncio.create_task(joining.run_interface_sync())]
        if member:
            work.append(asyncio.create_task(joining.run(managers)))
        await settle()
        yield AttachmentHarness(keeper, joining, managers, clock, links, local)
        for one in work:
            one.cancel()
            with suppress(asyncio.CancelledError):
                await one


def addresses_by_network(record: ContainerRecord) -> dict[str, str]:
    return {one.row.name: one.address for one in record.networks}
