"""Tests for `swarmpy.client.known_networks`."""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast
from unittest.mock import AsyncMock

from swarmpy.client import Client
from swarmpy.client.known_networks import containers_on
from swarmpy.docker_json.network import cluster_network_view, network_document
from swarmpy.errors import precondition
from swarmpy.model.networking.network import Network, NetworkAddress, NetworkSpec
from swarmpy.model.spec.container import Container, ContainerConfig, ContainerNetwork
from swarmpy.model.spec.service_spec import TaskSpec
from swarmpy.model.workload.attachment import ContainerAttachment

FRONT = cluster_network_view(Network(id="f", spec=NetworkSpec(name="front"), subnet="10.0.1.0/24"))


def knowing(here: AsyncMock, everywhere: AsyncMock) -> Client:
    return cast(
        "Client",
        SimpleNamespace(containers=SimpleNamespace(list=here), networks=SimpleNamespace(containers=everywhere)),
    )


def container(name: str, *networks: ContainerNetwork) -> Container:
    return Container(id=name, name=name, config=ContainerConfig(task=TaskSpec()), networks=networks)


async def test_network_lists_local_tasks_and_all_standalone_containers() -> None:
    task = container("web.1.x", ContainerNetwork(id="f", address="10.0.1.7"), ContainerNetwork(id="b"))
    here = AsyncMock(return_value=[task, container("alone"), container("db", ContainerNetwork(id="f"))])
    single = [
        ContainerAttachment(id=name, name=name, node_id=node, addresses=(NetworkAddress("f", address),))
        for name, node, address in (("db", "n1", "10.0.1.8"), ("app", "n2", "10.0.1.9"))
    ]
    found = await containers_on(knowing(here, AsyncMock(return_value=single)), FRONT)
    assert [(row["Name"], row["IPv4Address"]) for row in network_document(FRONT, found)["Containers"].values()] == [
        ("app", "10.0.1.9/24"),
        ("db", "10.0.1.8/24"),
        ("web.1.x", "10.0.1.7/24"),
    ]
    worker = knowing(here, AsyncMock(side_effect=precondition("this node is no manager")))
    assert [row.name for row in await containers_on(worker, FRONT)] == ["db", "web.1.x"]
