"""The temporary service that turns a dump back into files. Pure.

A dump can only be loaded by a running database. If that were the service's own task, clients would see an empty and
then a half-loaded database, and a failure would leave one. So a copy of the task, which has no network, loads the dump
into the transfer's staging volume and is then stopped. From there on, a dump is restored like any other backup.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.errors import precondition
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
    Mount,
    NetworkAttachment,
    Placement,
    RestartPolicy,
    ServiceSpec,
)
from swarmpy.model.states import EndpointMode, MountType, RestartCondition, TaskState, VolumeAffinity
from swarmpy.model.storage.backup import RestoredBackup
from swarmpy.model.storage.backup_scope import dumped_mounts
from swarmpy.model.storage.dump_commands import dump_commands
from swarmpy.model.storage.mount_records import MountRecord, mounts_of
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.helper_services import loader_name
from swarmpy.model.workload.service import Service, version_id
from swarmpy.model.workload.task import Task

_ENDLESS_RETRIES: Final = 10**6
"""A database may fail its health check while it initializes or loads, which must not end the task."""


def service_to_load(view: StoreView, volume: str, backup: RestoredBackup) -> Service | None:
    """Return the service whose restore command loads a dump into a volume, or None if none is deployed."""
    stack = backup.labels.get(STACK_LABEL)  # another stack's deployer must not get the dump by mounting the volume
    users = (
        writer for name in (volume, backup.volume) for writer in writers(view, name) if stack in (None, writer.stack)
    )
    return next((user for user in users if dump_commands(user.spec)), None)


def loader_spec(spec: ServiceSpec, transfer: VolumeTransfer) -> ServiceSpec:
    """Return the spec of the task that loads a dump. It has no network, and can write only to the staging volume."""
    (volume,), dumped = transfer.volumes, dumped_mounts(spec)

    def isolated(record: MountRecord) -> Mount:
        if record in dumped:
            plain = Mount(type=MountType.VOLUME, target=record.mount.target) if record.path else record.mount
            return replace(plain, source=transfer.staging_name(volume))
        return replace(record.mount, read_only=True) if record.source else record.mount

    container = spec.task.container
    container = replace(container, hostname=container.hostname or transfer.backups[0].point.hostname)
    check = replace(container.healthcheck or Healthcheck(), retries=_ENDLESS_RETRIES)
    mounts = tuple(map(isolated, mounts_of(spec.task).all))
    task = replace(
        spec.task,
        container=replace(container, mounts=mounts, healthcheck=check, readiness=None),
        reservations=NO_RESOURCES,  # the service's own task may still hold the reserved resources
        restart=RestartPolicy(condition=RestartCondition.NONE),
        placement=Placement(constraints=(f"node.id=={transfer.node_id}",), volume_affinity=VolumeAffinity.NONE),
        networks=(NetworkAttachment(target=NONE),),
    )
    name = loader_name(spec.name, transfer.id)
    return ServiceSpec(name=name, labels=spec.labels, task=task, endpoint=EndpointSpec(mode=EndpointMode.DNSRR))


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
    original, version = service.spec, tx.get(SERVICE_VERSIONS, version_id(service.id, service.spec_version))
    assert version is not None, "a service has its current version"
    if (staged := tx.get(STAGED_SERVICES, staged_id(transfer.deploy_id, service.name))) and staged.desired:
        earlier = staged.desired.spec
        original = earlier if dump_commands(earlier) else replace(earlier, backup=original.backup)
        version = replace(version, pull_auth=staged.desired.auth)
    if dump_commands(original) is None:
        raise precondition(f"the restore command of service {service.name} was removed: set it again")
    spec = loader_spec(original, transfer)
    version = replace(version, id=version_id(loader_id, 1), service_id=loader_id, number=1, created_at=now)
    tx.create(SERVICE_VERSIONS, replace(version, name=spec.name, task=spec.task, ports=()))
    tx.create(SERVICES, Service(id=loader_id, spec=spec, created_at=now, updated_at=now, spec_revision=tx.revision))
    return original


def loader_task(view: StoreView, loader_id: str) -> Task | None:
    """Return the loader's task, or None if it has none yet. Raises if it can no longer load anything.

    A task that its node rejected because a program was missing does not count: it never ran, and is replaced.
    """
    if view.get(SERVICES, loader_id) is None:
        raise precondition("the service that loads the dump was removed: restore again")
    stored = view.find(TASKS, "service_id", loader_id)
    tasks = (task for task in stored if not (task.state is TaskState.REJECTED and task.has_program_fault))
    task = min(tasks, key=lambda task: task.created_at, default=None)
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
