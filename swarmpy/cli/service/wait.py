"""Submitting a service change and waiting for it to converge."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

import click

from swarmpy.cli.output.port_errors import port_errors_by_node
from swarmpy.cli.service.next_run import describe_next_run, timezone_note
from swarmpy.cli.session import Session
from swarmpy.model.states import TaskState, enum_name

if TYPE_CHECKING:
    from swarmpy.client import Client, ServiceWriteResult
    from swarmpy.client.progress import Progress
    from swarmpy.model.service import Service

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
    from swarmpy.cli.rollout.urls import route_warnings
    from swarmpy.cli.rollout.watcher import RolloutWatcher
    from swarmpy.client.completion import run_to_wait_for
    from swarmpy.client.waiting import service_wait_type

    if service.spec.mode.schedule is not None and service.timetable.next_at and not run_to_wait_for(service):
        session.echo(describe_next_run(service.spec.mode.schedule, service.timetable.next_at))
        return
    monitor_s = (service.rollback_policy if rollback else service.update_policy).monitor_s
    with session.if_interrupted(background_note([service])), StatusBoard(session, quiet=quiet) as board:
        wait_type = service_wait_type((await client.cluster.get()).cluster)
        wait = wait_type(client, service, rollback=rollback, now=session.now())
        show = TaskDisplay(board, monitor_s).show
        progress = await RolloutWatcher(board, client, wait, show=show, rollback=rollback).wait()
    if progress.converged and not quiet:
        session.echo(converged_line(progress))
    print_next_step(session, progress)
    await print_warnings(session, client, [service])
    for warning in await route_warnings(session, client, [service]):
        session.warn(warning)


def background_note(services: Iterable[Service]) -> str:
    """Return Docker's message for an interrupted wait."""
    names = " ".join(service.name for service in services)
    return f"Operation continuing in background. Use `swarmpy service ps {names}` to check progress."


def print_if_unchanged(session: Session, before: Service, after: Service) -> None:
    """Say so if an update changed no setting, and neither resumed an update nor repeated a hook or a job."""
    is_resumed = before.update_status.state.is_paused and not after.update_status.state.is_paused
    is_same = (before.spec, before.spec_version, before.iteration) == (after.spec, after.spec_version, after.iteration)
    if is_same and not is_resumed:
        session.warn(f"Service {after.name} is unchanged: it already has these settings.")


def print_next_step(session: Session, progress: Progress) -> None:
    """Print the commands that continue and cancel an update, if it waits for the user."""
    if progress.awaits:
        session.warn(
            f"The update of {progress.name} is not finished: continue it with "
            f"`swarmpy service {enum_name(progress.awaits)} {progress.name}`, "
            f"or cancel it with `swarmpy service abort {progress.name}`."
        )


async def print_warnings(session: Session, client: Client, services: Sequence[Service]) -> None:
    """Print warnings about the ports and tasks of services that have converged."""
    await _warn_about_ports(session, client, services)
    await _warn_about_tasks(session, client, services)


async def _warn_about_ports(session: Session, client: Client, services: Sequence[Service]) -> None:
    """Warn about published ports that some node cannot serve."""
    if not any(service.spec.endpoint.ports for service in services):
        return
    nodes = await client.nodes.list()
    for service in services:
        current = (await client.services.get(service.id)).service
        for problem in port_errors_by_node(current, nodes).values():
            session.warn(f"Warning: {current.name}: {problem}")


async def _warn_about_tasks(session: Session, client: Client, services: Sequence[Service]) -> None:
    """Warn about tasks that are away from their volume's data, have closed ports, or have not been seen to stop."""
    from swarmpy.client import TaskFilter
    from swarmpy.client.rollout import is_stopping

    by_id = {service.id: service for service in services}
    tasks = await client.tasks.list(TaskFilter(service_ids=tuple(by_id))) if by_id else []
    tasks.sort(key=lambda task: (by_id[task.service_id].name, task.slot))
    in_use = {task.place_key for task in tasks if task.is_wanted}
    warnings = []
    for task in tasks:
        name = by_id[task.service_id].name
        if task.is_wanted and task.data_warning:
            warnings.append(f"Warning: {name}.{task.place}: {task.data_warning}")
        if task.port_warning and not task.serves_no_port:
            warnings.append(f"Warning: {name}: {task.port_warning.removeprefix('warning: ')}")
        if task.smoke_test_warning:
            warnings.append(f"Warning: {name}: {task.smoke_test_warning}")
        if is_stopping(task) and task.desired_state is TaskState.REMOVE and task.place_key not in in_use:
            warnings.append(
                f"Warning: {name}.{task.place} may still be running: its node has not reported that it stopped"
            )
    for warning in dict.fromkeys(warnings):
        session.warn(warning)
