"""The order of a stack's deploys, and the writes that keep their history.

Of two deploys that overlap, the one whose command started later wins, however long their builds take:

    A gets ticket 1, and builds
    B gets ticket 2, builds, begins and makes its changes
    A tries to begin, and is refused: nothing was changed

Had A begun first, B would begin all the same, and A's next write would be refused in its own transaction.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, Final

from msgspec.structs import replace

from swarmpy.clock import Clock
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.access.stacks import stack_of
from swarmpy.manager.deploys.results import find_service, stack_deploys, with_result
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.tables import CONFIGS, SECRETS, SERVICES, STACK_DEPLOYS, TABLES, Scope
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access import Role
from swarmpy.model.deploys import MAX_DEPLOYS, DeployedService, DeployResult, StackDeploy, superseded_message
from swarmpy.model.service import Service
from swarmpy.model.states import UpdateState

_STACK_TABLES: Final = tuple(table for table in TABLES if table.scope is Scope.STACK)


def begin_deploy(tx: Transaction, deploy: StackDeploy) -> StackDeploy:
    """Store a new deploy, whose `services` have only their names, and end those that it takes over from.

    Raises:
        SwarmError: OUT_OF_SEQUENCE if a deploy that started later has begun.
    """
    _check_no_later(tx, deploy, ())
    history, now_s = stack_deploys(tx, deploy.stack), deploy.created_at
    for earlier in history[MAX_DEPLOYS - 1 :]:
        tx.delete(STACK_DEPLOYS, earlier.id)
    for earlier in (one for one in history[: MAX_DEPLOYS - 1] if not one.ended_at):
        judged = with_result(tx, earlier, now_s)
        if not judged.ended_at and earlier.overlaps(deploy):
            if judged.result is not DeployResult.IN_PROGRESS:
                judged = replace(judged, ended_at=now_s)
            elif not earlier.is_submitted:
                judged = replace(judged, ended_at=now_s, result=DeployResult.SUPERSEDED, message=deploy.summary)
        if judged.ended_at:
            tx.update(STACK_DEPLOYS, judged)
    found = ((entry, find_service(tx, deploy.stack, entry.name)) for entry in deploy.services)
    services = tuple(entry if service is None else _entry(service, is_changed=False) for entry, service in found)
    return tx.create(STACK_DEPLOYS, replace(deploy, number=history[0].number + 1 if history else 1, services=services))


def end_deploy(tx: Transaction, deploy: StackDeploy, now_s: float, *, has_failed: bool) -> None:
    """Record that the client of a deploy will make no more changes.

    Raises:
        SwarmError: OUT_OF_SEQUENCE if it claims to be complete, but a deploy that started later has begun.
    """
    if not has_failed:
        _check_no_later(tx, deploy, ())
        tx.update(STACK_DEPLOYS, replace(deploy, is_submitted=True, updated_at=now_s))
        return
    judged = with_result(tx, deploy, now_s)
    if not judged.ended_at and judged.result is not DeployResult.FAILED:
        judged = replace(judged, result=DeployResult.FAILED, message="an error stopped it before it made all changes")
    tx.update(STACK_DEPLOYS, replace(judged, ended_at=judged.ended_at or now_s))


def find_deploy(view: StoreView, caller: Principal, deploy_id: str) -> StackDeploy:
    """Return a deploy that the caller may continue. Raises OUT_OF_SEQUENCE if there is none."""
    deploy = view.get(STACK_DEPLOYS, deploy_id)
    if deploy is None or not caller.may(Role.DEPLOYER, deploy.stack):
        raise SwarmError(
            Code.OUT_OF_SEQUENCE, "the stack was removed or deployed again during this deploy: see `swarmpy stack ls`"
        )
    return deploy


def track_deploys(clock: Clock, tx: Transaction, caller: Principal, changes: Sequence[RowChange[Any]]) -> None:
    """Refuse the write of a deploy that has lost, and otherwise update the history. With a clock, a `WriteHook`.

    Raises:
        SwarmError: OUT_OF_SEQUENCE.
    """
    now_s = clock.now()
    if caller.in_deploy:
        _record_changes(tx, find_deploy(tx, caller, caller.in_deploy), changes, now_s)
        return
    for change in changes:
        if change.table is SERVICES and change.before is not None and change.after is not None:
            _record_rollback(tx, caller, change.before, change.after, now_s)
    removed = (one.before for one in changes if one.table in _STACK_TABLES and one.before and one.after is None)
    for stack in dict.fromkeys(map(stack_of, removed)):
        if is_stack_empty(tx, stack):
            for deploy in stack_deploys(tx, stack):
                tx.delete(STACK_DEPLOYS, deploy.id)


def is_stack_empty(view: StoreView, stack: str) -> bool:
    return not any(stack_of(row) == stack for table in _STACK_TABLES for row in view.find(table, "stack", stack))


def _check_no_later(view: StoreView, deploy: StackDeploy, changed_data: Collection[str]) -> None:
    """Raise OUT_OF_SEQUENCE if a deploy that started later has a service in common, or deploys any `changed_data`."""
    later = [one for one in stack_deploys(view, deploy.stack) if one.ticket > deploy.ticket]
    for other in later:
        # If all of a full history is later, the deploy that overlaps may have left it.
        if other.overlaps(deploy) or any(name in other.data for name in changed_data) or len(later) >= MAX_DEPLOYS:
            raise SwarmError(Code.OUT_OF_SEQUENCE, superseded_message(other))


def _record_changes(tx: Transaction, deploy: StackDeploy, changes: Sequence[RowChange[Any]], now_s: float) -> None:
    data = [row.name for one in changes if one.table in (SECRETS, CONFIGS) and (row := one.after or one.before)]
    _check_no_later(tx, deploy, data)
    if deploy.is_undone:
        raise SwarmError(Code.OUT_OF_SEQUENCE, f"this deploy has been stopped: {deploy.message}")
    written = {one.after.name: one.after for one in changes if one.table is SERVICES and one.after is not None}
    if written:
        services = (
            _entry(written[one.name], is_changed=True) if one.name in written else one for one in deploy.services
        )
        tx.update(STACK_DEPLOYS, replace(deploy, services=tuple(services), updated_at=now_s))


def _record_rollback(tx: Transaction, caller: Principal, before: Service, after: Service, now_s: float) -> None:
    """If a user's change is a rollback, mark the deploys whose specs it takes back."""
    is_new_version = after.spec_version != before.spec_version
    restored = after.origin.restored_from if is_new_version and after.origin is not None else 0
    is_started = (
        after.update_status.state is UpdateState.ROLLBACK_STARTED and after.update_status != before.update_status
    )
    if not (restored or is_started):
        return
    for deploy in stack_deploys(tx, after.stack):
        entry = next((one for one in deploy.services if one.name == after.name), None)
        if entry is None or deploy.result in (DeployResult.ROLLED_BACK, DeployResult.SUPERSEDED):
            continue
        if entry.spec_revision == before.spec_revision or 0 < restored < entry.spec_version:
            message = f"{caller.user} rolled back {after.name}"
            undone = replace(with_result(tx, deploy, now_s), result=DeployResult.ROLLED_BACK, message=message)
            tx.update(STACK_DEPLOYS, replace(undone, ended_at=undone.ended_at or now_s, is_undone=True))


def _entry(service: Service, *, is_changed: bool) -> DeployedService:
    return DeployedService(service.name, service.spec_version, service.spec_revision, is_changed)
