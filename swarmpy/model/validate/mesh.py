"""Validation of the mesh's settings, and the choice of its address range."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from ipaddress import IPv4Network
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import Problem, precondition
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.mesh import DEFAULT_MESH_PORT, MeshSpec
from swarmpy.model.networking.subnets import parse_range, ranges_overlap
from swarmpy.model.validate.network import check_subnet
from swarmpy.util.addresses import VXLAN_PORT

DEFAULT_RANGES: Final = ("10.253.0.0/20", "172.16.240.0/20", "198.19.0.0/20")
"""The default address ranges of the mesh, in order of preference.

Private ranges come first, because applications tend to trust only proxies with private addresses. No range overlaps the
pools of the nodes' gateway subnets, or Tailscale's range. Networks get their subnets from the low end of the default
address pool, and skip the mesh's range.
"""
MAX_PREFIX_LENGTH: Final = 28
_PRIVATE_RANGES: Final = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "198.18.0.0/15")


def check_mesh(spec: ClusterSpec) -> Iterator[Problem]:
    if spec.mesh is None:
        return
    port, tunnel_port = spec.mesh.port, spec.data_path_port or VXLAN_PORT
    if not (1 <= port <= 19999 or 32768 <= port <= 65535):
        yield Problem("mesh.port", f"{port} is out of range: use 1 to 19999, or 32768 to 65535")
    elif port in (tunnel_port, tunnel_port + 1):
        example = DEFAULT_MESH_PORT if abs(DEFAULT_MESH_PORT - tunnel_port) > 1 else DEFAULT_MESH_PORT - 2
        yield Problem("mesh.port", f"{port} is a port of overlay networks: use another, such as {example}")
    if spec.mesh.address_range:
        yield from _check_range(spec.mesh.address_range, spec.default_addr_pools)


def _check_range(text: str, pools: tuple[str, ...]) -> Iterator[Problem]:
    path = "mesh.address_range"
    if problems := list(check_subnet(path, text)):
        yield from problems
        return
    subnet = IPv4Network(text)
    if subnet.prefixlen > MAX_PREFIX_LENGTH:
        yield Problem(path, f"{subnet} is too small: use a /{MAX_PREFIX_LENGTH} or larger")
    elif not any(subnet.subnet_of(IPv4Network(private)) for private in _PRIVATE_RANGES):
        yield Problem(path, f"{subnet} would hide public addresses: use a private range, such as {DEFAULT_RANGES[0]}")
    elif pool := find_overlap(text, {pool: pool for pool in pools}):
        yield Problem(path, f"{subnet} overlaps the address pool {pool}: use another range")


def find_overlap(address_range: str, taken: Mapping[str, str]) -> str:
    """Return the description of the first subnet or address in `taken` that overlaps a range; empty if none does.

    A /1 does not count: a VPN replaces the default route with two of them.
    """
    own, subnets = parse_range(address_range), (text for text in taken if not text.endswith("/1"))
    return next((taken[text] for text in subnets if own and ranges_overlap(own, parse_range(text))), "")


def with_free_range(mesh: MeshSpec, taken: Mapping[str, str]) -> MeshSpec:
    """Return `mesh` with an address range that overlaps nothing in `taken`. `mesh` must already be valid.

    If `mesh` has no range, use the first free one of `DEFAULT_RANGES`.

    Args:
        taken: the subnets and addresses in use, each with a description, such as "the route 10.0.0.0/8 of node a".

    Raises:
        SwarmError: FAILED_PRECONDITION if the given range, or every default one, overlaps something.
    """
    candidates = (mesh.address_range,) if mesh.address_range else DEFAULT_RANGES
    overlaps = {candidate: find_overlap(candidate, taken) for candidate in candidates}
    if free := next((candidate for candidate, what in overlaps.items() if not what), ""):
        return replace(mesh, address_range=free)
    causes = "; ".join(f"{candidate} overlaps {what}" for candidate, what in overlaps.items())
    raise precondition(f"the mesh range {causes}: choose another range with --mesh-range")


def with_initial_mesh_range(spec: ClusterSpec, local: tuple[str, ...]) -> ClusterSpec:
    """Return a new swarm's `spec`, which must already be valid, with a free address range for its mesh.

    The range must overlap neither the spec's address pools nor `local`, the first node's addresses and routes.

    Raises:
        SwarmError: as `with_free_range`.
    """
    if spec.mesh is None:
        return spec
    taken = {text: f"{text} on this machine" for text in local}
    taken |= {pool: f"the address pool {pool}" for pool in spec.default_addr_pools}
    return replace(spec, mesh=with_free_range(spec.mesh, taken))
