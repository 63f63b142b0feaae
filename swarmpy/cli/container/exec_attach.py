"""`swarmpy container exec` and `attach`."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.container.lifecycle import report_exit
from swarmpy.cli.flags.flag import Flag, add_flags
from swarmpy.cli.flags.node import node_option, on_node
from swarmpy.cli.flags.values import FlagValues
from swarmpy.cli.session import Session
from swarmpy.parsing.detach_keys import DEFAULT_DETACH_KEYS, parse_detach_keys
from swarmpy.parsing.pairs import parse_env, read_env_file

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.sessions import Ended

EXEC_FLAGS: Final = (
    Flag("detach", "", "Run the command in the background", short="d"),
    Flag("detach-keys", "KEYS", f"Key sequence for detaching from the command (default: {DEFAULT_DETACH_KEYS})"),
    Flag("env", "KEY[=VALUE]", "Environment variable", short="e", many=True),
    Flag("env-file", "FILE", "Read environment variables from a file", many=True),
    Flag("interactive", "", "Keep standard input open", short="i"),
    Flag("privileged", "", "Give the command extended privileges, if the node allows it"),
    Flag("tty", "", "Allocate a pseudo-TTY", short="t"),
    Flag("user", "NAME|UID[:GROUP|GID]", "User to run as", short="u"),
    Flag("workdir", "DIR", "Working directory", short="w"),
)
_SETTINGS: Final = {"allow_interspersed_args": False}


@click.command("exec", context_settings=_SETTINGS)
@add_flags(EXEC_FLAGS)
@node_option
@click.argument("ref", metavar="CONTAINER")
@click.argument("command", metavar="COMMAND [ARG]...", nargs=-1, required=True, type=click.UNPROCESSED)
@click.pass_obj
def exec_(session: Session, /, ref: str, command: tuple[str, ...], node: str | None, **values: Any) -> int:
    """Execute a command in a running container, and exit with its exit code."""
    from swarmpy.cli.container.terminal import relay_streams, require_terminal, window_size

    flags = FlagValues(values, EXEC_FLAGS)
    keys = parse_detach_keys(flags.text("detach-keys") or DEFAULT_DETACH_KEYS)
    tty, detach = flags.enabled("tty"), flags.enabled("detach")
    stdin = flags.enabled("interactive") and not detach
    if not detach:
        require_terminal(tty, stdin)
    files = [entry for file in flags.items("env-file") for entry in read_env_file(Path(file))]
    env = parse_env((*files, *flags.items("env")), session.environ)

    async def work(client: Client) -> Ended:
        opening = await on_node(client, node).containers.exec(
            ref,
            command,
            env=env,
            workdir=flags.text("workdir") or "",
            user=flags.text("user") or "",
            tty=tty,
            stdin=stdin,
            detach=detach,
            privileged=flags.enabled("privileged"),
            size=window_size() if tty else None,
        )
        async with opening as attachment:
            return await relay_streams(session, attachment, stdin=stdin, sig_proxy=not tty, keys=keys if tty else b"")

    return report_exit(session, session.run(work))


@click.command()
@click.option(
    "--detach-keys",
    default="",
    metavar="KEYS",
    help=f"Key sequence for detaching from the container (default: {DEFAULT_DETACH_KEYS}).",
)
@click.option("--no-stdin", is_flag=True, help="Do not attach standard input.")
@click.option("--sig-proxy/--no-sig-proxy", default=True, help="Forward signals to the container.")
@click.argument("ref", metavar="CONTAINER")
@click.pass_obj
def attach(session: Session, ref: str, detach_keys: str, no_stdin: bool, sig_proxy: bool) -> int:
    """Attach to the standard streams of a running container."""
    from swarmpy.cli.container.terminal import relay_streams, window_size

    keys = parse_detach_keys(detach_keys or DEFAULT_DETACH_KEYS)

    async def work(client: Client) -> Ended:
        container = await client.containers.get(ref)
        tty = container.config.task.container.tty
        stdin = container.config.open_stdin and not no_stdin
        size = window_size() if tty and os.isatty(0) else None
        async with await client.containers.attach(ref, stdin=stdin, size=size) as attachment:
            return await relay_streams(session, attachment, stdin=stdin, sig_proxy=sig_proxy, keys=keys)

    return report_exit(session, session.run(work))
