"""A service's version history. A version is archived in the transaction that replaces it. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from hashlib import sha256
from itertools import pairwise, takewhile
from typing import Final

import msgspec

from swarmpy.manager.policy.update_policy import PAUSED
from swarmpy.manager.store.tables import DEPLOY_RECORDS, SERVICE_HISTORY, SERVICE_VERSIONS, STAGED_SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.allowlist.changes import with_fields
from swarmpy.model.deploys.history import (
    MAX_HISTORY_BYTES,
    MAX_KEPT_SPEC_BYTES,
    MAX_VERSIONS,
    HistoryEntry,
    VersionOutcome,
)
from swarmpy.model.deploys.live_settings import apply_live_change
from swarmpy.model.spec.payloads import with_secret_versions
from swarmpy.model.spec.service_spec import FileReference, ServiceSpec
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.model.states import RunState
from swarmpy.model.workload.hook import HookState
from swarmpy.model.workload.rollout_progress import describe_rollout, is_rolling_out, is_update_open
from swarmpy.model.workload.service import Service, SourceRevision, VersionOrigin, version_id
from swarmpy.model.workload.verdict import VerdictState

_MAX_MESSAGE_LENGTH: Final = 500
_ENCODER: Final = msgspec.msgpack.Encoder(order="deterministic")
_RUN_OUTCOMES: Final = {
    RunState.ACTIVE: VersionOutcome.IN_PROGRESS,
    RunState.COMPLETE: VersionOutcome.COMPLETED,
    RunState.FAILED: VersionOutcome.FAILED,
    RunState.REPLACED: VersionOutcome.SUPERSEDED,
}


def spec_size_bytes(spec: ServiceSpec) -> int:
    return len(msgspec.msgpack.encode(spec))


def spec_digest(spec: ServiceSpec) -> bytes:
    """Return a digest of a spec that scaling and restarts do not change."""
    mode, task = msgspec.structs.replace(spec.mode, replicas=0), msgspec.structs.replace(spec.task, force_update=0)
    return sha256(_ENCODER.encode(msgspec.structs.replace(spec, mode=mode, task=task))).digest()


def kept_versions(view: StoreView, service: Service) -> list[HistoryEntry]:
    """Return a service's current version and its earlier ones, newest first."""
    return [current_entry(view, service), *earlier_versions(view, service.id)]


def earlier_versions(view: StoreView, service_id: str) -> list[HistoryEntry]:
    """Return a service's archived versions, newest first."""
    return sorted(view.find(SERVICE_HISTORY, "service_id", service_id), key=lambda entry: entry.number, reverse=True)


def kept_specs(view: StoreView) -> Iterator[ServiceSpec]:
    """Yield the specs that service histories and deploys store. The images and data that they use must be kept."""
    yield from (entry.spec for entry in view.all(SERVICE_HISTORY))
    yield from (record.before for record in view.all(DEPLOY_RECORDS) if record.before is not None)
    for staged in view.all(STAGED_SERVICES):
        yield from filter(None, (staged.before, staged.desired and staged.desired.spec))


def current_entry(view: StoreView, service: Service) -> HistoryEntry:
    """Return the history entry of a service's current version."""
    entry_id = version_id(service.id, service.spec_version)
    template, origin = view.get(SERVICE_VERSIONS, entry_id), service.origin or VersionOrigin()
    assert template is not None, "each service has its version"
    outcome, message = _outcome(service)
    return HistoryEntry(
        id=entry_id,
        service_id=service.id,
        number=service.spec_version,
        spec=service.spec,
        created_at=template.created_at,
        user=origin.user,
        restored_from=origin.restored_from,
        outcome=outcome,
        message=message[:_MAX_MESSAGE_LENGTH],
        pull_auth=template.pull_auth,
        source=origin.source,
        verdict=service.current_verdict,
    )


def archive_version(tx: Transaction, service: Service, rollback_reason: str | None = None) -> None:
    """Add a service's current version to its history, and delete the versions beyond the limits.

    Args:
        rollback_reason: why the managers are rolling the version back, if they are.
    """
    if spec_size_bytes(service.spec) > MAX_KEPT_SPEC_BYTES:
        return
    entry = current_entry(tx, service)
    if rollback_reason is not None:
        message = rollback_reason[:_MAX_MESSAGE_LENGTH]
        entry = msgspec.structs.replace(entry, outcome=VersionOutcome.ROLLED_BACK, message=message)
    elif entry.outcome is VersionOutcome.IN_PROGRESS:
        entry = msgspec.structs.replace(entry, outcome=VersionOutcome.SUPERSEDED, message="")
    tx.create(SERVICE_HISTORY, entry)
    _rewrite_history(tx, service.id, lambda spec: spec)


def amend_history(tx: Transaction, service: Service, spec: ServiceSpec) -> None:
    """Copy a change that replaces no tasks, such as new routes, to earlier versions, so that a rollback keeps it."""
    if service.spec.task == spec.task:
        _rewrite_history(tx, service.id, partial(apply_live_change, unscaled(service.spec, spec), spec))


def spec_to_restore(view: StoreView, service: Service, entry: HistoryEntry) -> ServiceSpec:
    """Return the spec that a rollback to the earlier version `entry` restores.

    Changing a target port creates a new version with the same task spec. If such versions directly follow `entry`,
    their changes to routes and ports are kept. They are undone only if the service still has the task spec of `entry`.
    """
    spec = entry.spec
    if spec.task != service.spec.task:
        later = (
            version.spec for version in reversed(earlier_versions(view, service.id)) if version.number > entry.number
        )
        for before, after in pairwise((spec, *takewhile(lambda spec: spec.task == entry.spec.task, later))):
            spec = apply_live_change(before, after, spec)
    return spec


def rotations_after(view: StoreView, service: Service, number: int) -> Iterator[FileReference]:
    """Yield the secrets that versions after `number` have changed without changing anything else, oldest first."""
    specs = [entry.spec for entry in reversed(kept_versions(view, service)) if entry.number >= number]
    for before, after in pairwise(specs):
        secrets = after.task.container.secrets
        if with_secret_versions(before, secrets).task == after.task:
            yield from (secret for secret in secrets if secret not in before.task.container.secrets)


def keep_rotations(earlier: ServiceSpec, rotations: Iterable[FileReference], present: ServiceSpec) -> ServiceSpec:
    """Return an earlier spec with later rotations of its secrets, so that a rollback revives no leaked password.

    If the tasks would then be the same as now, the rotation is the very change that the rollback is meant to undo.
    """
    rotated = with_secret_versions(earlier, rotations)
    return earlier if rotated.task == present.task else rotated


def with_current_scale(spec: ServiceSpec, service: Service) -> ServiceSpec:
    """Return an earlier spec with the service's current replica count and autoscaling, since those depend on load."""
    current = service.spec
    # A job keeps its `force_update` counter, because changing the counter would start a scheduled job at once.
    if current.mode.kind.is_job:
        return msgspec.structs.replace(
            spec, task=msgspec.structs.replace(spec.task, force_update=current.task.force_update)
        )
    return msgspec.structs.replace(spec, mode=current.mode, autoscaling=current.autoscaling)


def unscaled(old: ServiceSpec, new: ServiceSpec) -> ServiceSpec:
    """Return `old` with the replica count of `new`.

    Scaling is then not copied into earlier specs. It is frequent, and a rollback keeps the current count anyway.
    """
    return with_fields(old, new, ("mode.replicas",))


def _rewrite_history(tx: Transaction, service_id: str, change: Callable[[ServiceSpec], ServiceSpec]) -> None:
    """Change the specs of a service's earlier versions, and delete the versions beyond the limits."""
    size_bytes = 0
    for count, kept in enumerate(earlier_versions(tx, service_id), 1):
        spec = change(kept.spec)
        size_bytes += spec_size_bytes(spec)
        if count >= MAX_VERSIONS or size_bytes > MAX_HISTORY_BYTES:
            tx.delete(SERVICE_HISTORY, kept.id)
        elif spec != kept.spec:
            tx.update(SERVICE_HISTORY, msgspec.structs.replace(kept, spec=spec))


def inherited_source(view: StoreView, service: Service, spec: ServiceSpec, restored_from: int) -> SourceRevision | None:
    """Return the Git commit to record for a new version if the request does not name a commit.

    A rollback gets the restored version's commit. An update keeps the current commit if it keeps the same image and
    that image is stored in the swarm.
    """
    if restored_from:
        entry = view.get(SERVICE_HISTORY, version_id(service.id, restored_from))
        return None if entry is None else entry.source
    image = spec.task.container.image
    keeps_build = is_swarm_image(image) and image == service.spec.task.container.image
    return service.origin.source if keeps_build and service.origin is not None else None


def _outcome(service: Service) -> tuple[VersionOutcome, str]:
    if service.spec.mode.kind.is_job:
        run = next((run for run in reversed(service.runs) if run.spec_version == service.spec_version), None)
        return (VersionOutcome.COMPLETED, "") if run is None else (_RUN_OUTCOMES[run.state], run.message)
    status = service.update_status
    if service.hook_run is not None and service.hook_state is HookState.FAILED:
        return VersionOutcome.FAILED, service.hook_run.message
    verdict = service.current_verdict
    if verdict is not None and verdict.state is VerdictState.BAD and not is_update_open(service):
        return VersionOutcome.FAILED, verdict.message
    if status.completed_at or service.moves:  # a rebalance reuses the status of a completed update
        return VersionOutcome.COMPLETED, ""
    if status.state in PAUSED:
        return VersionOutcome.PAUSED, status.message
    if is_rolling_out(service):
        return VersionOutcome.IN_PROGRESS, describe_rollout(service)
    return VersionOutcome.COMPLETED, ""
