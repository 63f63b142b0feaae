"""`swarmpy service rm`, `restart`, `rollback` and `scale`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from swarmpy.cli.batch import apply_to_each, collect_each_async
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.service.wait import print_if_unchanged, submit_change, wait_options
from swarmpy.cli.session import Session
from swarmpy.model.states import ModeKind
from swarmpy.util.units import is_whole_number

if TYPE_CHECKING:
    from swarmpy.client import Client, ServiceWriteResult
    from swarmpy.model.workload.service import Service


@click.command()
@click.argument("refs", metavar="SERVICE...", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, refs: Sequence[str]) -> int:
    """Remove services and stop their tasks."""
    return apply_to_each(session, refs, lambda client, ref: client.services.remove(ref))


@click.command()
@wait_options
@click.option(
    "--to",
    type=click.IntRange(min=1),
    metavar="VERSION",
    help="Restore this version from `service history`, and keep the number of replicas.",
)
@click.argument("ref", metavar="SERVICE")
@click.pass_obj
def rollback(session: Session, ref: str, detach: bool, quiet: bool, to: int | None) -> None:
    """Revert a service to an earlier spec.

    The default is the previous one. A rollback has no canary and runs no before-update command.
    """

    async def call(client: Client) -> ServiceWriteResult:
        return await client.services.rollback((await client.services.get(ref)).service, to=to)

    submit_change(session, call, accepted_line=lambda service: ref, detach=detach, quiet=quiet, rollback=True)


@click.command()
@wait_options
@click.argument("ref", metavar="SERVICE")
@click.pass_obj
def restart(session: Session, ref: str, detach: bool, quiet: bool) -> None:
    """Replace all tasks of a service.

    This is an update that changes nothing, so the service's update policy, canary and before-update command apply. Each
    container keeps its own files, and stops before its replacement starts if they include data. For fresh files, use
    `service update --force`.
    """

    async def call(client: Client) -> ServiceWriteResult:
        written = await client.services.restart(ref)
        if written.service.spec.mode.kind is ModeKind.REPLICATED and not written.service.desired_replicas:
            session.warn(f"Service {written.service.name} has no tasks to restart.")
        return written

    submit_change(session, call, accepted_line=lambda service: ref, detach=detach, quiet=quiet)


@click.command()
@click.option("-d", "--detach", is_flag=True, help="Exit immediately instead of waiting for the service to converge.")
@click.argument("targets", metavar="SERVICE=REPLICAS...", nargs=-1, required=True)
@click.pass_obj
def scale(session: Session, targets: Sequence[str], detach: bool) -> int:
    """Set the number of replicas of services."""
    from swarmpy.cli.service.wait_many import wait_for_each

    wanted = dict(map(_parse_scale_argument, targets))

    async def change(client: Client, ref: str) -> Service:
        before = (await client.services.get(ref)).service
        written = await client.services.scale(ref, wanted[ref])
        session.echo(f"{ref} scaled to {wanted[ref]}")
        print_if_unchanged(session, before, written.service)
        for warning in written.warnings:
            session.warn(f"Warning: {warning}")
        return written.service

    async def work(client: Client) -> int:
        changed, failed = await collect_each_async(session, client, tuple(wanted), change)
        if not detach:
            session.out.flush()
            await wait_for_each(session, client, [service for _, service in changed])
        return failed

    return session.run(work)


def _parse_scale_argument(text: str) -> tuple[str, int]:
    ref, equals, number = text.partition("=")
    if not equals or not ref:
        raise usage_error(f'invalid argument "{text}": use SERVICE=REPLICAS')
    if not is_whole_number(number):
        raise usage_error(f'invalid replicas "{number}" for service {ref}: must be a non-negative integer')
    return ref, int(number)
