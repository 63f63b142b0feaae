"""Node rows for the tests of pings and of broken pairs."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from swarmpy import __version__
from swarmpy.model.cluster.node import Capability, Node, NodeDescription, NodeMesh, NodeSpec
from swarmpy.model.networking.mesh import MeshReport
from swarmpy.model.states import NodeState


def node(number: int, **fields: Any) -> Node:
    """Return a ready node of this release, named `node<number>` with the ID `n<number>`."""
    address = f"10.0.{number // 256}.{number % 256}"
    description = NodeDescription(engine_version=__version__, capabilities=(Capability.PROCESS,))
    row = Node(f"n{number}", NodeSpec(name=f"node{number}"), description=description, addr=address, data_addr=address)
    return replace(row, **{"state": NodeState.READY, "boot_id": "boot", **fields})


def with_mesh(row: Node, *, nat: str = "", is_switched: bool = True) -> Node:
    """Return the node with a mesh address. `nat` is the public address that it is behind, if any."""
    address = row.addr.replace("10.0.", "10.253.", 1)
    return replace(
        row,
        description=replace(row.description, mesh=MeshReport("key", (row.addr,), address=address)),
        mesh=NodeMesh(address, "key", is_active=is_switched),
        observed_addr=nat or row.addr,
        data_addr=address if is_switched else row.data_addr,
    )
