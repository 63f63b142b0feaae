"""`swarmpy system restart-haproxy`: have this node run the HAProxy that is installed now."""

from __future__ import annotations

import click

from swarmpy.cli.session import Session
from swarmpy.errors import precondition
from swarmpy.model.cluster.host_programs import ProgramUse, describe_faults, describe_repair, faults_for


@click.command("restart-haproxy")
@click.pass_obj
def restart_haproxy(session: Session) -> None:
    """Restart this node's HAProxy, so that an update of its package takes effect.

    This cuts the open connections to the node's routes. New connections are served again within a few seconds.
    """
    from swarmpy.client.paths import state_dir
    from swarmpy.daemon.client import SupervisorClient, socket_path

    session.require_local("`swarmpy system restart-haproxy`", "run it on the node")
    description = session.run(lambda client: client.node.info()).description
    if faults := faults_for(description.program_faults, (ProgramUse.ROUTES,)):
        raise precondition(f"{describe_faults(faults)}, so HAProxy would not start again: {describe_repair(faults)}")
    with SupervisorClient(socket_path(state_dir(session.state_dir, session.environ))) as supervisor:
        supervisor.restart("haproxy")
    session.echo("HAProxy is restarting")
