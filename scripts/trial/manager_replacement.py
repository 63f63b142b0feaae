"""The trial's event in which managers of a locked swarm are replaced, with a power cut after each replacement.

The first cut comes right after the commands. The second leaves only the new manager and a manager that has missed the
replacement. A majority of the managers runs after both cuts, so there must be a leader.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from scripts.cluster import Node, until
from scripts.trial.production import RECOVERY_TIMEOUT_S, Production
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.node import Node as NodeRow
from swarmpy.model.states import NodeRole

ELECTION_TIMEOUT_S: Final = 15.0


async def replace_manager(production: Production) -> None:
    """Under autolock, replace a manager with a fourth host and back, and cut another manager's power each time."""
    hosts, cli = production.hosts, production.cli
    control, data, spare = production.control_host, production.data_host, production.spare_host
    await cli("swarm", "update", "--autolock", quiet=True)
    key = (await cli("swarm", "unlock-key", "--quiet", quiet=True)).out
    token = (await cli("swarm", "join-token", "--quiet", "worker", quiet=True)).out.strip()
    await _wait_for(spare, "all managers have the unlock key", _has_unlock_key)
    async with hosts.extra_host(log_directory=production.output) as extra:
        await cli("swarm", "join", "--availability=drain", "--token", token, f"{control.address}:2377", on=extra)

        await cli("node", "promote", extra.name, on=spare)
        await cli("node", "demote", control.name, on=spare)
        await hosts.power_off(data)
        await _wait_for_leader(production, spare)
        await hosts.power_on(data)
        await _wait_for_managers(spare, data, extra)

        await cli("node", "promote", control.name, on=spare)
        await _wait_for_managers(spare, data, extra, control)
        await cli("node", "demote", extra.name, on=spare)
        await _wait_for_managers(spare, data, control)
        await hosts.power_off(spare)
        await cli("swarm", "unlock", on=data, stdin=key)
        await _wait_for_leader(production, control)
        await hosts.power_on(spare)
        await cli("swarm", "unlock", on=spare, stdin=key)
    await cli("node", "rm", "--force", extra.name)
    await cli("swarm", "update", "--autolock=false")
    await _wait_for(control, "no manager is locked", lambda row: not _has_unlock_key(row))


def _has_unlock_key(row: NodeRow) -> bool:
    return row.security is not None and bool(row.security.unlock_key)


async def _wait_for_leader(production: Production, host: Node) -> None:
    start_s = time.monotonic()
    await _wait_for(host, "a leader responds", lambda row: True, ELECTION_TIMEOUT_S)
    production.note(f"a leader responded after {time.monotonic() - start_s:.1f} s")


async def _wait_for_managers(*managers: Node) -> None:
    """Wait until exactly these hosts are voters, according to the first."""
    names = sorted(host.name for host in managers)

    def is_settled(row: NodeRow) -> bool:
        is_voter = row.manager is not None and not row.manager.learner
        return is_voter if row.name in names else row.role is NodeRole.WORKER

    await _wait_for(managers[0], f"the managers are {', '.join(names)}", is_settled)


async def _wait_for(
    host: Node, what: str, holds: Callable[[NodeRow], bool], timeout_s: float = RECOVERY_TIMEOUT_S
) -> None:
    """Wait until a condition holds for every node in the list that `host` gets from the leader."""

    async def holds_for_all() -> bool:
        try:
            return all(map(holds, await host.client.nodes.list(timeout_s=2.0)))
        except SwarmError:  # there is no leader, or the host's manager is starting
            return False

    await until(holds_for_all, what=what, deadline_s=timeout_s)
