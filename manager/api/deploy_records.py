"""Records of what a stack's latest deploy did to each service, for `stack rollback`. Pure."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.errors import invalid
from swarmpy.manager.api.credentials import inherited_credentials
from swarmpy.manager.policy.history import spec_digest, spec_size_bytes, unscaled
from swarmpy.manager.policy.undo import has_run_once
from swarmpy.manager.store.tables import DEPLOY_RECORDS, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, cluster_level
from swarmpy.model import features
from swarmpy.model.deploys.history import MAX_KEPT_SPEC_BYTES, DeployChange, DeployRecord
from swarmpy.model.deploys.live_settings import apply_live_change
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import Service

MAX_DEPLOY_ID_LENGTH: Final = 64
RESUME_WINDOW_S: Final = 3600.0
"""How long a deploy with the same id counts as a retry of the latest one, which may have stopped halfway."""

_MAX_DELETIONS: Final = 100
"""Obsolete records to delete in one transaction. Later changes delete the rest."""


def latest_deploy(view: StoreView, stack: str) -> list[DeployRecord]:
    """Return the records of the stack's latest deploy, by service name."""
    records = view.find(DEPLOY_RECORDS, "stack", stack)
    revision = max((record.revision for record in records), default=0)
    return sorted((record for record in records if record.revision == revision), key=lambda record: record.name)


def record_deploy(tx: Transaction, deploy_id: str, old: Service | None, new: Service | None, now_s: float) -> None:
    """Record that a deploy created, updated or removed a service. Nothing is recorded if `deploy_id` is empty.

    A removal must be recorded before the service's history is deleted.
    """
    if len(deploy_id) > MAX_DEPLOY_ID_LENGTH:
        raise invalid(f"the deploy id has {len(deploy_id)} characters: the maximum is {MAX_DEPLOY_ID_LENGTH}")
    service = new or old
    if not deploy_id or service is None or not service.stack:
        return
    if old is not None and new is not None and old.spec == new.spec:
        return
    revision, started_at = _join_deploy(tx, service.stack, deploy_id, now_s)
    change = DeployChange.CREATED if old is None else DeployChange.REMOVED if new is None else DeployChange.UPDATED
    # Use `previous_spec`, not the spec that was just replaced, because it is never a spec whose update failed.
    before = new.previous_spec if new is not None else service.spec
    if (earlier := tx.get(DEPLOY_RECORDS, service.id)) is not None:
        if earlier.revision == revision and new is not None:  # a deploy may update a service twice
            change, before = earlier.change, earlier.before
        elif earlier.revision == revision and before is not None:  # it gave up a route or a port before its removal
            before = earlier.before or before
        tx.delete(DEPLOY_RECORDS, earlier.id)
    if new is None and has_run_once(tx, service):  # a rollback must not run it again
        before = None
    keeps_auth = new is None and cluster_level(tx) >= features.DATA_RULES  # COMPAT(0.11.0): 0.9.0 would drop the field
    record = DeployRecord(
        id=service.id,
        name=service.name,
        stack=service.stack,
        deploy_id=deploy_id,
        revision=revision,
        started_at=started_at,
        change=change,
        before=_unless_too_large(before),
        digest=spec_digest(service.spec),
        replicas=service.spec.mode.replicas,
        before_auth=inherited_credentials(tx, service.id, service.spec) if keeps_auth else None,
    )
    tx.create(DEPLOY_RECORDS, record)


def amend_deploy_record(tx: Transaction, service: Service, spec: ServiceSpec) -> None:
    """Copy a change that replaces no tasks, such as new routes, into the spec that `stack rollback` would restore.

    Undoing the latest deploy then keeps the change, which was made after that deploy.
    """
    record = tx.get(DEPLOY_RECORDS, service.id)
    if record is None or record.before is None or service.spec.task != spec.task:
        return
    before = apply_live_change(unscaled(service.spec, spec), spec, record.before)
    digest = spec_digest(spec) if record.digest == spec_digest(service.spec) else record.digest
    amended = replace(record, before=_unless_too_large(before), digest=digest)
    if amended != record:
        tx.update(DEPLOY_RECORDS, amended)


def note_separate_change(tx: Transaction, before: Service, after: Service) -> None:
    """Keep `stack rollback` from taking a lost route or a rotated secret for a change that it would discard."""
    if (record := tx.get(DEPLOY_RECORDS, before.id)) is not None and record.digest == spec_digest(before.spec):
        tx.update(DEPLOY_RECORDS, replace(record, digest=spec_digest(after.spec)))


def mark_undone(tx: Transaction, service_id: str) -> None:
    """Mark a service's deploy as undone, so that `stack rollback` skips the service."""
    if (record := tx.get(DEPLOY_RECORDS, service_id)) is not None:
        tx.update(DEPLOY_RECORDS, replace(record, before=None, before_auth=None, is_undone=True))


def _unless_too_large(spec: ServiceSpec | None) -> ServiceSpec | None:
    return spec if spec is not None and spec_size_bytes(spec) <= MAX_KEPT_SPEC_BYTES else None


def forget_service(tx: Transaction, service: Service) -> None:
    """Delete the deploy record of a service that a user removes.

    The records of the services that a deploy has removed are deleted with the stack's last service. Those that would
    not fit in that transaction are deleted earlier.
    """
    removed = [
        record.id for record in tx.find(DEPLOY_RECORDS, "stack", service.stack) if record.change is DeployChange.REMOVED
    ]
    kept = _MAX_DELETIONS if tx.find(SERVICES, "stack", service.stack) else 0
    for record_id in (service.id, *removed[kept : kept + _MAX_DELETIONS]):
        if tx.get(DEPLOY_RECORDS, record_id) is not None:
            tx.delete(DEPLOY_RECORDS, record_id)


def _join_deploy(tx: Transaction, stack: str, deploy_id: str, now_s: float) -> tuple[int, float]:
    """Return the revision and start time of the deploy that a change belongs to, and delete older deploy records."""
    latest = latest_deploy(tx, stack)
    revision, started_at = tx.revision, now_s
    is_same = latest and latest[0].deploy_id == deploy_id and abs(now_s - latest[0].started_at) < RESUME_WINDOW_S
    if is_same and not any(record.is_undone for record in latest):
        revision, started_at = latest[0].revision, latest[0].started_at
    obsolete = [record.id for record in tx.find(DEPLOY_RECORDS, "stack", stack) if record.revision != revision]
    for record_id in obsolete[:_MAX_DELETIONS]:
        tx.delete(DEPLOY_RECORDS, record_id)
    return revision, started_at
