"""The mesh flags of `swarm init` and `swarm update`."""

from __future__ import annotations

from typing import Final

from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.model.mesh import DEFAULT_MESH_PORT, MeshSpec

MESH_FLAGS: Final = (
    Flag("mesh", "", "Send all application traffic between nodes through WireGuard; cannot be turned off"),
    Flag("mesh-port", "PORT", f"UDP port of the mesh on every node (default: {DEFAULT_MESH_PORT})"),
    Flag("mesh-range", "SUBNET", "Range of the nodes' mesh addresses (default: 10.253.0.0/20, if it is free)"),
)


def requested_mesh(flags: FlagValues, current: MeshSpec | None = None) -> MeshSpec | None:
    """Return the mesh that the flags ask for, with the `current` values where they give none; None without --mesh."""
    if not flags.enabled("mesh"):
        if flags.any("mesh-port", "mesh-range"):
            raise usage_error("--mesh-port and --mesh-range need --mesh")
        return None
    base, port = current or MeshSpec(), flags.number("mesh-port")
    return MeshSpec(flags.text("mesh-range") or base.address_range, base.port if port is None else port)
