"""The order of a stack's deploys, and the writes that keep their history.

Of two deploys that overlap, the one whose command started later wins, however long their builds take:

    A gets ticket 1, and builds
    B gets ticket 2, builds, begins and makes its changes
    A tries to begin, and is refused: nothing was changed

Had A begun first, B would begin all the same, and A's next write would be refused in its own transaction.

A deploy that the leader is carrying out continues until the later one is committed, which may never happen.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, Final

from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.access.stacks import stack_of
from swarmpy.manager.deploys.adoptions import check_not_given_up, record_commit
from swarmpy.manager.deploys.interruptions import end_uncommitted
from swarmpy.manager.deploys.regressions import awaits_test
from swarmpy.manager.deploys.results import find_service, finished, with_result
from swarmpy.manager.deploys.steps import DeployState, undoing, with_run
from swarmpy.manager.policy.restore_points import stack_deploys
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.tables import CONFIGS, SECRETS, SERVICES, STACK_DEPLOYS, TABLES, Scope
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import Role
from swarmpy.model.deploys.deploy_run import DeployEventKind, DeployPhase
from swarmpy.model.deploys.stack_deploy import (
    MAX_DEPLOYS,
    DeployedService,
    DeployResult,
    StackDeploy,
    superseded_message,
)
from swarmpy.model.states import UpdateState
from swarmpy.model.workload.service import Service
from swarmpy.util.clock import Clock

REMOVED_MESSAGE: Final = "the stack was removed or deployed again during this deploy: see `swarmpy stack ls`"
_STACK_TABLES: Final = tuple(table for table in TABLES if table.scope is Scope.STACK)


def begin_deploy(tx: Transaction, deploy: StackDeploy) -> StackDeploy:
    """Store a new deploy, and end the earlier deploys that it supersedes.

    At this point, the entries of `deploy.services` have only their names set.

    Raises:
        SwarmError: OUT_OF_SEQUENCE if a deploy that started later has begun.
    """
    check_no_later(tx, deploy, ())
    _check_no_restore(tx, deploy.stack)
    history, now_s = stack_deploys(tx, deploy.stack), deploy.created_at
    for earlier in history[MAX_DEPLOYS - 1 :]:
        tx.delete(STACK_DEPLOYS, earlier.id)
    for earlier in (other for other in stack_deploys(tx, deploy.stack) if not other.ended_at and not other.is_active):
        judged = with_result(tx, earlier, now_s)
        if not judged.ended_at and earlier.overlaps(deploy):
            if judged.result is not DeployResult.IN_PROGRESS:
                judged = finished(judged, judged.result, judged.message, now_s)
            elif not earlier.is_submitted:
                judged = finished(judged, DeployResult.SUPERSEDED, deploy.summary, now_s)
        if judged.ended_at:
            tx.update(STACK_DEPLOYS, judged)
    found = ((entry, find_service(tx, deploy.stack, entry.name)) for entry in deploy.services)
    services = tuple(entry if service is None else _entry(service, is_changed=False) for entry, service in found)
    return tx.create(STACK_DEPLOYS, replace(deploy, number=history[0].number + 1 if history else 1, services=services))


def supersede_running(tx: Transaction, later: StackDeploy, now_s: float) -> None:
    """Stop the leader's work on the deploys that `later` overlaps.

    An earlier deploy that has made all its changes, and has no routes to test, can still succeed if `later` keeps those
    changes. An earlier deploy that has removed a service to make way for a successor is undone first, since no other
    deploy has the removed service's spec.
    """
    _check_no_restore(tx, later.stack)
    for earlier in stack_deploys(tx, later.stack):
        if earlier.run is None or not earlier.is_active or not earlier.overlaps(later):
            continue
        state = DeployState(tx, earlier, now_s)
        run = state.run
        is_applying = run.phase is DeployPhase.APPLYING
        kept = {name for name, event in state.latest.items() if event.kind is DeployEventKind.KEPT}
        if is_applying and later.is_partial and all(entry.name in kept for entry in later.services):
            continue
        if any(event.kind is DeployEventKind.REMOVED and event.successor for event in state.latest.values()):
            stopped = undoing(earlier, later.summary, now_s) if is_applying else earlier
        elif is_applying and not (state.pending or run.pruned or run.unused or awaits_test(run)):
            stopped = replace(with_run(earlier, phase=DeployPhase.DONE, waits_for="", awaited=()), is_submitted=True)
        else:
            stopped = finished(earlier, DeployResult.SUPERSEDED, later.summary, now_s)
        tx.update(STACK_DEPLOYS, stopped)


def _check_no_restore(view: StoreView, stack: str) -> None:
    """Refuse a deploy while `stack rollback --with-data` is still returning the services to their earlier specs.

    The restored data needs the images of those specs.
    """
    for deploy in stack_deploys(view, stack):
        if deploy.restore is not None and deploy.is_active and not all(entry.is_changed for entry in deploy.services):
            what = "getting another stack's data" if deploy.copied_stack else "being rolled back with its data"
            raise precondition(f"stack {stack} is {what}: try again after `swarmpy stack wait {stack}`")


def end_deploy(tx: Transaction, deploy: StackDeploy, now_s: float, *, has_failed: bool) -> None:
    """Record that the client of a deploy has given up. Only the leader ends a committed deploy."""
    if deploy.is_staging:
        result = DeployResult.FAILED if has_failed else DeployResult.INTERRUPTED
        cause = "an error stopped it" if has_failed else "its command was stopped"
        tx.update(STACK_DEPLOYS, end_uncommitted(tx, deploy, result, cause, now_s))


def find_deploy(view: StoreView, caller: Principal, deploy_id: str) -> StackDeploy:
    """Return a deploy that the caller may continue. Raises OUT_OF_SEQUENCE if there is none."""
    deploy = view.get(STACK_DEPLOYS, deploy_id)
    if deploy is None or not caller.may(Role.DEPLOYER, deploy.stack):
        raise SwarmError(Code.OUT_OF_SEQUENCE, REMOVED_MESSAGE)
    return deploy


def track_deploys(clock: Clock, tx: Transaction, caller: Principal, changes: Sequence[RowChange[Any]]) -> None:
    """Refuse a write by a superseded deploy, and record any other write in the deploy history.

    With `clock` bound, this function is a `WriteHook`.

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
        elif change.table is SERVICES and change.before is not None:
            _record_removal(tx, change.before, now_s)
        elif change.table is STACK_DEPLOYS and change.after is not None and change.after.is_active:
            record_commit(tx, change.after.stack)
    removed = (
        change.before for change in changes if change.table in _STACK_TABLES and change.before and change.after is None
    )
    for stack in dict.fromkeys(map(stack_of, removed)):
        if is_stack_empty(tx, stack):
            for deploy in stack_deploys(tx, stack):
                tx.delete(STACK_DEPLOYS, deploy.id)


def is_stack_empty(view: StoreView, stack: str) -> bool:
    return not any(stack_of(row) == stack for table in _STACK_TABLES for row in view.find(table, "stack", stack))


def check_no_later(view: StoreView, deploy: StackDeploy, changed_data: Collection[str]) -> None:
    """Raise OUT_OF_SEQUENCE if a deploy that started later has a service in common, or deploys any `changed_data`.

    Raise the same error if the leader has given up the Compose adoption that this deploy is part of.
    """
    check_not_given_up(view, deploy)
    later = [other for other in stack_deploys(view, deploy.stack) if other.ticket > deploy.ticket]
    for other in later:
        # If the history is full of later deploys, an overlapping deploy may already have been dropped from it.
        if other.overlaps(deploy) or any(name in other.data for name in changed_data) or len(later) >= MAX_DEPLOYS:
            raise SwarmError(Code.OUT_OF_SEQUENCE, superseded_message(other))


def _record_changes(tx: Transaction, deploy: StackDeploy, changes: Sequence[RowChange[Any]], now_s: float) -> None:
    data = [
        row.name for change in changes if change.table in (SECRETS, CONFIGS) and (row := change.after or change.before)
    ]
    if deploy.run is None or deploy.run.phase is DeployPhase.STAGING:
        check_no_later(tx, deploy, data)
    if deploy.ended_at and (deploy.is_undone or deploy.run is not None):
        raise SwarmError(Code.OUT_OF_SEQUENCE, f"this deploy has been stopped: {deploy.message}")
    written = {
        change.after.name: change.after for change in changes if change.table is SERVICES and change.after is not None
    }
    if deploy.run is not None and deploy.run.events and deploy.run.events[-1].kind is DeployEventKind.PROTECTED:
        written = {}  # a change of only the backup settings is never rolled back
    if written or (data and deploy.is_staging):
        services = (
            _entry(written[service.name], is_changed=True) if service.name in written else service
            for service in deploy.services
        )
        tx.update(STACK_DEPLOYS, replace(deploy, services=tuple(services), updated_at=now_s))


def _record_removal(tx: Transaction, service: Service, now_s: float) -> None:
    """Stop the running deploys that include a service that a user removes, since the user may be removing the whole
    stack.

    A job that the deploy may be waiting for is the exception, since removing it is the way to end that wait.
    """
    for deploy in stack_deploys(tx, service.stack):
        if deploy.is_active and any(entry.name == service.name for entry in deploy.services):
            state = DeployState(tx, deploy, now_s)
            is_awaited = service.name in state.pending or state.run.phase is DeployPhase.UNDOING
            if not (service.spec.mode.kind.is_job and is_awaited):
                tx.update(STACK_DEPLOYS, state.ended(DeployResult.SUPERSEDED, f"{service.name} was removed"))


def _record_rollback(tx: Transaction, caller: Principal, before: Service, after: Service, now_s: float) -> None:
    """If a user's change is a rollback, mark the deploys that it reverts."""
    is_new_version = after.spec_version != before.spec_version
    restored = after.origin.restored_from if is_new_version and after.origin is not None else 0
    is_started = (
        after.update_status.state is UpdateState.ROLLBACK_STARTED and after.update_status != before.update_status
    )
    if not (restored or is_started):
        return
    for deploy in stack_deploys(tx, after.stack):
        entry = next((service for service in deploy.services if service.name == after.name), None)
        if entry is None or deploy.result in (DeployResult.ROLLED_BACK, DeployResult.SUPERSEDED):
            continue
        if entry.spec_revision == before.spec_revision or 0 < restored < entry.spec_version:
            message = f"{caller.user} rolled back {after.name}"
            if deploy.run is not None and deploy.is_active:
                undone = undoing(deploy, message, now_s) if deploy.run.phase is DeployPhase.APPLYING else deploy
            else:  # even a deploy that ended long ago is shown as rolled back
                ended = finished(with_result(tx, deploy, now_s), DeployResult.ROLLED_BACK, message, now_s)
                undone = replace(ended, result=DeployResult.ROLLED_BACK, message=message)
            tx.update(STACK_DEPLOYS, replace(undone, is_undone=True))


def _entry(service: Service, *, is_changed: bool) -> DeployedService:
    return DeployedService(service.name, service.spec_version, service.spec_revision, is_changed)
