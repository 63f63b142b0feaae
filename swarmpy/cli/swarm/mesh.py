"""The mesh flags of `swarm init` and `swarm update`, and the conversion that `swarm update --mesh` follows."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from swarmpy.cli.confirmation import confirm
from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.polling import ProgressFollower, continuing_note, with_waits_printed
from swarmpy.cli.session import Session
from swarmpy.errors import precondition
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.mesh import DEFAULT_MESH_PORT, MeshImpact, MeshPhase, MeshSpec
from swarmpy.model.reports.operation import Operation, OperationKind

if TYPE_CHECKING:
    from swarmpy.client import Client

_LEAVE_TIMEOUT_S: Final = 120.0
MESH_FLAGS: Final = (
    Flag(
        "mesh", "", "Encrypt all traffic between nodes with WireGuard, as a new swarm does; opt out with --mesh=false"
    ),
    Flag("mesh-port", "PORT", f"UDP port of the mesh on every node (default: {DEFAULT_MESH_PORT})"),
    Flag("mesh-range", "SUBNET", "Range of the nodes' mesh addresses (default: 10.253.0.0/20, if it is free)"),
)


def requested_mesh(flags: FlagValues, current: MeshSpec | None = None) -> MeshSpec | None:
    """Return the mesh settings from the flags, or None if they request none. Omitted ones come from `current`."""
    has_settings = flags.any("mesh-port", "mesh-range")
    if has_settings and flags.optional_bool("mesh") is False:
        raise usage_error("--mesh-port and --mesh-range cannot be combined with --mesh=false")
    if not has_settings and not flags.enabled("mesh"):
        return None
    base, port = current or MeshSpec(), flags.number("mesh-port")
    return MeshSpec(flags.text("mesh-range") or base.address_range, base.port if port is None else port)


def convert(session: Session, flags: FlagValues, *, asks: bool, detach: bool, force: bool) -> int:
    """Convert the swarm to the mesh, follow a conversion in progress, or do without it. Return the exit status."""
    if not flags.any("mesh"):
        raise usage_error("--mesh-port and --mesh-range need --mesh")
    cluster = session.run(lambda client: client.cluster.get()).cluster
    spec = requested_mesh(flags, cluster.spec.mesh)
    if spec is None:
        return _decline(session, cluster, asks=asks, detach=detach)
    impact = session.run(lambda client: client.cluster.check_mesh(spec, force=force))
    is_new = cluster.spec.mesh is None
    if not is_new and cluster.mesh_status.phase is MeshPhase.ACTIVE:
        session.echo("The swarm is already on the mesh.")
        return 0
    if not confirm(
        session, "\n".join(_preview(impact)), yes=not (asks and (is_new or force or cluster.mesh_status.is_canceled))
    ):
        session.echo("Nothing was changed.")
        return 1
    session.run(lambda client: client.cluster.convert_to_mesh(impact.spec, force=force))
    session.echo("The managers continue if you press Ctrl-C. To follow them again, run `swarmpy swarm update --mesh`.")
    if not detach:
        with session.if_interrupted(continuing_note("The conversion", "operation cancel conversion")):
            session.run(lambda client: with_waits_printed(session, client, _follow(session, client), _is_between_turns))
    return 0


def _decline(session: Session, cluster: Cluster, *, asks: bool, detach: bool) -> int:
    """Record the choice to do without the mesh, and turn it off if it is on. Return the exit status."""
    # The managers refuse to turn off the mesh of several nodes, so there is nothing to ask then.
    turns_off = cluster.spec.mesh is not None and len(session.run(lambda client: client.nodes.list())) == 1
    effect = "The node will leave the mesh. Its tasks that have ports or routes will stop, and be replaced."
    if turns_off and not confirm(session, effect, yes=not asks):
        session.echo("Nothing was changed.")
        return 1
    session.run(lambda client: client.cluster.decline_mesh())
    if turns_off and not detach:
        session.run(lambda client: _wait_until_off(session, client))
    session.echo("The swarm does without the mesh: application traffic between its nodes is not encrypted.")
    return 0


async def _wait_until_off(session: Session, client: Client) -> None:
    follower, deadline_s = ProgressFollower(session), time.monotonic() + _LEAVE_TIMEOUT_S
    while any(node.mesh or node.uses_mesh_device for node in await follower.poll(client.nodes.list)):
        if time.monotonic() > deadline_s:
            raise precondition("the mesh is turned off, but the node still uses it: see `swarmpy info` there")


def _is_between_turns(operation: Operation) -> bool:
    """Return whether the conversion to the mesh is blocked from starting on its next node.

    The per-node progress does not show such a wait.
    """
    return operation.kind == OperationKind.CONVERSION and bool(operation.blocked_by) and not operation.node_id


def _preview(impact: MeshImpact) -> Iterator[str]:
    yield f"Nodes will get mesh addresses in {impact.spec.address_range}. With several nodes, this cannot be undone."
    yield f"First, every pair of nodes is tested: {impact.spec.port}/udp must be open between them."
    yield "Then one node at a time switches to the mesh, and its tasks are replaced:"
    for node in impact.nodes:
        yield f"  {node.name}: {', '.join(f'{name} ({count})' for name, count in sorted(node.tasks.items())) or 'none'}"
    for warning in impact.warnings:
        yield f"  - {warning}"
    for node in impact.nodes:
        if node.containers:
            names = ", ".join(node.containers)
            yield f"  - these standalone containers on node {node.name} are not replaced, and keep running: {names}"


async def _follow(session: Session, client: Client) -> None:
    """Print each node's steps until the conversion has ended. Raises FAILED_PRECONDITION unless it succeeds."""
    follower = ProgressFollower(session)

    async def read() -> tuple[Cluster, list[Node]]:
        return (await client.cluster.get()).cluster, await client.nodes.list()

    while True:
        cluster, nodes = await follower.poll(read)
        status = cluster.mesh_status
        if status.is_canceled or cluster.spec.mesh is None:
            raise precondition(
                "the conversion to the mesh was canceled: to start it again, run `swarmpy swarm update --mesh`"
            )
        nodes.sort(key=lambda node: node.name)
        follower.show({node.id: f"{node.name}: {_progress(node)}" for node in nodes})
        if status.problems:
            raise precondition(
                "no node has switched to the mesh, and traffic flows as before:\n"
                + "".join(f"  - {problem}\n" for problem in status.problems)
                + "The managers keep checking, and continue as soon as this is fixed."
            )
        if status.phase is MeshPhase.ACTIVE:
            break
    session.echo("The swarm is on the mesh.")
    for node in (node for node in nodes if not node.is_on_mesh):
        session.warn(f"Warning: node {node.name} is not on the mesh yet, and gets no tasks until it is.")


def _progress(node: Node) -> str:
    turn = node.mesh.turn if node.mesh else None
    if turn is not None:
        return ": ".join(filter(None, (node.mesh_text, turn.message)))
    if node.is_on_mesh:
        return f"on the mesh as {node.data_addr}"
    return "down" if node.is_down else node.mesh_text or "joining"
