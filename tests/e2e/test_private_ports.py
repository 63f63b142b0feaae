"""Private ports, through which nodes reach each other's containers, accept only current nodes of the swarm."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path

import dnslib
import msgspec
import pytest

from scripts.cluster import Node, NodeLocation
from swarmpy.model.spec.service_spec import NetworkAttachment
from swarmpy.model.workload.task import Task
from swarmpy.worker.machine.namespace import open_in
from tests.support.link_hosts import connect
from tests.support.load import HttpLoad
from tests.support.overlay_swarm import OverlaySwarm
from tests.support.swarm import whoami_spec

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers")]
PUBLISHED, REPLICAS = 8080, 2
STRANGER, ELSEWHERE = 90, 91  # places on the wire that no node begins with


def accepts(place: NodeLocation, address: str, port: int) -> bool:
    """Whether a connection from a host on the wire is taken at once."""
    try:
        connect(Path(place.nsenter[1].removeprefix("--net=")), address, port, timeout_s=0.5).close()
    except OSError:
        return False
    return True


async def test_private_ports_accept_nodes_and_reject_other_hosts() -> None:
    async with OverlaySwarm(2) as swarm:
        network = await swarm.create_network("front")
        spec = whoami_spec("web", PUBLISHED, replicas=REPLICAS)
        joined = msgspec.structs.replace(spec.task, networks=(NetworkAttachment(target=network),))
        await swarm.create(msgspec.structs.replace(spec, task=joined))
        tasks = await swarm.running("web", REPLICAS)
        places = await host_places(swarm, tasks)
        stranger = swarm.hosts.locate(STRANGER)
        assert [accepts(node.location, *place) for node in swarm.nodes for place in places] == [True] * 4
        assert [accepts(stranger, *place) for place in places] == [False] * 2
        assert [accepts(stranger, node.address, PUBLISHED) for node in swarm.nodes] == [True] * 2
        tasks_use_only_published_ports(swarm, tasks, places)
        dns_refuses_other_hosts_and_tasks(swarm, stranger, tasks)

        late = await swarm.add("node3")
        await swarm.join([late])
        await serves_all(swarm, late, stranger)
        late.terminate()
        assert await asyncio.to_thread(late.wait_stopped) == []
        late.location = swarm.hosts.locate(ELSEWHERE)
        late.start()
        await late.ready()
        await serves_all(swarm, late, stranger)

        await late.cli("swarm", "leave")
        await swarm.manager.cli("node", "rm", "--force", "node3")

        async def is_a_stranger() -> bool:
            return not any(
                accepts(late.location, *place) for place in await host_places(swarm, await swarm.live("web"))
            )

        await swarm.until(is_a_stranger, what="a node that has left reaches them no more")
        await swarm.remove("web")


def tasks_use_only_published_ports(swarm: OverlaySwarm, tasks: list[Task], places: list[tuple[str, int]]) -> None:
    inside = NodeLocation("", swarm.netns_path(tasks[0]))
    assert [accepts(inside, *place) for place in places] == [False] * 2
    assert [accepts(inside, node.address, PUBLISHED) for node in swarm.nodes] == [True] * 2


def dns_refuses_other_hosts_and_tasks(swarm: OverlaySwarm, stranger: NodeLocation, tasks: list[Task]) -> None:
    node, question = swarm.manager, dnslib.DNSRecord.question("web.swarm", "SRV")

    def response_codes(namespace: Path | None) -> set[str]:
        replies = (
            open_in(namespace, partial(question.send, node.address, tcp=tcp, timeout=5)) for tcp in (False, True)
        )
        return {dnslib.RCODE[dnslib.DNSRecord.parse(reply).header.rcode] for reply in replies}

    assert response_codes(node.location.netns) == {"NOERROR"}
    assert [response_codes(one) for one in (stranger.netns, *map(swarm.netns_path, tasks))] == [{"REFUSED"}] * 3


async def host_places(swarm: OverlaySwarm, tasks: list[Task]) -> list[tuple[str, int]]:
    """Return where each task is reached by other nodes."""
    nodes = await swarm.client.nodes.list()
    return [(swarm.node_of(task, nodes).address, task.host_ports[0].port) for task in tasks]


async def serves_all(swarm: OverlaySwarm, node: Node, client: NodeLocation) -> None:
    """Ask a node from the moment on at which it takes connections, while tasks come and go."""

    async def is_open() -> bool:
        return accepts(client, node.address, PUBLISHED)

    await swarm.until(is_open, what="the node takes connections")
    with HttpLoad("new", [f"{node.address}:{PUBLISHED}"], netns=client.netns) as load:
        for replicas in (REPLICAS + 2, REPLICAS):
            await swarm.client.services.scale("web", replicas)
            await swarm.running("web", replicas)
    assert not load.outcome.failed, load.outcome.failures
