"""`swarmpy service pause`, `resume`, `promote` and `abort`, which control an update in progress."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING

import click

from swarmpy.cli.batch import apply_to_each
from swarmpy.cli.service.wait import submit_change, wait_options
from swarmpy.cli.session import Session

if TYPE_CHECKING:
    from swarmpy.client import Client, ServiceWriteResult
    from swarmpy.model.workload.service import Service


@click.command()
@click.argument("refs", metavar="SERVICE...", nargs=-1, required=True)
@click.pass_obj
def pause(session: Session, refs: Sequence[str]) -> int:
    """Pause the update of services until `service resume`. Scaling does not resume it."""
    from swarmpy.model.workload.rollout_progress import requested_action
    from swarmpy.model.workload.rollout_status import RolloutAction

    async def pause_one(client: Client, ref: str) -> None:
        before = (await client.services.get(ref)).service
        await client.services.pause(ref)
        if requested_action(before) is RolloutAction.PAUSE:
            session.warn(f"The update of {before.name} was already paused.")

    return apply_to_each(session, refs, pause_one)


@click.command()
@wait_options
@click.argument("ref", metavar="SERVICE")
@click.pass_obj
def resume(session: Session, ref: str, detach: bool, quiet: bool) -> None:
    """Continue a paused update."""
    _submit(session, ref, lambda client: client.services.resume(ref), detach=detach, quiet=quiet)


@click.command()
@wait_options
@click.argument("ref", metavar="SERVICE")
@click.pass_obj
def promote(session: Session, ref: str, detach: bool, quiet: bool) -> None:
    """Approve a service's canaries, and update its remaining tasks."""
    _submit(session, ref, lambda client: client.services.promote(ref), detach=detach, quiet=quiet)


@click.command()
@wait_options
@click.argument("ref", metavar="SERVICE")
@click.pass_obj
def abort(session: Session, ref: str, detach: bool, quiet: bool) -> None:
    """Cancel an update and return to the stable version. Before promotion, only the canaries are stopped."""
    _submit(session, ref, lambda client: client.services.abort(ref), detach=detach, quiet=quiet, rollback=True)
    if not detach and (note := session.run(lambda client: client.services.get(ref)).service.update_status.note):
        session.warn(f"Warning: {note}")


def _submit(
    session: Session,
    ref: str,
    request: Callable[[Client], Awaitable[Service]],
    *,
    detach: bool,
    quiet: bool,
    rollback: bool = False,
) -> None:
    async def call(client: Client) -> ServiceWriteResult:
        from swarmpy.client import ServiceWriteResult

        return ServiceWriteResult(service=await request(client))

    submit_change(session, call, accepted_line=lambda service: ref, detach=detach, quiet=quiet, rollback=rollback)
