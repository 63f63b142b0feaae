"""`swarmpy system restart-haproxy`: have this node run the HAProxy that is installed now."""

from __future__ import annotations

import time
from typing import Final

import click

from swarmpy.cli.session import Session
from swarmpy.errors import precondition
from swarmpy.model.cluster.host_programs import ProgramUse, describe_faults, describe_repair, faults_for

_TIMEOUT_S: Final = 90
_POLL_S: Final = 0.1


@click.command("restart-haproxy")
@click.pass_obj
def restart_haproxy(session: Session) -> None:
    """Replace this node's HAProxy process, so that an update of its package takes effect.

    No request is lost. The old process gets an hour to finish its downloads and WebSockets, and keeps serving if the
    new one fails.
    """
    from swarmpy.client.paths import state_dir
    from swarmpy.daemon.client import SupervisorClient, socket_path
    from swarmpy.daemon.settings import HAPROXY, PROXY_PROTOCOL_HAPROXY

    session.require_local("`swarmpy system restart-haproxy`", "run it on the node")
    description = session.run(lambda client: client.node.info()).description
    if faults := faults_for(description.program_faults, (ProgramUse.ROUTES,)):
        raise precondition(f"{describe_faults(faults)}, so HAProxy would not start again: {describe_repair(faults)}")
    with SupervisorClient(socket_path(state_dir(session.state_dir, session.environ))) as supervisor:
        for process in (HAPROXY, PROXY_PROTOCOL_HAPROXY):
            state = supervisor.call("replace_haproxy", process=process, step="request")
            if process == HAPROXY and not state["is_requested"]:
                raise precondition("this node serves no routes, so it runs no HAProxy")
            deadline_s = time.monotonic() + _TIMEOUT_S
            while state["is_requested"]:
                if time.monotonic() > deadline_s:
                    raise precondition(f"HAProxy was not replaced within {_TIMEOUT_S} s: see swarmpyd's log")
                time.sleep(_POLL_S)
                state = supervisor.call("replace_haproxy", process=process, step="status")
            if state["error"]:
                raise precondition(f"{state['error']}; swarmpyd's log has HAProxy's output")
    session.echo("HAProxy was replaced")
