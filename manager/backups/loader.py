"""The temporary service that turns a dump back into files. Pure.

A dump can only be loaded by a running database. If that were the service's own task, clients would see an empty and
then a half-loaded database, and a failure would leave one. So a copy of the task, which has no network, loads the dump
into the transfer's staging volume and is then stopped. From there on, a dump is restored like any other backup.

A restore test uses such a copy too, also to start a server on restored files.
"""

from __future__ import annotations

import signal
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import precondition
from swarmpy.manager.backups.coverage import covered_volumes
from swarmpy.manager.store.tables import BACKUPS, SERVICE_VERSIONS, SERVICES, STAGED_SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.users import current_claims
from swarmpy.model.deploys.deploy_run import staged_id
from swarmpy.model.networking.network import NONE
from swarmpy.model.spec.service_spec import (
    NO_RESOURCES,
    STACK_LABEL,
    EndpointSpec,
    Healthcheck,
    LogDriver,
    Mount,
    NetworkAttachment,
    Placement,
    RestartPolicy,
    ServiceSpec,
)
from swarmpy.model.states import EndpointMode, MountType, RestartCondition, TaskState, VolumeAffinity
from swarmpy.model.storage.backup import RestoredBackup
from swarmpy.model.storage.backup_scope import dumped_mounts, is_copy_of
from swarmpy.model.storage.dump_commands import dump_commands
from swarmpy.model.storage.engines import DATABASE_PATHS, is_scratch
from swarmpy.model.storage.image_volumes import with_image_volumes
from swarmpy.model.storage.mount_records import MountRecord, Origin, mounts_of
from swarmpy.model.storage.restore_test import RESTORE_TEST_LABEL
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.helper_services import loader_name
from swarmpy.model.workload.service import Service, ServiceVersion, version_id
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason

_ENDLESS_RETRIES: Final = 10**6
"""A database may fail its health check while it initializes or loads, which must not end the task."""
_MAX_TEST_STOP_S: Final = 2.0
"""Short, so that no drain waits. A server that saves its data only when it stops can still begin to."""
_KILLED_FIRST: Final = 1000
_SECRETS_DIRECTORY: Final = "/run/secrets"
_EXITED: Final = (TaskState.COMPLETE, TaskState.FAILED)


def service_to_load(view: StoreView, volume: str, backup: RestoredBackup) -> Service | None:
    """Return the service whose restore command loads a dump into a volume, or None if none is deployed."""
    stack = backup.labels.get(STACK_LABEL)  # another stack's deployer must not get the dump by mounting the volume
    users = (
        writer for name in (volume, backup.volume) for writer in writers(view, name) if stack in (None, writer.stack)
    )
    return next((user for user in users if dump_commands(user.spec)), None)


def loader_spec(spec: ServiceSpec, transfer: VolumeTransfer, staged: Mapping[str, str]) -> ServiceSpec:
    """Return the spec of a copy of a service that has no network, and whose only lasting writes go to staging volumes.

    Args:
        staged: the name of the staging volume that replaces each of these mount sources.
    """

    def isolated(record: MountRecord) -> Mount:
        if record.source in staged:
            plain = Mount(type=MountType.VOLUME, target=record.mount.target, read_only=record.mount.read_only)
            is_declared = record.origin is Origin.VOLUME and not record.path
            return replace(record.mount if is_declared else plain, source=staged[record.source])
        if record.is_written and is_scratch(record.target) and not record.target.startswith(_SECRETS_DIRECTORY):
            return Mount(type=MountType.VOLUME, target=record.mount.target)  # the server's socket or logs
        return replace(record.mount, read_only=True) if record.source else record.mount

    container = spec.task.container
    container = replace(container, hostname=container.hostname or transfer.backups[0].point.hostname)
    container = replace(container, readiness=None, primary=None)
    check = replace(container.healthcheck or Healthcheck(), retries=_ENDLESS_RETRIES)
    if (commands := dump_commands(spec)) is None or commands.is_built_in:
        check = Healthcheck(test=("NONE",))  # it may need the network, and only a user's restore command relies on it
    mounts = {record.target: isolated(record) for record in mounts_of(spec.task).all}  # the last of a target counts
    # Uploaded files that are merged into a volume are part of its backups.
    secrets = tuple(file for file in container.secrets if not (file.archive_part and file.target in mounts))
    task = replace(
        spec.task,
        container=replace(container, mounts=tuple(mounts.values()), secrets=secrets, healthcheck=check),
        reservations=NO_RESOURCES,  # the service's own task may still hold the reserved resources
        restart=RestartPolicy(condition=RestartCondition.NONE),
        placement=Placement(constraints=(f"node.id=={transfer.node_id}",), volume_affinity=VolumeAffinity.NONE),
        networks=(NetworkAttachment(target=NONE),),
    )
    name = loader_name(spec.name, transfer.id)
    return ServiceSpec(name=name, labels=spec.labels, task=task, endpoint=EndpointSpec(mode=EndpointMode.DNSRR))


def restore_test_spec(spec: ServiceSpec, transfer: VolumeTransfer, staged: Mapping[str, str]) -> ServiceSpec:
    """Return the `loader_spec` of a restore test, which also cannot read the real data or use the node's sockets."""
    is_dump = transfer.backups[0].point.is_stream

    def without_real_data(record: MountRecord) -> Mount:
        is_data = record.origin is Origin.IMAGE or f"{record.target}/".startswith(DATABASE_PATHS)
        if record.source in staged or not ((record.is_written and is_data) or "{{" in record.source):
            return record.mount
        # The backup lacks these files. The real restore of a dump could not write there either.
        return Mount(type=MountType.VOLUME, target=record.mount.target, read_only=is_dump)

    container = spec.task.container
    records = (record for record in mounts_of(spec.task).all if not record.source.endswith(".sock"))
    container = replace(
        container,
        mounts=tuple(map(without_real_data, records)),
        oom_score_adj=_KILLED_FIRST,
        stop_grace_period_s=min(container.stop_grace_period_s, _MAX_TEST_STOP_S),
        drain_timeout_s=0.0,
    )
    task = replace(spec.task, container=container, log_driver=LogDriver())
    return loader_spec(replace(spec, task=task, labels=spec.labels | {RESTORE_TEST_LABEL: "true"}), transfer, staged)


def create_loader(tx: Transaction, transfer: VolumeTransfer, loader_id: str, now: float) -> ServiceSpec:
    """Create the helper service that loads a transfer's dump, and return the service spec that it was copied from.

    The helper uses the original service's registry credentials. In a rollback with data it is copied from the earlier
    spec, since the earlier image must be able to read the loaded files.
    """
    volume, backup = transfer.volumes[0], transfer.backups[0]
    service = tx.get(SERVICES, backup.service_id) if transfer.deploy_id else None
    service = service or service_to_load(tx, volume, backup)
    if service is None:
        raise precondition("cannot load the dump: the service or its restore command was removed: deploy it again")
    original, version = service.spec, _current_version(tx, service)
    if (staged := tx.get(STAGED_SERVICES, staged_id(transfer.deploy_id, service.name))) and staged.desired:
        earlier = staged.desired.spec
        original = earlier if dump_commands(earlier) else replace(earlier, backup=original.backup)
        version = replace(version, pull_auth=staged.desired.auth)
    if dump_commands(original) is None:
        raise precondition(f"the restore command of service {service.name} was removed: set it again")
    staging = {record.source: transfer.staging_name(volume) for record in dumped_mounts(original)}
    _create_service(tx, loader_id, loader_spec(original, transfer, staging), version, now)
    return original


def create_test_loader(tx: Transaction, transfer: VolumeTransfer, loader_id: str, now: float) -> ServiceSpec:
    """Create the helper service of a restore test, and return the service spec that it was copied from."""
    if (service := tx.get(SERVICES, transfer.backups[0].service_id)) is None:
        raise precondition("the service was removed")
    spec, covered, staged = service.spec, list(covered_volumes(tx, service)), {}
    for volume, backup in zip(transfer.volumes, transfer.backups, strict=True):
        named = (saved for saved in covered if saved.name == backup.volume or is_copy_of(backup.volume, saved.name))
        subject = next(named, None)
        if subject is None or subject.record is None or subject.is_dumped != backup.point.is_stream:
            raise precondition("the backup settings have changed")
        staged[subject.record.source] = transfer.staging_name(volume)
    if not transfer.backups[0].point.is_stream:
        spec = with_image_volumes(spec, service.image_volumes, service.id)
    _create_service(tx, loader_id, restore_test_spec(spec, transfer, staged), _current_version(tx, service), now)
    return spec


def _current_version(view: StoreView, service: Service) -> ServiceVersion:
    version = view.get(SERVICE_VERSIONS, version_id(service.id, service.spec_version))
    assert version is not None, "a service has its current version"
    return version


def _create_service(tx: Transaction, loader_id: str, spec: ServiceSpec, version: ServiceVersion, now: float) -> None:
    """Create a loader from a version of the original. It gets its own copy of the project's files, not their volume."""
    version = replace(version, id=version_id(loader_id, 1), service_id=loader_id, number=1, created_at=now)
    version = replace(version, name=spec.name, labels=spec.labels, task=spec.task, ports=(), sent_directories=())
    tx.create(SERVICE_VERSIONS, version)
    tx.create(SERVICES, Service(id=loader_id, spec=spec, created_at=now, updated_at=now, spec_revision=tx.revision))


def first_task(view: StoreView, loader_id: str) -> Task | None:
    """Return a loader's task. One that was rejected for a missing program does not count, since it is replaced."""
    stored = view.find(TASKS, "service_id", loader_id)
    tasks = (task for task in stored if not (task.state is TaskState.REJECTED and task.has_program_fault))
    return min(tasks, key=lambda task: task.created_at, default=None)


def was_killed(task: Task) -> bool:
    """Return whether something other than its own program has stopped a task, or one of its processes."""
    is_signalled = task.exit_code in (-signal.SIGKILL, 128 + signal.SIGKILL) or task.status_reason == Reason.SIGNALLED
    return is_signalled or bool(task.oom_kills) or (task.state.is_stopped and task.state not in _EXITED)


def loader_task(view: StoreView, loader_id: str) -> Task | None:
    """Return the loader's task, or None if it has none yet. Raises if it can no longer load anything."""
    if view.get(SERVICES, loader_id) is None:
        raise precondition("the service that loads the dump was removed: restore again")
    task = first_task(view, loader_id)
    if task is not None and (task.state.is_stopped or not task.is_wanted):
        cause = task.error or task.desired_reason or task.message
        if task.exit_code is None:
            raise precondition(f"the task that loads the dump could not run: {cause}")
        raise precondition(
            f"the task that loads the dump has ended ({cause}): the service's image must be able to start on an empty "
            "volume, without a network"
        )
    return task


def is_loader_of(service_name: str, transfer: VolumeTransfer) -> bool:
    return service_name.endswith(loader_name("", transfer.id))


def loader_ids(view: StoreView, transfer: VolumeTransfer) -> set[str]:
    """Return the ids of a transfer's loaders, including removed ones whose tasks are still stored."""
    return {version.service_id for version in view.all(SERVICE_VERSIONS) if is_loader_of(version.name, transfer)}


def writers(view: StoreView, volume: str) -> list[Service]:
    """Return the services that have written to a volume, or would if they had replicas."""
    names = {claim.service for claim in current_claims(view, (volume,))}
    # The backup status still names the service after a per-replica volume was removed along with its stack.
    if (status := view.get(BACKUPS, volume)) is not None:
        names.add(status.service.casefold())
    return [
        service
        for service in view.all(SERVICES)
        if service.name.casefold() in names
        or any(record.is_plain_volume and record.volume == volume for record in service.mounts.written)
    ]
