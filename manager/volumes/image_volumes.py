"""The leader's handling of the volumes that images declare; see `swarmpy/model/storage/image_volumes.py`. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.tables import CLUSTERS, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.affinity import affinity_of
from swarmpy.model.states import TaskState
from swarmpy.model.storage.image_volumes import (
    MAX_IMAGE_VOLUMES,
    add_image_volumes,
    can_keep_volumes,
    engine_volumes,
)
from swarmpy.model.storage.mounts import normalize_path
from swarmpy.model.workload.hook import is_hook_job, owner_name
from swarmpy.model.workload.service import Service, ServiceVersion, version_id
from swarmpy.model.workload.task import Task

_MAX_PATH_LENGTH: Final = 1024


def gets_image_volumes(view: StoreView, version: ServiceVersion) -> bool:
    """Return whether nodes should report the volume paths that the image of a version declares."""
    owner = _owner(view, version)
    return owner is not None and can_keep_volumes(owner.spec)


def record_image_volumes(node_id: str, task_id: str, paths: Collection[str], tx: Transaction) -> bool:
    """Store the image's VOLUME paths that a node has reported for a task, and mount named volumes there.

    The mounts are added to the task's version and to the service's current version. That lets waiting tasks start, so
    all tasks that were placed without regard to these volumes' data must be stopped first. If they do not all fit in
    this transaction, the mounts are not added yet, and the result is False.
    """
    task = tx.get(TASKS, task_id)
    version = tx.get(SERVICE_VERSIONS, task.service_version_id) if task and task.node_id == node_id else None
    owner = _owner(tx, version) if version is not None and gets_image_volumes(tx, version) else None
    if version is None or owner is None:
        return True
    valid = (
        path for path in paths if len(path) <= _MAX_PATH_LENGTH and path == normalize_path(path) and "{{" not in path
    )
    known = tuple(dict.fromkeys((*owner.image_volumes, *valid)))[:MAX_IMAGE_VOLUMES]
    if known != owner.image_volumes:
        tx.update(SERVICES, replace(owner, image_volumes=known))
    changed = []
    for key in dict.fromkeys((version.id, version_id(owner.id, owner.spec_version))):
        before = tx.get(SERVICE_VERSIONS, key)
        assert before is not None, "each service has its version"
        if (mounted := add_image_volumes(before.task, owner.spec, known, owner.id)) is not before.task:
            changed.append((before, tx.update(SERVICE_VERSIONS, replace(before, task=mounted))))
    for task in (task for before, after in changed for task in _stopped_misplaced_tasks(tx, before, after)):
        tx.update(TASKS, task)
        if tx.is_full:
            for before, after in changed:
                tx.update(SERVICE_VERSIONS, replace(after, task=before.task))
            return False
    return True


def _stopped_misplaced_tasks(view: StoreView, before: ServiceVersion, version: ServiceVersion) -> Iterator[Task]:
    """Yield stopped copies of the waiting tasks that were scheduled before their existing data was known.

    That happens after `stack rm`, for example. Such a task is stopped even if it is on the right node, because it lacks
    the replica's hostname and the check that the data is still there.
    """
    for task in list(view.find(TASKS, "service_id", version.service_id)):
        is_waiting = task.is_wanted and TaskState.ASSIGNED <= task.state <= TaskState.PREPARING
        if not is_waiting or task.spec_version != version.number:
            continue
        known = affinity_of(view, task, before).claims
        if claim := next((claim for claim in affinity_of(view, task, version).latest if claim not in known), None):
            reason = f"rescheduled to use its data ({claim.location})"
            if is_hook_job(version.name):  # a hook's task is replaced only if it is known not to have run
                yield replace(task, state=TaskState.REJECTED, error=reason, not_ready_reason=reason)
            else:
                yield replace(task, desired_state=TaskState.SHUTDOWN, desired_reason=reason)


def keep_engine_data(tx: Transaction, service: Service) -> Service:
    """Return `service` with automatic volumes at the paths where a known server saves data without a `VOLUME`.

    The volumes are also added to the versions of the existing tasks, which gives those tasks volume claims. Their
    replacements therefore start on the same nodes, and the nodes move the files into the volumes.
    """
    paths = [path for path in engine_volumes(service.spec) if path not in service.image_volumes]
    if not paths:
        return service
    for key in sorted({task.service_version_id for task in tx.find(TASKS, "service_id", service.id) if task.is_wanted}):
        if (version := tx.get(SERVICE_VERSIONS, key)) is not None:
            mounted = add_image_volumes(version.task, service.spec, paths, service.id)
            tx.update(SERVICE_VERSIONS, replace(version, task=mounted))
    return replace(service, image_volumes=(*service.image_volumes, *paths))


def tasks_to_resend(view: StoreView, commit: Commit) -> Iterator[Task]:
    """Yield the tasks that must be sent to their nodes again after `commit`.

    Their service version has gained mounts, or their nodes must now start to report the image's VOLUME paths.
    """
    service_ids = {
        change.after.service_id
        for change in commit.changes_to(SERVICE_VERSIONS)
        if (before := change.before) is not None
        and change.after is not None
        and (before.task, before.sent_directories) != (change.after.task, change.after.sent_directories)
    }
    for row in commit.changes_to(SERVICES):
        if row.before and row.after and can_keep_volumes(row.after.spec) and not can_keep_volumes(row.before.spec):
            service_ids.add(row.id)
    # COMPAT(0.11.0): the running tasks get the rules for data when the upgrade is finalized.
    for change in commit.changes_to(CLUSTERS):
        if change.before and change.after and change.before.feature_level < change.after.feature_level:
            service_ids.update(service.id for service in view.all(SERVICES))
    return (task for key in service_ids for task in view.find(TASKS, "service_id", key) if task.is_wanted)


def _owner(view: StoreView, version: ServiceVersion) -> Service | None:
    """Return the service whose volumes a version mounts. For a before-update job, that is the updated service."""
    if is_hook_job(version.name):
        return next(iter(view.find(SERVICES, "name", owner_name(version.name))), None)
    return view.get(SERVICES, version.service_id)
