"""The quota check on the services that a transaction changes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import NO_QUOTA
from swarmpy.model.deploys.quota import QuotaViolation, check_quota, counted, quota_on
from swarmpy.model.workload.service import Service
from swarmpy.reasons import Reason
from swarmpy.rpc.policy import policy_of


def check_quotas(view: StoreView, caller: Principal, changes: Sequence[RowChange[Any]]) -> None:
    """Raise PERMISSION_DENIED if the changes take a stack over the caller's quota.

    This hook compares the rows of each write transaction, so it covers every call that can raise a stack's usage.
    `view` includes the changes.
    """
    if violations := list(quota_violations(view, caller, changes)):
        name = violations[0].service
        reasons = "; ".join(violation.problem.message for violation in violations if violation.service == name)
        updated = {change.before.name for change in changes if change.table is SERVICES and change.before}
        message = f"{caller.user} may not {'update' if name in updated else 'create'} service {name}: {reasons}"
        raise SwarmError(Code.PERMISSION_DENIED, message, reason=Reason.QUOTA_EXCEEDED)


def quota_violations(view: StoreView, caller: Principal, changes: Sequence[RowChange[Any]]) -> Iterator[QuotaViolation]:
    changed: list[RowChange[Service]] = [change for change in changes if change.table is SERVICES]
    changed_ids = {change.id for change in changed}
    is_rollback = policy_of(caller.method).restores or all(map(_restores_previous_tasks, changed))
    for stack in dict.fromkeys(change.after.stack for change in changed if change.after is not None):
        if (quota := quota_on(caller.grants, stack)) == NO_QUOTA:
            continue
        services = [service for service in view.all(SERVICES) if service.stack == stack]
        earlier = [service for service in services if service.id not in changed_ids]
        earlier += (change.before for change in changed if change.before is not None and change.before.stack == stack)
        before, after = ({service.name: counted(service) for service in side} for side in (earlier, services))
        yield from check_quota(quota, before, after, list(view.all(NODES)), is_rollback=is_rollback)


def _restores_previous_tasks(change: RowChange[Service]) -> bool:
    previous = change.before.previous_spec if change.before is not None else None
    return previous is not None and change.after is not None and change.after.spec.task == previous.task
