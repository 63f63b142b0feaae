"""`swarmpy stack copy-data` and `swarmpy stack end-isolation`."""

from __future__ import annotations

import click

from swarmpy.cli.confirmation import confirm_replacement, format_effects, yes_option
from swarmpy.cli.flags.times import parse_time_flag
from swarmpy.cli.session import Session


@click.command("copy-data")
@click.option("--from", "source", required=True, metavar="STACK", help="The stack whose backups are read.")
@click.option("--at", metavar="TIME", help="Use the last backups before this time (RFC 3339), or this long ago.")
@click.option("-f", "--force", is_flag=True, help="Copy even if the two stacks seem to be swapped.")
@click.option("--no-isolation", is_flag=True, help="Let the stack still reach the outside, and so mail real customers.")
@yes_option
@click.argument("name", metavar="STACK")
@click.pass_obj
def copy_data(session: Session, source: str, at: str, force: bool, no_isolation: bool, yes: bool, name: str) -> int:
    """Replace a stack's data with the backups of another stack, and run its migrations.

    It lists its effects and asks first, and keeps the replaced data under another name. The stack then reaches nothing
    outside the swarm, until `stack end-isolation`.
    """
    from swarmpy.cli.stack.rollback import follow_restore
    from swarmpy.cli.volume.transfers import describe_age

    at_s = parse_time_flag("at", at, session.now()) if at else 0.0
    options = {"isolate": not no_isolation, "force": force}
    plan = session.run(lambda client: client.backups.plan_stack_copy(source, name, at=at_s, **options))
    replaced = (
        f"{volume} on node {transfer.node_name} is REPLACED by {backup.volume} of {describe_age(session, backup.point)}"
        for transfer in plan.transfers
        for volume, backup in zip(transfer.volumes, transfer.backups, strict=True)
    )
    effects = format_effects(f"Copying the data of {source} to {name} has these effects:", [*replaced, *plan.effects])
    if not confirm_replacement(session, effects, "", yes=yes):
        session.echo("Nothing was copied.")
        return 1
    deploy = session.run(lambda client: client.backups.copy_stack(source, name, plan, **options))
    with session.if_interrupted(f"The managers continue the copy: follow it with `swarmpy stack wait {name}`."):
        session.run(lambda client: follow_restore(session, client, deploy, quiet=False))
    session.echo(f"Stack {name} runs on the data of {source}.")
    return 0


@click.command("end-isolation")
@click.argument("name", metavar="STACK")
@click.pass_obj
def end_isolation(session: Session, name: str) -> None:
    """Let a stack with copied data reach the outside again. No task restarts."""
    session.run(lambda client: client.cluster.end_isolation(name))
    session.echo(f"Stack {name} is no longer isolated.")
