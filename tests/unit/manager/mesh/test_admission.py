"""Which key and address each node gets, and what other nodes are told about it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.manager.dispatcher.mesh import checked_report, mesh_config, mesh_peer, source_address, with_mesh_session
from swarmpy.manager.mesh.admission import plan_admissions
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.cluster.node import Capability, ManagerStatus, Node, NodeDescription, NodeMesh
from swarmpy.model.features import LAST_RELEASE
from swarmpy.model.networking.mesh import MeshPhase, MeshReport, MeshSpec, MeshStatus
from swarmpy.model.validate import validate_cluster_spec
from tests.sim.production.mesh import key_of

SPEC = MeshSpec("10.9.0.0/28")
CLUSTER = Cluster("c", ClusterSpec(mesh=SPEC))


def reporting(node: Node, **report) -> Node:
    description = NodeDescription(hostname=node.id, capabilities=(Capability.MESH,), mesh=MeshReport(**report))
    return replace(node, description=description)


def new(name: str, **report) -> Node:
    return reporting(Node(name), **{"public_key": key_of(name), **report})


def admitted(name: str, last_byte: int, **report) -> Node:
    return replace(new(name, **report), mesh=NodeMesh(f"10.9.0.{last_byte}", key_of(name), is_active=True))


def plan(*nodes: Node, last_address: str = "") -> dict[str, NodeMesh]:
    changed = plan_admissions(SPEC, MeshStatus(last_address=last_address), nodes, 50).nodes
    return {node.id: node.mesh for node in changed}


def test_a_free_address_is_reused_only_after_the_end_of_the_range() -> None:
    result = plan(admitted("a", 1), new("b"), new("c"), last_address="10.9.0.13")
    assert {name: mesh.address for name, mesh in result.items()} == {"b": "10.9.0.14", "c": "10.9.0.2"}


def test_a_full_range_refuses_the_next_node() -> None:
    (mesh,) = plan(*(admitted(f"n{number}", number) for number in range(1, 15)), new("late")).values()
    assert "has no free address" in mesh.problem and not mesh.public_key


def test_the_holder_of_a_key_keeps_it_even_if_it_joined_later() -> None:
    thief = reporting(admitted("a", 1), public_key=key_of("b"))
    result = plan(thief, admitted("b", 2))
    assert list(result) == ["a"] and not result["a"].public_key and "node b" in result["a"].problem


def test_an_admitted_node_keeps_its_address_with_a_new_key_and_its_key_with_a_problem() -> None:
    assert plan(reporting(admitted("a", 7), public_key=key_of("x")))["a"] == NodeMesh("10.9.0.7", key_of("x"), True)
    assert plan(reporting(admitted("a", 7), problem="wg was removed")) == {}


def test_a_node_that_is_shutting_down_has_no_mesh_problem() -> None:
    running = NodeDescription(hostname="a", engine_version=LAST_RELEASE, capabilities=(Capability.PROCESS,))
    assert "wireguard-tools" in Node("a", description=running).mesh_problem
    assert not Node("a", description=replace(running, capabilities=(Capability.DATA_PLANE,))).mesh_problem


def test_a_tiny_mtu_is_refused_instead_of_lowering_that_of_all_nodes() -> None:
    assert "MTU of 576" in plan(new("a", underlay_mtu=576))["a"].problem


@pytest.mark.parametrize(("mtus", "expected"), [((), 1420), ((9001,), 1420), ((1500, 1450), 1370), ((1500, 70), 1200)])
def test_mtu_follows_the_smallest_link(mtus: tuple[int, ...], expected: int) -> None:
    nodes = [admitted(f"n{mtu}", number, underlay_mtu=mtu) for number, mtu in enumerate(mtus, 1)]
    assert mesh_config(CLUSTER, [*nodes, new("refused", underlay_mtu=1300)]).mtu == expected


def test_a_report_cannot_add_lines_to_the_configuration_of_other_nodes() -> None:
    assert not checked_report(MeshReport(public_key=f"{key_of('a')}\nAllowedIPs = 0.0.0.0/0")).public_key
    endpoints = ("fe80::1%x\n[Peer]", "example.com", "0.0.0.0", "::ffff:192.0.2.1", "2001:DB8::1", "192.0.2.1")
    assert checked_report(MeshReport(endpoints=endpoints)).endpoints == ("192.0.2.1", "2001:db8::1")


@pytest.mark.parametrize(
    ("peer", "address"),
    [("ipv4:192.0.2.1:40000", "192.0.2.1"), ("ipv6:%5B2001:db8::1%5D:40000", "2001:db8::1"), ("unix:", "")],
)
def test_source_address(peer: str, address: str) -> None:
    assert source_address(peer) == address


def test_a_public_address_is_remembered_under_a_leader_in_the_same_network_until_the_node_moves() -> None:
    node = admitted("a", 1, endpoints=("10.0.0.5",))
    node = with_mesh_session(CLUSTER, node, node, "192.0.2.1")
    assert mesh_peer(with_mesh_session(CLUSTER, node, node, "10.0.0.5")).observed_endpoint == "192.0.2.1"
    moved = reporting(node, endpoints=("10.0.0.6",))
    assert mesh_peer(with_mesh_session(CLUSTER, node, moved, "10.0.0.6")).observed_endpoint == ""


def test_a_leader_behind_nat_is_reached_at_its_advertised_address() -> None:
    leader = replace(admitted("a", 1, endpoints=("10.0.0.5",)), manager=ManagerStatus(addr="192.0.2.1:2377"))
    assert mesh_peer(leader).observed_endpoint == "192.0.2.1"


def test_a_new_node_is_off_the_mesh_from_its_first_session_unless_the_swarm_is_preparing() -> None:
    node, preparing = new("a"), replace(CLUSTER, mesh_status=MeshStatus(MeshPhase.PREPARING))
    assert with_mesh_session(CLUSTER, node, node, "").is_off_mesh
    assert not with_mesh_session(preparing, node, node, "").is_off_mesh


@pytest.mark.parametrize(
    ("mesh", "message"),
    [
        (MeshSpec("10.9.0.1/24"), "10.9.0.0/24"),
        (MeshSpec("fd00::/64"), "IPv4"),
        (MeshSpec("10.9.0.0/29"), "too small"),
        (MeshSpec("10.20.1.0/24"), "overlaps the address pool 10.20.0.0/16"),
        (MeshSpec(port=0), "out of range"),
        (MeshSpec(port=30000), "out of range"),
        (MeshSpec(port=4790), "port of overlay networks"),
    ],
)
def test_invalid_settings(mesh: MeshSpec, message: str) -> None:
    (problem,) = validate_cluster_spec(ClusterSpec(mesh=mesh, default_addr_pools=("10.20.0.0/16",)))
    assert message in problem.message
