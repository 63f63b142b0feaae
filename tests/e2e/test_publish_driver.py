"""Published ports balanced by the kernel (`swarmpyd --publish-driver nftables`) lose no requests."""

from __future__ import annotations

import asyncio
import os
import re
import urllib.request
from collections.abc import AsyncIterator

import msgspec
import pytest
import pytest_asyncio

from scripts.cluster import STOP_TASKS, Node
from swarmpy.model.spec.service_spec import UpdateConfig
from swarmpy.model.states import Availability, UpdateOrder
from swarmpy.worker.machine.netfilter import dump
from swarmpy.worker.machine.netfilter.matches import UDP
from swarmpy.worker.machine.netfilter.sock import NetfilterSocket
from swarmpy.worker.network.nft.ingress import PORTS, PREFIX
from swarmpy.worker.runtime import node_key
from tests.support.load import HttpLoad
from tests.support.swarm import Swarm, is_listening, query_whoami, whoami_spec, with_env
from tests.support.udp_load import assert_no_udp_loss, udp_echo_spec

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.needs("root"),
]

OPTIONS = (*STOP_TASKS, "--publish-driver", "nftables")
PORT, HTTP_PORT, UDP_PORT = 8290, 8291, 8292
REPLICAS = 4


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm() -> AsyncIterator[Swarm]:
    async with Swarm(3, options=OPTIONS) as swarm:
        await swarm.create(whoami_spec("plain", PORT, replicas=REPLICAS))
        await swarm.create(whoami_spec("http", HTTP_PORT, replicas=1, http=True))
        await swarm.running("plain", REPLICAS)
        await swarm.running("http", 1)
        yield swarm
    assert not tables(), "nodes that end take their tables along"


def tables() -> set[str]:
    with NetfilterSocket.open() as sock:
        return {row.name for row in dump.tables(sock) if row.name.startswith(PREFIX)}


def table_of(node: Node) -> str:
    return PREFIX + node_key(node.state_dir)


async def balanced(node: Node) -> int:
    """Return how many clients the data plane of a node has had."""

    def read() -> str:
        with urllib.request.urlopen(f"http://{node.address}:9323/metrics", timeout=5) as answer:
            return str(answer.read(), "utf-8")

    text = await asyncio.to_thread(read)
    rows = re.findall(r'swarmpy_proxy_connections_total\{port="8000",service="\w+",task=""\} (\S+)', text)
    return round(sum(map(float, rows)))


async def led(swarm: Swarm) -> None:
    """Wait until all tasks answer at each node."""

    async def all_answer() -> bool:
        for node in swarm.nodes:
            answers = {(await query_whoami(node.address, PORT))["slot"] for _ in range(REPLICAS)}
            if table_of(node) not in tables() or len(answers) < REPLICAS:
                return False
        return True

    await swarm.until(all_answer, what="the kernel leads to all tasks in turn")


async def test_kernel_balances_connections_round_robin(swarm: Swarm) -> None:
    await led(swarm)
    before = [await balanced(node) for node in swarm.nodes]
    for node in swarm.nodes:
        slots = [(await query_whoami(node.address, PORT))["slot"] for _ in range(2 * REPLICAS)]
        assert sorted(slots) == sorted([str(n + 1) for n in range(REPLICAS)] * 2)
    assert [await balanced(node) for node in swarm.nodes] == before, "the data plane saw none of them"
    for node in swarm.nodes:
        await query_whoami(node.address, HTTP_PORT)
    assert sum([await balanced(node) for node in swarm.nodes]) == sum(before) + 3, "HTTP is the balancer's"


@pytest.mark.parametrize("order", list(UpdateOrder))
async def test_updates_scaling_and_drained_nodes_fail_no_request(swarm: Swarm, order: UpdateOrder) -> None:
    with HttpLoad("new", [f"{node.address}:{PORT}" for node in swarm.nodes]) as load:
        service = (await swarm.client.services.get("plain")).service
        spec = with_env(service.spec, f"VERSION={order.name}")
        spec = msgspec.structs.replace(spec, update=UpdateConfig(parallelism=2, monitor_s=0.2, order=order))
        await swarm.client.services.update(service, spec)
        await swarm.wait_for_update("plain")
        for replicas in (6, 2, REPLICAS):
            await swarm.client.services.scale("plain", replicas)
            await swarm.running("plain", replicas)
        node = swarm.nodes[1]
        await swarm.set_availability(node.name, Availability.DRAIN)
        row = await swarm.client.nodes.get(node.name)

        async def empty() -> bool:
            return not [t for t in await swarm.tasks("plain") if t.node_id == row.id and not t.state.is_stopped]

        await swarm.until(empty, what="the drained node has no task")
        await swarm.set_availability(node.name, Availability.ACTIVE)
    assert not load.outcome.failed, load.outcome.failures


async def test_updates_and_scaling_lose_no_udp_request(swarm: Swarm) -> None:
    """The balancer has a port until a task listens, and again while there is none."""
    await swarm.create(udp_echo_spec("datagrams", 3, UDP_PORT))
    await swarm.running("datagrams", 3)
    await is_led_by_udp(swarm)
    await assert_no_udp_loss(swarm, UDP_PORT)
    await is_led_by_udp(swarm)
    await swarm.remove("datagrams")


async def is_led_by_udp(swarm: Swarm) -> None:
    """Wait until the kernel of each node leads the port."""

    async def all_led() -> bool:
        with NetfilterSocket.open() as sock:
            keys = [{row.key[4] for row in dump.elements(sock, table_of(node), PORTS)} for node in swarm.nodes]
        return all(UDP in key for key in keys)

    await swarm.until(all_led, what="the kernel leads datagrams")


async def test_without_a_task_connections_wait_in_the_load_balancer(swarm: Swarm) -> None:
    await swarm.client.services.scale("plain", 0)
    await swarm.running("plain", 0)
    assert is_listening(swarm.nodes[0].address, PORT)
    async with asyncio.TaskGroup() as tasks:
        asking = tasks.create_task(query_whoami(swarm.nodes[0].address, PORT))
        await swarm.client.services.scale("plain", REPLICAS)
        await swarm.running("plain", REPLICAS)
    assert "slot" in asking.result()
    await led(swarm)


async def test_forwarding_recovers_from_worker_kill_and_table_flush(swarm: Swarm) -> None:
    node = swarm.nodes[2]
    await led(swarm)
    with HttpLoad("new", [f"{node.address}:{PORT}"]) as load:
        old = node.pid("worker")
        os.kill(old, 9)

        async def back() -> bool:
            return node.status()["processes"]["worker"]["pid"] not in (None, old)

        await swarm.until(back, what="the worker is back")
        assert table_of(node) in tables(), "the kernel goes on meanwhile"
        await led(swarm)
        remove_table(table_of(node))
        assert "slot" in await query_whoami(node.address, PORT)
        await swarm.client.services.scale("plain", REPLICAS + 1)
        await swarm.running("plain", REPLICAS + 1)
        await swarm.client.services.scale("plain", REPLICAS)
        await swarm.running("plain", REPLICAS)
        await led(swarm)
    assert not load.outcome.failed, load.outcome.failures


def remove_table(name: str) -> None:
    from swarmpy.worker.machine.netfilter.table import delete_table

    with NetfilterSocket.open() as sock:
        delete_table(sock, name)
