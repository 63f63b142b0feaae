"""The end of a deploy that its client has not committed, and the changes that it leaves behind. Pure."""

from __future__ import annotations

from typing import Any, Final

from swarmpy.compose.warning_format import join_words
from swarmpy.manager.deploys.results import finished
from swarmpy.manager.store.tables import CONFIGS, NETWORKS, SECRETS, Table
from swarmpy.manager.store.view import StoreView
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy

AWAITS_CLIENT: Final = "waits for its command to submit the services"
"""The `waits_for` of a deploy that is not committed."""
_MAX_NAMED: Final = 8


def end_uncommitted(
    view: StoreView, deploy: StackDeploy, result: DeployResult, cause: str, now_s: float
) -> StackDeploy:
    """Return a deploy that ends before its commit. Its message adds what the client has already changed."""
    tables: tuple[Table[Any], ...] = (SECRETS, CONFIGS)
    data = ((table, row) for table in tables for name in deploy.data for row in view.find(table, "name", name))
    changes = [
        f"{'created' if row.number == 1 and row.created_at >= deploy.created_at else 'updated'} {table.noun} {row.name}"
        for table, row in data
        if row.version > deploy.ticket.revision and row.updated_at >= deploy.created_at
    ]
    changes += (
        f"created network {row.name}"
        for row in view.find(NETWORKS, "stack", deploy.stack)
        if row.version > deploy.ticket.revision and row.created_at >= deploy.created_at
    )
    if len(changes) > _MAX_NAMED + 1:
        changes[_MAX_NAMED:] = [f"made {len(changes) - _MAX_NAMED} more such changes"]
    done = f"it had {join_words(changes)}, but changed none of its services" if changes else "it had changed nothing"
    return finished(deploy, result, f"{cause}; {done}", now_s)
