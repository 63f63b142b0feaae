"""`swarmpy swarm unlock` and `unlock-key`, for autolocked managers that need a key after a restart."""

from __future__ import annotations

import click

from swarmpy.cli.output.formats import json_option, show_json
from swarmpy.cli.session import Session
from swarmpy.errors import precondition
from swarmpy.reasons import Reason


@click.command()
@click.pass_obj
def unlock(session: Session) -> None:
    """Unlock this node's manager. Prompts for the key, or reads it from standard input."""
    session.require_one_host("`swarmpy swarm unlock`")
    node = session.run(lambda client: client.node.info())
    if not node.cluster_id:
        raise precondition("This node is not part of a swarm", Reason.NOT_IN_SWARM)
    if node.state != "locked":
        raise precondition("swarm is not locked")
    unlock_key = read_unlock_key(session)
    session.run(lambda client: client.node.unlock(unlock_key))


def read_unlock_key(session: Session) -> str:
    stream = session.stdin()
    if not stream.isatty():
        return stream.readline().strip()
    import getpass

    try:
        return getpass.getpass("Enter unlock key: ").strip()
    except EOFError as error:
        raise precondition("no unlock key was given") from error


@click.command("unlock-key")
@json_option
@click.option("-q", "--quiet", is_flag=True, help="Only print the key.")
@click.option("--rotate", is_flag=True, help="Rotate the unlock key.")
@click.pass_obj
def unlock_key(session: Session, as_json: bool, quiet: bool, rotate: bool) -> None:
    """Show the key that unlocks managers after a restart."""
    keys = session.run(lambda client: client.cluster.rotate_unlock_key() if rotate else client.cluster.unlock_keys())
    if not keys.unlock_key and (quiet or not keys.former):
        raise precondition("no unlock key is set")
    if as_json:
        previous = [{"UnlockKey": former.unlock_key, "Nodes": former.nodes} for former in keys.former]
        show_json(session, {"UnlockKey": keys.unlock_key, "Previous": previous})
        return
    if quiet:
        session.echo(keys.unlock_key)
        return
    if rotate:
        session.echo("Successfully rotated manager unlock key.\n")
    if keys.unlock_key:
        show_unlock_key(session, keys.unlock_key)
    for former in keys.former:
        session.echo(
            f"\nA previous key still locks {', '.join(former.nodes)}, which did not receive the change yet:\n\n"
            f"    {former.unlock_key}"
        )


def show_unlock_key(session: Session, key: str) -> None:
    session.echo(
        "To unlock a swarm manager after it restarts, run the `swarmpy swarm unlock`\n"
        f"command and provide the following key:\n\n    {key}\n\n"
        "Please remember to store this key in a password manager, since without it you\n"
        "will not be able to restart the manager."
    )
