"""`swarmpy service run`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.output.log_lines import LogOutput
from swarmpy.cli.session import Session
from swarmpy.units import is_whole_number

if TYPE_CHECKING:
    from swarmpy.client import LogBatch


@click.command(context_settings={"allow_interspersed_args": False})
@click.argument("ref", metavar="SERVICE[.SLOT]")
@click.argument("command", metavar="[--] COMMAND [ARG]...", nargs=-1, type=click.UNPROCESSED)
@click.pass_obj
def run(session: Session, ref: str, command: tuple[str, ...]) -> int:
    """Run a command in a new task with a service's image, secrets, networks and volumes.

    It runs on the node that has the replica's data, next to the replica if that is running. It gets no traffic and no
    input. Its output is printed, and its exit code is that of this command. Ctrl-C stops it.
    """
    name, dot, slot = ref.partition(".")
    if dot and not (is_whole_number(slot) and 0 < int(slot) < 2**31):
        raise usage_error(f"invalid replica {ref!r}: use SERVICE or SERVICE.SLOT, such as db.2")
    command = command[1:] if command[:1] == ("--",) else command
    if not command:
        raise usage_error(f"no command specified: service run {ref} -- COMMAND")
    output = LogOutput(session.out, session.err)

    def show(batch: LogBatch) -> None:
        for line in batch.lines:
            output.put(line.task_id, "", line.data if line.partial else line.data + b"\n", stderr=line.stderr)
        output.flush()
        for warning in batch.warnings:
            session.warn_once(f"Warning: {warning}")

    try:
        return session.run(lambda client: client.services.run(name, command, slot=int(slot or 0), on_output=show))
    finally:
        output.end()
