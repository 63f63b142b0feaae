"""`swarmpy node drain`: moves a node's tasks, and on request its volumes, to other nodes."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click
from msgspec.structs import replace

from swarmpy.cli.confirmation import confirm, yes_option
from swarmpy.cli.polling import continuing_note
from swarmpy.cli.session import Session
from swarmpy.model.cluster.node import Node
from swarmpy.model.states import Availability
from swarmpy.model.storage.volume_transfer import VolumeTransfer

if TYPE_CHECKING:
    from swarmpy.client import Client


@click.command()
@click.option("-d", "--detach", is_flag=True, help="Exit once the drain has started, after any moves of volumes.")
@click.option("--move-volumes", is_flag=True, help="First move the replicas' local volumes to other nodes.")
@yes_option
@click.argument("ref", metavar="self|NODE")
@click.pass_obj
def drain(session: Session, ref: str, detach: bool, move_volumes: bool, yes: bool) -> int:
    """Move all tasks off a node, and wait until their replacements are ready.

    Lists the data and the interruptions that this involves, and asks first if there are any. `node update
    --availability drain` starts the same drain without these checks. To undo it, run
    `swarmpy node update --availability active NODE`.
    """
    node = session.run(lambda client: _after_transfers(session, client, ref))
    effects = session.run(lambda client: describe_drain(client, node, move_volumes=move_volumes))
    text = "\n".join((f"Draining node {node.name} has these effects:", *(f"  - {effect}" for effect in effects)))
    if effects and not confirm(session, text, yes=yes):
        session.echo("The node was not drained.")
        return 1

    async def work(client: Client) -> Sequence[str]:
        if move_volumes:
            with session.if_interrupted(f"Node {node.name} is not drained yet: run this command again to continue."):
                await _move_volumes(session, client, node)
        if detach:
            latest = await client.nodes.get(node.id)
            await client.nodes.update(latest, replace(latest.spec, availability=Availability.DRAIN))
            return ()
        activate = f"node update --availability active {shlex.quote(node.name)}"
        with session.if_interrupted(continuing_note(f"The drain of node {node.name}", activate)):
            return await client.drain(node.id, on_wait=lambda message: session.echo(f"{node.name}: {message}"))

    unscheduled = session.run(work)
    session.echo(f"{node.name}: {'draining' if detach else 'drained'}")
    for replica in unscheduled:
        session.warn(f"Warning: no node runs {replica}")
    return int(bool(unscheduled))


async def _after_transfers(session: Session, client: Client, ref: str) -> Node:
    """Wait for the node's volume transfers to end, then return the node.

    A transfer changes which volumes are on the node, and thus which data a drain would leave behind.
    """
    node = await client.nodes.get((await client.node.info()).node_id if ref == "self" else ref)

    def show(latest: VolumeTransfer) -> None:
        if not latest.has_ended:
            state = ": ".join(filter(None, (latest.step, latest.message)))
            session.echo(f"{node.name}: waits for the {latest.kind} of volume {latest.name} to end ({state})")

    for transfer in await client.transfers.list():
        if transfer.old_node_id == node.id and not transfer.has_ended:
            await client.transfers.wait(transfer.id, show)
    return node


async def describe_drain(client: Client, node: Node, *, move_volumes: bool) -> list[str]:
    """Return the effects of a node's drain. Raises an error if one of its volumes could not move."""
    impact = await client.nodes.drain_impact(node.id, move_volumes=move_volumes)
    effects, planned = list(impact.warnings), set[str]()
    if impact.volumes and not move_volumes:
        effects.append(f"these volumes stay on the node, unless you pass --move-volumes: {', '.join(impact.volumes)}")
    for volume in impact.volumes if move_volumes else ():
        if volume not in planned:
            plan = await client.transfers.plan_move(volume, from_node=node.id)
            planned.update(plan.transfer.volumes)
            stops = f", which stops {', '.join(plan.replicas)} briefly" if plan.replicas else ""
            effects.append(f"volume {plan.transfer.name} will move to another node{stops}")
    incoming = (
        transfer for transfer in await client.transfers.list() if transfer.node_id == node.id and not transfer.has_ended
    )
    doomed = (transfer for transfer in incoming if not transfer.is_committed and not transfer.error)
    effects += (f"the {transfer.kind} of volume {transfer.name} to this node will be given up" for transfer in doomed)
    return effects


async def _move_volumes(session: Session, client: Client, node: Node) -> None:
    """Move the node's volumes to other nodes, one by one.

    The node is not drained yet, so a replica whose move fails can restart there on its data.
    """
    from swarmpy.cli.volume.transfers import follow

    while volumes := (await client.nodes.drain_impact(node.id, move_volumes=True)).volumes:
        await follow(session, client, await client.transfers.move(volumes[0], from_node=node.id))
