"""Tests of network attachments of standalone containers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import msgspec

from swarmpy.errors import Code
from swarmpy.manager.allocator.allocator import Allocator
from swarmpy.manager.api.containers import ALLOCATION_TIMEOUT_S, ContainerAttachments
from swarmpy.manager.api.nodes import NodesApi
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import ATTACHMENTS, CLUSTERS, NETWORKS, NODES, SERVICES, TASKS
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.network import Network, NetworkAddress, NetworkSpec
from swarmpy.model.spec.service_spec import NetworkAttachment, ServiceSpec
from swarmpy.model.states import NetworkDriver, NodeState, TaskState
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from tests.support.api import expect_error
from tests.support.clock import FakeClock, settle
from tests.support.cluster import run_control_loops
from tests.support.store import put, running_store


@dataclass
class ContainersHarness:
    store: Store
    clock: FakeClock
    containers: ContainerAttachments

    async def attach(self, name: str, *networks: str, node: str = "n1") -> dict[str, str]:
        """Put a container on networks; return its addresses by the networks' names."""
        row, given = await self.clock.run_until_complete(self.containers.attach(node, wants(name, *networks)))
        assert [one.id for one in given] == [one.network_id for one in row.addresses]
        return {network.name: one.address for network, one in zip(given, row.addresses, strict=True)}

    def rows(self) -> dict[str, ContainerAttachment]:
        return {row.id: row for row in self.store.view().all(ATTACHMENTS)}


def wants(
    name: str, *networks: str, running: bool = False, addresses: Mapping[str, str] | None = None
) -> ContainerAttachment:
    """Return a container as its node speaks of it, on networks `NAME[=CHOSEN]`; `addresses` are by their names."""
    joined = tuple(NetworkAttachment(target=name, address=ip) for name, _, ip in (n.partition("=") for n in networks))
    has = tuple(NetworkAddress(network_id=f"id-{network}", address=one) for network, one in (addresses or {}).items())
    return ContainerAttachment(id=name, name=name, networks=joined, running=running, addresses=has)


def network(name: str, subnet: str = "", **spec: Any) -> Network:
    made = msgspec.structs.replace(NetworkSpec(name=name, subnet=subnet, attachable=True), **spec)
    return Network(id=f"id-{name}", spec=made)


@asynccontextmanager
async def harness() -> AsyncIterator[ContainersHarness]:
    clock = FakeClock()
    async with running_store() as store, run_control_loops(Allocator(store, clock)):
        await put(store, CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
        await put(store, NODES, Node(id="n1"), Node(id="n2"))
        await put(store, NETWORKS, network("front", "10.1.0.0/24"), network("back", "10.2.0.0/24"))
        await settle()
        yield ContainersHarness(store, clock, ContainerAttachments(store, clock))


async def test_container_gets_an_address_per_network_and_keeps_it_on_reattach() -> None:
    async with harness() as at:
        assert await at.attach("a", "front") == {"front": "10.1.0.2"}
        assert await at.attach("b", "id-front", "back") == {"front": "10.1.0.3", "back": "10.2.0.2"}
        assert await at.attach("a", "back", "front") == {"back": "10.2.0.3", "front": "10.1.0.2"}
        assert await at.attach("a", "back") == {"back": "10.2.0.3"}
        assert await at.attach("c", "front") == {"front": "10.1.0.4"}, "what was given back a moment ago rests"


async def test_attach_waits_for_a_new_network_to_be_allocated() -> None:
    async with harness() as at:
        await put(at.store, NETWORKS, network("new"))
        assert await at.attach("a", "new") == {"new": "10.0.0.2"}


async def test_container_gets_its_requested_address() -> None:
    async with harness() as at:
        spec = {"ip_range": "10.4.0.64/30", "aux_addresses": {"printer": "10.4.0.9"}}
        await put(at.store, NETWORKS, network("part", "10.4.0.0/24", **spec))
        assert await at.attach("a", "front=10.1.0.3", "part=10.4.0.5") == {"front": "10.1.0.3", "part": "10.4.0.5"}
        assert [(await at.attach(name, "front"))["front"] for name in "bc"] == ["10.1.0.2", "10.1.0.4"]
        assert await at.attach("a", "front=10.1.0.7") == {"front": "10.1.0.7"}
        assert await at.attach("d", "part=10.4.0.5") == {"part": "10.4.0.5"}, "it was given back"
        for taken in ("front=10.2.0.9", "front=10.1.0.0", "part=10.4.0.9", "part=10.4.0.1"):
            assert (await expect_error(at.attach("e", taken))).code is Code.INVALID_ARGUMENT


async def test_requested_address_is_retryable_until_the_network_has_a_subnet() -> None:
    async with harness() as at:
        full = ClusterSpec(default_addr_pools=("10.1.0.0/24",))
        await put(at.store, CLUSTERS, Cluster(id="c", feature_level=features.LEVEL, spec=full))
        await put(at.store, NETWORKS, network("late"))
        assert (await expect_error(at.attach("a", "late=10.6.0.9"))).retryable
        assert at.rows() == {}


async def test_attach_waits_briefly_for_an_address_in_use() -> None:
    async with harness() as at:
        await at.attach("a", "front=10.1.0.9")
        heard = at.store.revision
        async with asyncio.TaskGroup() as calls:
            second = calls.create_task(at.containers.attach("n1", wants("b", "front=10.1.0.9")))
            await settle()
            assert at.rows()["b"].problem.startswith("Address already in use: 10.1.0.9 on network front")
            await at.containers.sync("n1", [], heard)
        assert [one.address for one in second.result()[0].addresses] == ["10.1.0.9"]
        error = await expect_error(at.attach("c", "front=10.1.0.9"))
        assert (error.code, error.message[:22]) == (Code.RESOURCE_EXHAUSTED, "Address already in use")


async def test_rejected_address_is_not_granted_later() -> None:
    """The container runs with the one that it has, which would be another one's soon."""
    async with harness() as at:
        await at.attach("a", "front=10.1.0.9")
        given = await at.attach("b", "front")
        await expect_error(at.attach("b", "front=10.1.0.9"))
        await at.containers.sync("n1", [wants("b", "id-front", addresses=given)], at.store.revision)
        await settle()
        assert [one.address for one in at.rows()["b"].addresses] == [given["front"]]
        assert at.rows()["b"].problem == ""


async def test_rejected_attach_stores_nothing() -> None:
    async with harness() as at:
        await put(at.store, NETWORKS, network("services", attachable=False))
        await put(at.store, NETWORKS, network("local", attachable=False, driver=NetworkDriver.BRIDGE))
        error = await expect_error(at.attach("a", "services"))
        assert (error.code, "services only" in error.message) == (Code.FAILED_PRECONDITION, True)
        assert (await expect_error(at.attach("a", "no"))).message == "no such network: no"
        assert at.rows() == {}
        await at.attach("a", "local")
        assert "belongs to another node" in (await expect_error(at.attach("a", "front", node="n2"))).message


async def test_attach_requires_the_networks_capability() -> None:
    async with harness() as at:
        await put(at.store, NETWORKS, network("hidden", options={"encrypted": ""}))
        await put(at.store, NETWORKS, network("lan", driver=NetworkDriver.MACVLAN, options={"parent": "eth0"}))
        for name, needed in (("hidden", "encryption"), ("lan", "macvlan")):
            error = await expect_error(at.attach("a", name))
            assert error.code is Code.FAILED_PRECONDITION
            assert error.message.startswith(f"network {name} needs the capability {needed}, which this node lacks")
        assert at.rows() == {}


async def test_container_cannot_use_a_service_or_task_id() -> None:
    async with harness() as at:
        await put(at.store, SERVICES, Service(id="s1", spec=ServiceSpec(name="web")))
        await put(at.store, TASKS, Task(id="t1", service_id="s1", spec_version=1, slot=1, state=TaskState.RUNNING))
        for taken in ("s1", "t1", ""):
            assert "not the id of a standalone container" in (await expect_error(at.attach(taken, "front"))).message


async def test_full_network_is_reported_and_unused_addresses_are_reclaimed() -> None:
    async with harness() as at:
        await put(at.store, NETWORKS, network("small", "10.3.0.0/29"))
        given = [await at.attach(f"c{n}", "small") for n in range(5)]
        assert len({one["small"] for one in given}) == 5
        before_s = at.clock.monotonic()
        error = await expect_error(at.attach("late", "small"))
        assert (error.code, "no address is free on network small" in error.message) == (Code.RESOURCE_EXHAUSTED, True)
        assert at.clock.monotonic() - before_s >= ALLOCATION_TIMEOUT_S, "one may have become free meanwhile"
        kept = await at.containers.sync("n1", [wants(f"c{n}", "id-small") for n in range(5)], at.store.revision)
        assert (kept.again, kept.unknown, "late" in at.rows()) == (False, (), False)


async def test_node_report_replaces_its_stored_attachments() -> None:
    async with harness() as at:
        for name, node in (("a", "n1"), ("b", "n1"), ("c", "n2")):
            await at.attach(name, "front", "back", node=node)
        said = [wants("a", "id-back", running=True), wants("lost", "id-front")]
        kept = await at.containers.sync("n1", said, at.store.revision)
        await settle()
        assert (kept.again, kept.unknown) == (False, ("lost",))
        assert set(at.rows()) == {"a", "c"}
        row = at.rows()["a"]
        assert (row.running, [one.network_id for one in row.addresses]) == (True, ["id-back"])


async def test_sync_keeps_rows_newer_than_the_nodes_revision() -> None:
    async with harness() as at:
        old = at.store.revision
        await at.attach("a", "front")
        kept = await at.containers.sync("n1", [], old)
        assert (kept.again, set(at.rows())) == (True, {"a"})
        kept = await at.containers.sync("n1", [], kept.revision)
        assert (kept.again, at.rows()) == (False, {})


async def test_sync_reports_containers_using_unallocated_addresses() -> None:
    async with harness() as at:
        given = await at.attach("a", "front", "back")
        await at.attach("a", "back")  # the worker was killed before it could write that down
        said = wants("a", "id-front", "id-back", addresses=given)
        assert (await at.containers.sync("n1", [said], at.store.revision)).unknown == ("a",)
        await at.attach("a", "back", "front")
        assert (await at.containers.sync("n1", [said], at.store.revision)).unknown == ("a",), "it has another one now"
        said = wants("a", "id-front", "id-back", addresses=await at.attach("a", "front", "back"))
        assert (await at.containers.sync("n1", [said], at.store.revision)).unknown == ()


async def test_sync_and_node_removal_span_several_transactions() -> None:
    async with harness() as at:
        rows = [msgspec.structs.replace(wants(f"c{n}"), node_id="n1") for n in range(450)]
        await put(at.store, ATTACHMENTS, *rows)
        calls, again = 0, True
        while again:
            again = (await at.containers.sync("n1", [wants(row.id, running=True) for row in rows], 1 << 40)).again
            calls += 1
        assert (calls, all(row.running for row in at.rows().values())) == (3, True)
        nodes = NodesApi(at.store, at.clock, lambda *_: None)
        assert await nodes.remove("n1", "r1", force=True) == "n1"
        assert at.rows() == {}


async def test_rejoined_node_keeps_its_containers_addresses() -> None:
    async with harness() as at:
        before = await at.attach("a", "front")
        await put(at.store, NODES, Node(id="n1", state=NodeState.DOWN))
        assert await at.attach("a", "front", node="n2") == before
        assert at.rows()["a"].node_id == "n2"
        assert "removed from the cluster" in (await expect_error(at.attach("b", "front", node="gone"))).message
