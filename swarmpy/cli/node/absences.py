"""`swarmpy node replace-tasks` and `confirm-off`, which let the swarm replace the tasks of a down node at once."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from swarmpy.cli.batch import collect_each
from swarmpy.cli.confirmation import confirm_on_terminal
from swarmpy.cli.session import Session
from swarmpy.model.cluster.node import Node

if TYPE_CHECKING:
    from swarmpy.client import Client


@click.command("replace-tasks")
@click.argument("refs", metavar="NODE...", nargs=-1, required=True)
@click.pass_obj
def replace_tasks(session: Session, refs: Sequence[str]) -> int:
    """Replace the tasks of nodes that fell silent together, without waiting for the network.

    Jobs, services with --at-most-one, and replicas with data on those nodes keep waiting.
    """

    async def replace(client: Client, ref: str) -> None:
        node = await client.nodes.get(ref)
        _print_effects(session, node, await client.nodes.replace_tasks(node))

    return collect_each(session, refs, replace)[1]


@click.command("confirm-off")
@click.option("-y", "--yes", is_flag=True, help="Do not prompt for confirmation.")
@click.argument("refs", metavar="NODE...", nargs=-1, required=True)
@click.pass_obj
def confirm_off(session: Session, refs: Sequence[str], yes: bool) -> int:
    """Confirm that nodes which are down are powered off, so that their tasks are replaced at once.

    That includes jobs and services with --at-most-one, which run twice if the machine is only cut off. Replicas with
    data on those nodes keep waiting. The confirmation ends when a node connects again.
    """
    found, failed = collect_each(session, refs, lambda client, ref: client.nodes.get(ref))
    # Keep the nodes as they were read before the prompt, so that the managers can notice if a node has reconnected in
    # the meantime.
    nodes = dict(found)
    if names := ", ".join(node.name for node in nodes.values() if node.is_down):
        warning = f"Jobs and services with --at-most-one will run twice if any of these is still running: {names}."
        if not confirm_on_terminal(session, warning, yes=yes):
            return 1

    async def confirm(client: Client, ref: str) -> None:
        _print_effects(session, nodes[ref], await client.nodes.confirm_off(nodes[ref]))

    return collect_each(session, list(nodes), confirm)[1] or failed


def _print_effects(session: Session, node: Node, effects: Sequence[str]) -> None:
    for line in effects or [f"no task is left waiting for node {node.name}"]:
        session.echo(line)
