"""Submitting a service change and waiting for it to converge."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any, TypeVar

import click

from swarmpy.cli.session import Session
from swarmpy.deploy.next_run import describe_next_run, timezone_note
from swarmpy.deploy.rollout.aftermath import report_next_step, report_warnings

if TYPE_CHECKING:
    from swarmpy.client import Client, ServiceWriteResult
    from swarmpy.model.workload.service import Service

Command = TypeVar("Command", bound=Callable[..., Any])


def wait_options(command: Command) -> Command:
    """Add `--detach` and `--quiet` to a command that waits for a service."""
    detach_help = "Exit immediately instead of waiting for the service to converge."
    command = click.option("-q", "--quiet", is_flag=True, help="Suppress progress output.")(command)
    return click.option("-d", "--detach", is_flag=True, help=detach_help)(command)


def submit_change(
    session: Session,
    call: Callable[[Client], Awaitable[ServiceWriteResult]],
    *,
    accepted_line: Callable[[Service], str],
    detach: bool,
    quiet: bool = False,
    rollback: bool = False,
) -> None:
    """Submit a service change, print the result and, unless detached, wait for the service to converge.

    Args:
        accepted_line: returns the line to print once the manager has accepted the change.
    """

    async def work(client: Client) -> None:
        written = await call(client)
        service = written.service
        for warning in written.warnings:
            session.warn(f"Warning: {warning}")
        if note := timezone_note(service.spec, is_from_file=False):
            session.warn(note)
        session.echo(accepted_line(service))
        if not detach:
            session.out.flush()
            await wait_for_convergence(session, client, service, quiet=quiet, rollback=rollback)

    session.run(work)


async def wait_for_convergence(
    session: Session, client: Client, service: Service, *, quiet: bool = False, rollback: bool = False
) -> None:
    """Show the service's progress until it has converged."""
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.cli.output.progress import TaskDisplay, converged_line
    from swarmpy.client.completion import run_to_wait_for
    from swarmpy.client.service_wait import ServiceWait
    from swarmpy.deploy.rollout.urls import route_warnings
    from swarmpy.deploy.rollout.watcher import RolloutWatcher

    if service.spec.mode.schedule is not None and service.timetable.next_at and not run_to_wait_for(service):
        session.echo(describe_next_run(service.spec.mode.schedule, service.timetable.next_at))
        return
    monitor_s = (service.rollback_policy if rollback else service.update_policy).monitor_s
    with session.if_interrupted(background_note([service])), StatusBoard(session, quiet=quiet) as board:
        wait = ServiceWait(client, service, rollback=rollback, now=session.now())
        show = TaskDisplay(board, monitor_s).show
        progress = await RolloutWatcher(board, client, wait, show=show, rollback=rollback).wait()
    if progress.converged and not quiet:
        session.echo(converged_line(progress))
    report_next_step(session, progress)
    await report_warnings(session, client, [service])
    for warning in await route_warnings(board.console, client, [service]):
        session.warn(warning)


def background_note(services: Iterable[Service]) -> str:
    """Return Docker's message for an interrupted wait."""
    names = " ".join(service.name for service in services)
    return f"Operation continuing in background. Use `swarmpy service ps {names}` to check progress."


def print_if_unchanged(session: Session, before: Service, after: Service) -> None:
    """Print a notice if an update had no effect: it changed no setting, resumed no update, and reran no hook or job."""
    is_resumed = before.update_status.state.is_paused and not after.update_status.state.is_paused
    is_same = (before.spec, before.spec_version, before.iteration) == (after.spec, after.spec_version, after.iteration)
    if is_same and not is_resumed:
        session.warn(f"Service {after.name} is unchanged: it already has these settings.")
