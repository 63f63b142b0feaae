"""`swarmpy service run`."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.output.log_lines import LogOutput
from swarmpy.cli.session import Session
from swarmpy.errors import SwarmError
from swarmpy.parsing.pairs import parse_env
from swarmpy.util.units import is_whole_number

if TYPE_CHECKING:
    from swarmpy.client import Client, LogBatch


@click.command(context_settings={"allow_interspersed_args": False})
@click.option("-d", "--detach", is_flag=True, help="Print the job's name and exit. The job stays until `service rm`.")
@click.option("-e", "--env", multiple=True, metavar="KEY[=VALUE]", help="Set an environment variable.")
@click.option("--rm", is_flag=True, help="Remove the job afterwards, which is the default without --detach.")
@click.option("--no-attach", is_flag=True, help="Pass no input, and print the task's log. For images without `sh`.")
@click.option("-i", "-t", is_flag=True, hidden=True, expose_value=False)  # ignored: stdin and TTY are automatic
@click.argument("ref", metavar="SERVICE[.SLOT]")
@click.argument("command", metavar="[--] COMMAND [ARG]...", nargs=-1, type=click.UNPROCESSED)
@click.pass_obj
def run(
    session: Session, ref: str, command: tuple[str, ...], detach: bool, env: Sequence[str], rm: bool, no_attach: bool
) -> int:
    """Run a command in a new task with a service's image, secrets, networks and volumes.

    It runs on the node that has the replica's data, next to the replica if that is running. It gets no traffic. It gets
    this command's input, output and terminal, and its exit code is that of this command.
    """
    name, dot, slot = ref.partition(".")
    if dot and not (is_whole_number(slot) and 0 < int(slot) < 2**31):
        raise usage_error(f"invalid replica {ref!r}: use SERVICE or SERVICE.SLOT, such as db.2")
    command = command[1:] if command[:1] == ("--",) else command
    if not command:
        raise usage_error(f"no command specified: service run {ref} -- COMMAND")
    if detach and rm:
        raise usage_error("--rm cannot remove a detached job: leave it out, and run `swarmpy service rm` afterwards")
    try:
        entries = parse_env(env, session.environ)
    except SwarmError as error:
        raise usage_error(error.message) from error
    start = _run_detached if detach else _run_from_log if no_attach else _run_attached
    return start(session, name, int(slot or 0), command, entries)


def _run_detached(session: Session, name: str, slot: int, command: Sequence[str], env: Sequence[str]) -> int:
    job = session.run(lambda client: client.services.run_detached(name, command, slot=slot, env=env)).name
    session.echo(job)
    session.warn(f"Read its output with `swarmpy service logs {job}`, and remove it with `swarmpy service rm {job}`.")
    return 0


def _run_attached(session: Session, name: str, slot: int, command: Sequence[str], env: Sequence[str]) -> int:
    from swarmpy.cli.container.lifecycle import report_exit
    from swarmpy.cli.container.terminal import relay_streams, window_size

    tty = os.isatty(0) and os.isatty(1)

    def warn(reason: str) -> None:
        session.warn(f"Warning: {reason}")

    async def work(client: Client) -> int:
        size = window_size() if tty else None
        running = client.services.run_attached(name, command, slot=slot, tty=tty, size=size, on_wait=warn, env=env)
        async with running as attached:
            try:
                return report_exit(session, await relay_streams(session, attached, stdin=True, sig_proxy=True))
            except click.Abort as error:  # the original message assumes that the container keeps running
                raise click.Abort("Interrupted.") from error

    return session.run(work)


def _run_from_log(session: Session, name: str, slot: int, command: Sequence[str], env: Sequence[str]) -> int:
    output = LogOutput(session.out, session.err)

    def show(batch: LogBatch) -> None:
        for line in batch.lines:
            output.put(line.task_id, "", line.data if line.partial else line.data + b"\n", stderr=line.stderr)
        output.flush()
        for warning in batch.warnings:
            session.warn_once(f"Warning: {warning}")

    try:
        return session.run(lambda client: client.services.run(name, command, slot=slot, on_output=show, env=env))
    finally:
        output.end()
