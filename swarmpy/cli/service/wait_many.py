"""Waiting for the services that one command has changed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.cli.output.board import StatusBoard
from swarmpy.cli.service.wait import background_note, wait_for_convergence
from swarmpy.client.service_wait import ServiceWait
from swarmpy.deploy.rollout.aftermath import report_next_step, report_warnings
from swarmpy.deploy.rollout.group import RolloutGroup
from swarmpy.deploy.rollout.watcher import RolloutWatcher

if TYPE_CHECKING:
    from swarmpy.cli.session import Session
    from swarmpy.client import Client
    from swarmpy.model.workload.service import Service


async def wait_for_each(session: Session, client: Client, services: Sequence[Service], *, quiet: bool = False) -> None:
    """Wait for changed services and print their warnings. With only one service, show its progress in detail."""
    if len(services) == 1:
        await wait_for_convergence(session, client, services[0], quiet=quiet)
    else:
        with session.if_interrupted(background_note(services)):
            await wait_for_services(session, client, services, quiet=quiet)


async def wait_for_services(
    session: Session, client: Client, services: Sequence[Service], *, quiet: bool, rollback: bool = False
) -> None:
    """Wait until all services have converged, or one has failed, and print their warnings. See `RolloutGroup.wait`."""
    with StatusBoard(session, quiet=quiet) as board:
        rollouts = RolloutGroup(board, client)
        for service in services:
            wait = ServiceWait(client, service, rollback=rollback, now=session.now())
            rollouts.add(RolloutWatcher(board, client, wait, rollback=rollback))
        results = await rollouts.wait()
    for progress in results:
        report_next_step(session, progress)
    await report_warnings(session, client, services)
