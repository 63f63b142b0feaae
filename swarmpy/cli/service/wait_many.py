"""Waiting for several services at once, so that one which is stuck does not hide the failure of another."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.cli.service.wait import print_next_step, print_warnings, wait_for_convergence
from swarmpy.client.progress import state_word
from swarmpy.client.waiting import converge
from swarmpy.errors import SwarmError, precondition

if TYPE_CHECKING:
    from swarmpy.cli.session import Session
    from swarmpy.client import Client
    from swarmpy.client.progress import Progress
    from swarmpy.model.service import Service

FAILURE_GRACE_S: Final = 1.0
"""How long to keep waiting after a failure, so that services which end at the same time are reported together."""


async def wait_for_each(session: Session, client: Client, services: Sequence[Service], *, quiet: bool = False) -> None:
    """Wait for changed services and print their warnings. A single one gets the detailed progress display."""
    if len(services) == 1:
        await wait_for_convergence(session, client, services[0], quiet=quiet)
    else:
        await wait_for_services(session, client, services, quiet=quiet)
        await print_warnings(session, client, services)


async def wait_for_services(
    session: Session,
    client: Client,
    changed: Sequence[Service],
    kept: Sequence[Service] = (),
    *,
    quiet: bool,
    rollback: bool = False,
) -> None:
    """Wait until all services have converged, or one has failed. Unchanged services skip the monitor period.

    Raises:
        SwarmError: FAILED_PRECONDITION with each failure, and the names of the services that had not finished.
    """
    failures: list[str] = []

    async def wait_for(service: Service, monitor_s: float) -> None:
        lines = ProgressLines(session, quiet=quiet)
        try:
            progress = await converge(client, service, monitor_s=monitor_s, show=lines.show, rollback=rollback)
        except SwarmError as error:
            failures.append(error.message)
        else:
            lines.finish(progress)

    periods = [(one, (one.spec.rollback if rollback else one.spec.update).monitor_s) for one in changed]
    async with asyncio.TaskGroup() as group:
        names = {
            group.create_task(wait_for(service, monitor_s)): service.name
            for service, monitor_s in (*periods, *((one, 0.0) for one in kept))
        }
        pending = set(names)
        while pending and not failures:
            _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
        if pending:
            _, pending = await asyncio.wait(pending, timeout=FAILURE_GRACE_S)
        for task in pending:
            task.cancel()
    if failures:
        unfinished = ", ".join(sorted(names[task] for task in pending))
        note = f"\nStill in progress: {unfinished}; see `swarmpy service ls`" if unfinished else ""
        raise precondition("; ".join(sorted(failures)) + note)


class ProgressLines:
    """Prints one service's progress among others: a line for each new task count and each new task status reason."""

    def __init__(self, session: Session, *, quiet: bool) -> None:
        self._session = session
        self._quiet = quiet
        self._printed: set[str] = set()

    def show(self, progress: Progress) -> None:
        self._print_once(f"{progress.name}: {progress.done} out of {progress.wanted} tasks")
        if progress.note:
            self._print_once(f"{progress.name}: {progress.note}")
        for line in progress.release:
            self._print_once(f"{progress.name}: {line}")
        for slot in progress.slots:
            if slot.reason:
                self._print_once(f"{progress.name}.{slot.place}: {state_word(slot)}")

    def finish(self, progress: Progress) -> None:
        if progress.awaits:
            print_next_step(self._session, progress)
        else:
            self._print_once(f"{progress.name}: converged")

    def _print_once(self, line: str) -> None:
        if not self._quiet and line not in self._printed:
            self._printed.add(line)
            self._session.echo(line)
            self._session.out.flush()
