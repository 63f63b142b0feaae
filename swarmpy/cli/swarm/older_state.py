"""`swarmpy swarm update --accept-older-state`, which ends the halt of a swarm whose managers were restored."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from swarmpy.cli.confirmation import confirm_on_terminal
from swarmpy.cli.session import Session
from swarmpy.model.alerts.issues import Condition

if TYPE_CHECKING:
    from swarmpy.client import Client

RECONNECT_TIMEOUT_S: Final = 30.0
POLL_INTERVAL_S: Final = 0.5


def accept(session: Session, *, yes: bool, force: bool) -> int:
    """Show what differs, accept the managers' state, and wait for the nodes, which the next commands need."""
    from swarmpy.util.clock import SystemClock

    for issue in session.run(lambda client: client.cluster.issues()):
        if issue.condition == Condition.STATE_OUTDATED:
            warning = f"The managers will remove unexpected tasks, and keep all volumes.\nCause: {issue.cause}"
            if not confirm_on_terminal(session, warning, yes=yes):
                return 1
    clock = session.clock or SystemClock()

    async def work(client: Client) -> list[str]:
        await client.cluster.accept_older_state(force=force)
        deadline_s = clock.monotonic() + RECONNECT_TIMEOUT_S
        while True:
            waiting = sorted(node.name for node in await client.nodes.list() if node.is_unconfirmed)
            if not waiting or clock.monotonic() > deadline_s:
                return waiting
            await clock.sleep(POLL_INTERVAL_S)

    if waiting := session.run(work):
        session.warn(f"Warning: these nodes have not reconnected yet: {', '.join(waiting)}")
    session.echo("The swarm continues with the managers' state. Deploy your newer changes again.")
    session.echo("A replica whose data has a newer copy waits for your choice: see `swarmpy alert issues`.")
    return 0
