"""API operations on history: list a service's versions, restore one of them, and undo a stack's latest deploy."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import count
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError, not_found, precondition
from swarmpy.manager.access.admission import confine_rollback
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.api.dependents import format_names
from swarmpy.manager.api.deploy_records import latest_deploy, mark_undone
from swarmpy.manager.api.preconditions import check_version
from swarmpy.manager.api.removed_services import check_removed_services, reason_to_stay_removed, recreated_spec
from swarmpy.manager.api.resolve import find_service
from swarmpy.manager.api.restorable import check_restorable, check_undo_has_effect
from swarmpy.manager.api.rollout_checks import rollback_warnings
from swarmpy.manager.api.route_moves import SubPaths, dropped_sub_paths, spec_after_rollback
from swarmpy.manager.api.routes import route_conflicts
from swarmpy.manager.api.service_checks import port_conflicts, service_warnings
from swarmpy.manager.api.service_writes import WriteOptions, create_service, restore_spec
from swarmpy.manager.policy.history import (
    earlier_versions,
    keep_rotations,
    kept_versions,
    rotations_after,
    spec_digest,
    spec_to_restore,
    with_current_scale,
)
from swarmpy.manager.policy.restore_points import latest_point
from swarmpy.manager.policy.restored_policy import keep_safeguards, undo_warnings, with_rotations_since
from swarmpy.manager.policy.undo import rerun_reason
from swarmpy.manager.store.interface import Transactor
from swarmpy.manager.store.tables import SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.checks.project_files import check_lone_rollback
from swarmpy.manager.volumes.data_moves import spec_warnings
from swarmpy.model.access.users import Role
from swarmpy.model.deploys.history import DeployChange, DeployRecord, HistoryEntry, StackRollbackStep, VersionOutcome
from swarmpy.model.deploys.restrictions import describe_unpublished, keep_restrictions
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.validate import validate_service
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.update_defaults import has_new_image_for_data
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id

MAX_SERVICES_PER_TRANSACTION: Final = 12
"""Restoring a service writes up to 14 rows, counting the versions that leave its history."""


class RollbacksApi:
    """Lists and restores earlier versions."""

    def __init__(self, store: Transactor, clock: Clock, random_bytes: RandomBytes) -> None:
        self._store = store
        self._clock = clock
        self._random_bytes = random_bytes

    def history(self, ref: str) -> list[HistoryEntry]:
        """Return the kept versions of a service, newest first and without registry credentials."""
        view = self._store.view()
        service = find_service(view, ref)
        entries = kept_versions(view, service)
        return [replace(entry, pull_auth=None) for entry in entries]

    async def restore_version(
        self, service_id: str, version: int, number: int, request_id: str
    ) -> tuple[Service, list[str]]:
        """Roll a service back to version `number`, keeping its scale and rotations. Return it with any warnings.

        Args:
            version: the row version that the decision is based on.

        Raises:
            SwarmError: NOT_FOUND if the version is not kept; FAILED_PRECONDITION if it needs a removed object.
        """
        now_s = self._clock.now()
        warnings: list[str] = []

        def change(tx: Transaction) -> Service:
            service = find_service(tx, service_id)
            check_version(f"service {service.name}", version, service.spec_revision)
            entry = _find_entry(tx, service, number)
            spec = with_current_scale(spec_to_restore(tx, service, entry), service)
            spec = keep_rotations(spec, rotations_after(tx, service, number), service.spec)
            check_undo_has_effect(tx, service, spec, f"the spec of version {number}")
            description = f"version {number} of service {service.name}"
            check_restorable(tx, spec, description)
            check_lone_rollback(tx, service, spec)
            if spec.autoscaling != entry.spec.autoscaling and (problems := validate_service(spec)):
                raise precondition(
                    f"{description} cannot be restored with the present autoscaling: {problems[0].message}"
                )
            if entry.outcome is not VersionOutcome.COMPLETED:
                warnings.append(f"version {number} never completed its rollout: {entry.message or 'it was superseded'}")
            restored = restore_spec(tx, service, spec, now_s, restored_from=number)
            warnings.extend((*undo_warnings(tx, service.spec, spec, restored.spec), *rollback_warnings(service, spec)))
            return restored

        service = await self._store.update(change, request_id=request_id)
        return service, [*warnings, *service_warnings(self._store.view(), service.spec)]

    async def undo_deploy(self, stack: str, request_id: str, *, force: bool) -> list[StackRollbackStep]:
        """Restore the specs that the stack's latest deploy replaced or removed. No service is removed.

        A large stack takes several transactions. Each transaction first checks that all remaining services can be
        restored. It marks the services that it has handled, so that a repeated call continues with the rest.

        Args:
            force: also restore services that were changed after the deploy, and skip those that cannot be recreated.

        Raises:
            SwarmError: FAILED_PRECONDITION if there is nothing to undo, or a service cannot be restored.
        """
        if not (caller := current_caller()).may(Role.OPERATOR, stack):  # before any error can reveal the stack's state
            raise caller.denied(f"roll back stack {stack}", Role.OPERATOR, stack)
        steps: list[StackRollbackStep] = []
        revision = 0
        for part in count():
            change = partial(_undo_some, stack, revision, self._random_bytes, self._clock.now(), force=force)
            revision, done = await self._store.update(change, request_id=f"{request_id}/{part}")
            steps += msgspec.convert(done, list[StackRollbackStep])
            if not revision:
                break
        return sorted(steps, key=lambda step: step.name)


def _find_entry(view: StoreView, service: Service, number: int) -> HistoryEntry:
    if number == service.spec_version:
        raise precondition(f"version {number} is the current version of service {service.name}: choose an earlier one")
    entries = earlier_versions(view, service.id)
    for entry in entries:
        if entry.number == number:
            return entry
    problem = "is no longer kept" if 0 < number < service.spec_version else "does not exist"
    numbers = ", ".join(str(entry.number) for entry in reversed(entries))
    advice = f"choose one of {numbers}" if entries else "no earlier version is kept; use `swarmpy service update`"
    raise not_found(f"version {number} of service {service.name} {problem}: {advice}")


def _undo_some(
    stack: str, revision: int, random_bytes: RandomBytes, now_s: float, tx: Transaction, *, force: bool
) -> tuple[int, Any]:
    """Undo a deploy's changes to as many services as fit in one transaction.

    Return the deploy's revision, or 0 if no services remain, together with the steps taken as plain data.

    Args:
        revision: the deploy that an earlier transaction started to undo; 0 for the latest.
    """
    records = _records_to_undo(tx, stack, revision)
    recreated = check_removed_services(tx, records, force=force).values()
    changes = [*_check_all(tx, records, force=force), *((None, spec) for spec in recreated)]
    if not revision:  # check once, before the first change
        _check_result(tx, stack, [before for _, before in changes])
    sub_paths = dropped_sub_paths(changes)
    steps: list[StackRollbackStep] = []
    while records and len(steps) < MAX_SERVICES_PER_TRANSACTION and not tx.is_full:
        record, step = _undo_next(tx, records, sub_paths, random_bytes, now_s)
        mark_undone(tx, record.id)
        records.remove(record)
        steps.append(step)
    return records[0].revision if records else 0, msgspec.to_builtins(steps)


def _records_to_undo(view: StoreView, stack: str, revision: int) -> list[DeployRecord]:
    records = latest_deploy(view, stack)
    advice = "deploy the earlier Compose file, or use `swarmpy service rollback --to`"
    if not records:
        if not any(service.stack == stack for service in view.all(SERVICES)):
            raise not_found(f"nothing found in stack: {stack}")
        raise precondition(f"no `swarmpy stack deploy` is recorded for stack {stack}: {advice}")
    if revision and records[0].revision != revision:
        raise precondition(f"stack {stack} was deployed again during its rollback: see `swarmpy stack services`")
    if all(record.is_undone for record in records):
        raise precondition(f"the latest deploy of stack {stack} was already rolled back: {advice}")
    if all(record.change is DeployChange.CREATED for record in records):
        raise precondition(
            f"the latest deploy of stack {stack} only created {format_names('service', [r.name for r in records])}, "
            "and a rollback removes nothing: use `swarmpy service rm`"
        )
    # Removed services come first, since the earlier versions of the others may need them.
    remaining = (record for record in records if not record.is_undone)
    return sorted(remaining, key=lambda record: record.change is not DeployChange.REMOVED)


def _check_all(
    view: StoreView, records: Sequence[DeployRecord], *, force: bool
) -> list[tuple[ServiceSpec, ServiceSpec]]:
    """Return the present and the earlier spec of each service to restore. Raises if one cannot be restored."""
    changed, specs = [], []
    for record in records:
        service = view.get(SERVICES, record.id)
        if service is None or record.before is None or _reason_to_skip(view, record, service):
            continue
        check_restorable(view, record.before, f"service {record.name}")
        confine_rollback(view, record.before, service)
        specs.append((service.spec, record.before))
        if spec_digest(service.spec) != record.digest:
            changed.append(record.name)
    if changed and not force:
        raise precondition(
            f"{format_names('service', changed)} changed after the latest deploy: see `swarmpy service history`, and "
            "add --force to discard those changes too"
        )
    return specs


def _check_result(view: StoreView, stack: str, earlier: Sequence[ServiceSpec]) -> None:
    """Raise FAILED_PRECONDITION if the earlier specs need a port or route that is taken."""
    foreign = [service for service in view.all(SERVICES) if service.stack != stack]  # its own give routes back
    for spec in (spec for spec in earlier if spec.routes):
        for problem in route_conflicts(spec, None, foreign):
            raise precondition(f"service {spec.name} cannot be restored: {problem.message}")
    _check_port_order(view, earlier)


def _check_port_order(view: StoreView, earlier: Sequence[ServiceSpec]) -> None:
    """Raise FAILED_PRECONDITION unless some order of the rollbacks frees each port before it is needed."""
    holders = {service.name: service for service in view.all(SERVICES)}
    ports = {name: service.spec.endpoint.ports for name, service in holders.items()}
    waiting = [spec for spec in earlier if spec.endpoint.ports != ports.get(spec.name)]
    while waiting:
        blocked = []
        for spec in waiting:
            others = (service for name, service in holders.items() if name != spec.name)
            if (problem := next(port_conflicts(view, spec, others), None)) is None:
                holders.pop(spec.name, None)
            else:
                blocked.append((spec, problem))
        if len(blocked) == len(waiting):
            spec, problem = blocked[0]
            raise precondition(f"service {spec.name} cannot be restored: {problem.message}")
        waiting = [spec for spec, _ in reversed(blocked)]


def _undo_next(
    tx: Transaction, records: Sequence[DeployRecord], sub_paths: SubPaths, random_bytes: RandomBytes, now_s: float
) -> tuple[DeployRecord, StackRollbackStep]:
    """Roll back the first service whose earlier ports and routes are not held by another service."""
    conflicts = []
    for record in records:
        try:
            if record.change is DeployChange.REMOVED:
                return record, _recreate(tx, record, sub_paths, new_id(random_bytes), now_s)
            return record, _undo(tx, record, sub_paths, now_s)
        except SwarmError as error:
            if error.code is not Code.ALREADY_EXISTS:
                raise
            conflicts.append(f"service {record.name} cannot be restored: {error.message}")
    raise precondition(conflicts[0])


def _recreate(
    tx: Transaction, record: DeployRecord, sub_paths: SubPaths, service_id: str, now_s: float
) -> StackRollbackStep:
    if reason := reason_to_stay_removed(tx, record):
        return StackRollbackStep(service_id=record.id, name=record.name, skip_reason=reason)
    earlier = recreated_spec(tx, record)
    spec = spec_after_rollback(tx, None, earlier, sub_paths)
    _, warnings = create_service(tx, service_id, spec, WriteOptions(record.before_auth, take_routes=True), now_s)
    warnings += describe_unpublished(earlier, spec)
    return StackRollbackStep(service_id=service_id, name=record.name, warnings=tuple(warnings), is_recreated=True)


def _undo(tx: Transaction, record: DeployRecord, sub_paths: SubPaths, now_s: float) -> StackRollbackStep:
    service = tx.get(SERVICES, record.id)
    if reason := _reason_to_skip(tx, record, service):
        return StackRollbackStep(service_id=record.id, name=record.name, skip_reason=reason)
    assert service is not None and record.before is not None
    spec = _spec_before_deploy(tx, record, service)
    restored = restore_spec(tx, service, spec, now_s, sub_paths=sub_paths)
    warnings = (*undo_warnings(tx, service.spec, spec, restored.spec), *spec_warnings(tx, restored.spec, service.spec))
    point = latest_point(tx, record.stack)
    if point is not None and record.name in point.updated and has_new_image_for_data(spec, service.spec):
        command = f"swarmpy stack rollback --with-data {record.stack}"
        warnings += (f"its newer image may have migrated data, which stays as it is: `{command}` restores that too",)
    return StackRollbackStep(service_id=record.id, name=record.name, warnings=warnings)


def _spec_before_deploy(view: StoreView, record: DeployRecord, service: Service) -> ServiceSpec:
    """Return the spec before a deploy, with the secrets that have been rotated since.

    Its replica count is restored only if no one has scaled the service after the deploy.
    """
    assert record.before is not None
    before = with_rotations_since(view, record.before, record.revision)
    if service.spec.mode.kind.is_job:
        return with_current_scale(before, service)
    return before if service.spec.mode.replicas == record.replicas else replace(before, mode=service.spec.mode)


def _reason_to_skip(view: StoreView, record: DeployRecord, service: Service | None) -> str:
    if service is None:
        return "it has been removed"
    if record.change is DeployChange.CREATED:
        if service.mounts.written or service.spec.routes:  # it may have replaced another service
            return "the deploy created it, and a rollback removes nothing"
        return f"the deploy created it; remove it with `swarmpy service rm {record.name}`"
    if record.before is None:
        return "its earlier spec was too large to keep; use `swarmpy service rollback`"
    if reason := rerun_reason(view, service, record.before):
        return f"{reason}; use `swarmpy service rollback` for that"
    spec = confine_rollback(view, _spec_before_deploy(view, record, service), service)
    if service.previous_spec is None:  # the service was already rolled back automatically
        spec, _ = keep_safeguards(spec, service.spec.release)
    if spec == service.spec:
        return "it already has its earlier spec"
    if keep_restrictions(service.spec, spec) == service.spec:
        if spec.at_most_one != service.spec.at_most_one:
            return "it only got at-most-one, which a rollback keeps; turn it off with `--at-most-one=false`"
        if spec.routes == service.spec.routes:
            return "it only got backups, which a rollback keeps; turn them off with `--backup-schedule none`"
        return "only restrictions of its routes changed, which a rollback keeps; deploy the earlier Compose file"
    return ""
