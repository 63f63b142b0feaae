"""Tests of the check of the mesh's range against the machine's routes."""

from __future__ import annotations

from ipaddress import IPv4Network

import pytest

from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.model.validate.mesh import with_initial_mesh_range
from swarmpy.worker.network.link.messages import Route
from swarmpy.worker.network.mesh.underlay import find_conflict


@pytest.mark.parametrize(
    ("destination", "is_connected", "conflicts"),
    [
        ("0.0.0.0/0", False, False),
        ("10.0.0.0/8", False, False),
        ("10.0.0.0/8", True, True),
        ("10.253.0.0/20", False, True),
        ("10.253.1.7/32", False, True),
        ("10.253.16.0/24", True, False),
    ],
)
def test_only_routes_that_hide_or_are_hidden_conflict(destination: str, is_connected: bool, conflicts: bool) -> None:
    route = Route(IPv4Network(destination), 2, near=is_connected)
    assert find_conflict(IPv4Network("10.253.0.0/20"), [route]) == (route.destination if conflicts else None)


@pytest.mark.parametrize("wanted", ["", "10.99.0.0/20"])
def test_a_vpn_that_replaces_the_default_route_leaves_the_range_free(wanted):
    spec = with_initial_mesh_range(ClusterSpec(mesh=MeshSpec(address_range=wanted)), ("0.0.0.0/1", "128.0.0.0/1"))
    assert spec.mesh.address_range == (wanted or "10.253.0.0/20")
