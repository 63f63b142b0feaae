"""`swarmpy stack rollback`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmpy.cli.confirmation import confirm, format_effects
from swarmpy.cli.output.board import StatusBoard
from swarmpy.cli.service.wait_many import wait_for_services
from swarmpy.cli.volume.transfers import describe_age, print_leftovers
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.deploys.deploy_run import DeployEventKind
from swarmpy.registry.names import without_digest

if TYPE_CHECKING:
    from swarmpy.cli.session import Session
    from swarmpy.client import Client
    from swarmpy.model.deploys.stack_deploy import StackDeploy
    from swarmpy.model.storage.restore_point import StackRestorePlan


def roll_back_stack(session: Session, name: str, *, force: bool, detach: bool, quiet: bool) -> None:
    """Undo the latest deploy of a stack and, unless detached, wait for the restored services to converge."""

    async def work(client: Client) -> None:
        restored = []
        for step in await client.services.rollback_stack(name, force=force):
            if step.skip_reason:
                session.echo(f"Skipping service {step.name}: {step.skip_reason}")
                continue
            restored.append(step.service_id)
            session.echo(f"{'Recreating' if step.is_recreated else 'Rolling back'} service {step.name}")
            for warning in step.warnings:
                session.warn(f"Warning: {step.name}: {warning}")
        if not restored:
            raise precondition(f"no service of stack {name} was rolled back, for the reasons above")
        if not detach:
            session.out.flush()
            services = [(await client.services.get(service_id)).service for service_id in restored]
            with session.if_interrupted(f"The rollback continues in the background: see `swarmpy stack ps {name}`."):
                await wait_for_services(session, client, services, quiet=quiet, rollback=True)

    session.run(work)


def roll_back_with_data(session: Session, name: str, *, force: bool, detach: bool, quiet: bool, yes: bool) -> int:
    """Roll a stack's images and data back to before its latest update that made backups.

    If such a rollback is already running, follow its progress instead.
    """
    deploys = session.run(lambda client: client.deploys.list(name))
    deploy = next((each for each in deploys if each.restore and each.is_active and not each.copied_stack), None)
    omitted: tuple[str, ...] = ()
    if deploy is None:
        plan, effects = session.run(lambda client: _preview(session, client, name, force=force))
        if not confirm(session, effects, yes=yes):
            session.echo("Nothing was rolled back.")
            return 1
        omitted = plan.point.omitted
        deploy = session.run(lambda client: client.backups.restore_stack(name, plan, force=force))
    else:
        session.echo(f"Stack {name} is already being rolled back with its data.")
    note = f"The managers continue the rollback: follow it with `swarmpy stack wait {name}`."
    if detach:
        session.echo(note)
        return 0
    with session.if_interrupted(note):
        session.run(lambda client: follow_restore(session, client, deploy, quiet=quiet))
    data = f"its data, except {', '.join(omitted)}" if omitted else "its data"
    advice = "Revert the Compose file too, or the next deploy updates it again."
    session.echo(f"Rolled back stack {name} with {data}. {advice}")
    return 0


async def _preview(session: Session, client: Client, name: str, *, force: bool) -> tuple[StackRestorePlan, str]:
    plan = await client.backups.plan_stack_restore(name, force=force)
    effects = [
        f"{backup.label} LOSES ALL WRITES since {describe_age(session, backup.point)}" for backup in plan.point.backups
    ]
    effects += (f"{source} has no backup from then, and stays as it is" for source in plan.point.omitted)
    effects += (f"{service} returns to {without_digest(image)}" for service, image in sorted(plan.images.items()))
    effects.append(f"{', '.join(plan.stopped)}: stopped while the data is swapped")
    effects.append("the present data is kept under another name, until you remove it")
    heading = f"Rolling back stack {name} to before deploy {plan.point.deploy_number} has these effects:"
    return plan, format_effects(heading, [*effects, *plan.warnings])


async def follow_restore(session: Session, client: Client, deploy: StackDeploy, *, quiet: bool) -> None:
    started: set[str] = set()

    def show(latest: StackDeploy) -> None:
        assert latest.run is not None
        for event in latest.run.events:
            if event.kind in (DeployEventKind.ROLLED_BACK, DeployEventKind.RECREATED) and event.name not in started:
                started.add(event.name)
                board.event(f"Starting service {event.name}")
        if latest.run.waits_for:
            board.set_row("", "copy" if deploy.copied_stack else "rollback", latest.run.waits_for)
        elif not latest.is_active:
            board.remove_row("")

    async def print_kept_volumes() -> None:
        for transfer in await client.transfers.list():
            if transfer.deploy_id == deploy.id:
                print_leftovers(session, transfer)

    try:
        with StatusBoard(session, quiet=quiet, activity="copying" if deploy.copied_stack else "rolling back") as board:
            await client.deploys.follow(deploy, show=show)
    except SwarmError as error:
        if not error.retryable:
            await print_kept_volumes()
        raise
    await print_kept_volumes()
