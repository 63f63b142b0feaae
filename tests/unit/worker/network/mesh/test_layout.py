"""Tests of where a node sends overlay traffic on the mesh, and of the ports that its guards treat specially."""

from __future__ import annotations

from ipaddress import IPv4Address

import msgspec

from swarmpy.model.networking.endpoints import (
    HostPort,
    PublishMode,
    ServiceEndpoint,
    ServicePort,
    TaskHostPorts,
    Transport,
)
from swarmpy.model.networking.mesh import MeshConfig, MeshPeer
from swarmpy.worker.network.link.forwarding import Neighbour
from swarmpy.worker.network.mesh.guard_ports import guarded_ports
from swarmpy.worker.network.mesh.layout import MeshLayout

CONVERTING = MeshConfig("10.253.0.0/20", 4788, 1420, is_converting=True)
OWN = MeshPeer("10.253.0.1", "a", former_address="192.0.2.1")
PEER = MeshPeer("10.253.0.2", "b", former_address="192.0.2.2")
TCP = Transport.TCP


def destinations(layout: MeshLayout, *nodes: str) -> list[str]:
    neighbours = [Neighbour(IPv4Address("10.0.0.5"), IPv4Address(node)) for node in nodes]
    return [str(neighbour.node_address) for neighbour in layout.tunnel_neighbours(neighbours)]


def test_overlays_stay_off_the_mesh_until_a_node_has_switched() -> None:
    assert destinations(MeshLayout.of(CONVERTING, OWN, [PEER]), "192.0.2.2") == ["192.0.2.2"]


def test_overlays_use_only_mesh_addresses_once_any_node_has_switched() -> None:
    layout = MeshLayout.of(CONVERTING, OWN, [PEER, MeshPeer("10.253.0.3", "c", is_active=True)])
    assert destinations(layout, "192.0.2.2", "10.253.0.3", "192.0.2.9") == ["10.253.0.2", "10.253.0.3"]
    assert layout.own_former_address == IPv4Address("192.0.2.1")


def test_former_addresses_are_forgotten_after_the_conversion() -> None:
    layout = MeshLayout.of(msgspec.structs.replace(CONVERTING, is_converting=False), OWN, [PEER])
    assert destinations(layout, "192.0.2.2", "10.253.0.2") == ["10.253.0.2"]


def test_ports_on_one_address_and_of_host_network_tasks_are_neither_opened_nor_closed() -> None:
    ports = (
        ServicePort(80, 8080),
        ServicePort(81, 8081, address="127.0.0.1"),
        ServicePort(82, 8082, mode=PublishMode.HOST),
        ServicePort(83),
    )
    host_ports = (
        HostPort(80, 20000),
        HostPort(82, 8082, address="0.0.0.0"),
        HostPort(84, 84),
        HostPort(85, 85, address="192.0.2.1"),
    )
    tasks = [
        TaskHostPorts("t1", "n1", OWN.address, host_ports),
        TaskHostPorts("t2", "n2", PEER.address, (HostPort(80, 20001),)),
    ]
    found = guarded_ports([ServiceEndpoint("s", "web", ports=ports)], tasks, OWN.address)
    assert found == ({(TCP, 8080)}, {(IPv4Address(OWN.address), TCP, 8082)}, {(TCP, 20000)})
