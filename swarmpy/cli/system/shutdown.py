"""`swarmpy system shutdown`: stop a node and its tasks. systemd runs this when the machine shuts down."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import click

from swarmpy.cli.session import Session
from swarmpy.errors import SwarmError
from swarmpy.linux.systemd import is_machine_shutting_down

if TYPE_CHECKING:
    from swarmpy.client import Client


@click.command()
@click.option("--only-with-machine", is_flag=True, help="Do nothing unless the machine is shutting down (systemd).")
@click.option(
    "--within",
    "within_s",
    type=click.FloatRange(min=1.0),
    default=60.0,
    metavar="SECONDS",
    help="Time allowed for service tasks to move and stop (default: 60).",
)
@click.pass_obj
def shutdown(session: Session, only_with_machine: bool, within_s: float) -> None:
    """Shut down this node and all its tasks.

    Services keep running on other nodes: their tasks here are drained, then stopped with their stop signal and
    grace period. Standalone containers also stop, and restart with the node according to their restart policy.
    """
    if only_with_machine:
        if not is_machine_shutting_down(session.environ):
            return
        # Use the local node even if root's current context is a remote one, because this machine is shutting down.
        directory = session.state_dir or systemd_state_dir(session.environ)
        session = session.with_options(state_dir=directory, context="default")
    session.require_local(
        "`swarmpy system shutdown`", "run it on the node, or add `--context default` for this machine"
    )

    async def stop(client: Client) -> tuple[str, ...]:
        return await client.node.stop_tasks(within_s=within_s)

    try:
        for name in session.run(stop):
            session.warn(f"{name} did not stop in time and is terminated with the node")
    except SwarmError as error:
        session.warn(
            f"the worker cannot stop the tasks gracefully, so they are terminated with the node: {error.message}"
        )

    from swarmpy.client.paths import state_dir
    from swarmpy.daemon.client import SupervisorClient

    path = state_dir(session.state_dir, session.environ) / "run" / "supervisor.sock"
    with SupervisorClient(path) as supervisor:
        supervisor.shutdown(tasks=True)


def systemd_state_dir(environ: Mapping[str, str]) -> Path | None:
    """Return the `--state-dir` of the swarmpyd that systemd is stopping ($MAINPID), or None.

    The value is read from swarmpyd's command line, since the systemd unit's other commands do not get that option.
    """
    from swarmpy.linux import proc

    prefix = b"--state-dir="
    arguments = proc.read(int(environ.get("MAINPID") or 0), "cmdline").split(b"\0")
    values = (argument.removeprefix(prefix) for argument in arguments if argument.startswith(prefix))
    return next((Path(os.fsdecode(name)) for name in values), None)
