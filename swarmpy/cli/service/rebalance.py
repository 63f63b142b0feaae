"""`swarmpy service rebalance`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import click

from swarmpy.cli.service.wait import wait_options
from swarmpy.cli.session import Session
from swarmpy.errors import SwarmError, precondition

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.workload.service import Service


@click.command()
@wait_options
@click.argument("refs", metavar="SERVICE...", nargs=-1, required=True)
@click.pass_obj
def rebalance(session: Session, refs: Sequence[str], detach: bool, quiet: bool) -> int:
    """Redistribute the tasks of services evenly across the available nodes.

    As few tasks as possible are moved, following the service's update policy.
    """
    from swarmpy.cli.service.wait_many import wait_for_each

    async def work(client: Client) -> int:
        moving, failed = [], 0
        for ref in refs:
            try:
                result = await client.services.rebalance(ref)
            except SwarmError as error:
                session.warn(f"Error: {error.message}")
                failed = 1
                continue
            if not result.service.moves:
                session.echo(f"{result.service.name}: no tasks to move: {result.note}")
                continue
            for line in await _describe_moves(client, result.service):
                session.echo(line)
            moving.append(result.service)
        session.out.flush()
        if moving and not detach:
            await wait_for_each(session, client, moving, quiet=quiet)
            await _check_moves(client, moving)
        return failed

    return session.run(work)


async def _check_moves(client: Client, services: Sequence[Service]) -> None:
    """Raise FAILED_PRECONDITION if a task did not move, for example because its new node stopped accepting tasks."""
    from swarmpy.client import TaskFilter

    tasks = await client.tasks.list(TaskFilter(service_ids=tuple(service.id for service in services)))
    running = {task.id for task in tasks if task.is_wanted}
    stayed = [
        f"{service.name}.{move.slot}" for service in services for move in service.moves if move.task_id in running
    ]
    if stayed:
        raise precondition(f"{', '.join(stayed)} did not move: check `swarmpy node ls`, and rebalance again")


async def _describe_moves(client: Client, service: Service) -> Iterator[str]:
    """Return one line per moving task, with its old and new node."""
    from swarmpy.client import TaskFilter

    names = {node.id: node.name for node in await client.nodes.list()}
    tasks = await client.tasks.list(TaskFilter(service_ids=(service.id,)))
    old_nodes = {task.id: names.get(task.node_id, task.node_id) for task in tasks}
    return (
        f"{service.name}.{move.slot} moves from {old_nodes.get(move.task_id, '?')} to {names.get(move.node_id, '?')}"
        for move in service.moves
    )
