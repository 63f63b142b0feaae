"""The Backups gRPC service: manages targets, reports on backups, and requests runs from the leader's loop."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any

from msgspec.structs import replace

from swarmpy.api.v1 import backups_pb2 as pb
from swarmpy.api.v1 import backups_pb2_grpc
from swarmpy.errors import Code, InvalidSpecError, SwarmError, invalid, not_found, precondition
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import require_role, unfiltered, visible
from swarmpy.manager.api.backup_files import BackupFiles
from swarmpy.manager.api.preconditions import checked_request_id
from swarmpy.manager.api.resolve import MIN_SPEC_ID_PREFIX, find_named, find_service
from swarmpy.manager.backups import guard, plan
from swarmpy.manager.backups.calls import BackupCalls
from swarmpy.manager.backups.coverage import BackupSubject, coverage, is_named_after
from swarmpy.manager.backups.histories import choose_history, reader_stamp
from swarmpy.manager.backups.names import resolve
from swarmpy.manager.backups.owners import claim_target
from swarmpy.manager.backups.targets import (
    all_targets,
    find_target,
    missing_target,
    seal_access,
    unseal_access,
    with_ownership,
)
from swarmpy.manager.policy.drill import end_drill
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import BACKUP_TARGETS, BACKUPS, SERVICES, VOLUME_TRANSFERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.manager.volumes.written_data import written_data
from swarmpy.model.access.users import Role
from swarmpy.model.storage.backup import BackupStatus, BackupWork, swarm_status_id
from swarmpy.model.storage.backup_guard import BackupGuard
from swarmpy.model.storage.backup_history import current_owner, next_record
from swarmpy.model.storage.backup_target import (
    MAX_TARGETS,
    BackupTarget,
    Ownership,
    RepositoryAccess,
    TargetAccess,
    TargetCredentials,
    check_credentials,
)
from swarmpy.model.storage.mounts import is_system_path
from swarmpy.model.storage.volume import is_volume_name
from swarmpy.model.validate.names import check_config_or_secret_name
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.rpc.convert import fill, from_proto
from swarmpy.security.recovery_key import check_recovery_key, repository_access
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id

# ruff: noqa: N802  # the methods have the names that the proto gives them


class BackupsServicer(backups_pb2_grpc.BackupsServicer):
    def __init__(self, store: ApiStore, clock: Clock, random_bytes: RandomBytes, calls: BackupCalls) -> None:
        self._store, self._clock, self._random_bytes, self._calls = store, clock, random_bytes, calls

    async def AddTarget(self, request: pb.AddTargetRequest, context: Any) -> pb.BackupsResponse:
        if problems := list(check_config_or_secret_name("name", request.name, "backup target")):
            raise InvalidSpecError(problems)
        access, request_id = _checked(from_proto(request.access, TargetAccess)), checked_request_id(request)
        view = self._store.view()
        if any(target.name == request.name and unseal_access(view, target) == access for target in all_targets(view)):
            return pb.BackupsResponse()  # this request is a retry, and the target is already stored
        # Check now as well as in the transaction. Opening the target may create a repository, whose key would be lost
        # if the transaction then refused the target.
        _check_new_target(view, request.name, access.url)
        target = BackupTarget(
            id=new_id(self._random_bytes),
            name=request.name,
            url=access.url,
            is_read_only=True,
            created_at=self._clock.now(),
            state_keep_s=_state_keep_s(request, None),
        )
        state = repository_access(access)
        await self._calls.open_target(state, is_read_only=request.is_read_only)
        if not request.is_read_only:
            target = await claim_target(self._calls, view, target, state, take_over=request.take_over)
        elif (owner := current_owner(await self._calls.list_records(state))) != get_cluster(view).identity:
            target = with_ownership(target, Ownership.FOREIGN, owner)

        def change(tx: Transaction) -> None:
            _check_new_target(tx, target.name, target.url)
            sealed = seal_access(tx, target.id, access, self._random_bytes)
            tx.create(BACKUP_TARGETS, replace(target, sealed_access=sealed))
            if request.take_over:
                end_drill(tx)

        await self._store.update(change, request_id=request_id)
        return pb.BackupsResponse()

    async def UpdateTarget(self, request: pb.UpdateTargetRequest, context: Any) -> pb.BackupsResponse:
        view, request_id = self._store.view(), checked_request_id(request)
        target = _find_target(view, request.ref)
        access = unseal_access(view, target)
        credentials = access.credentials.updated_with(from_proto(request.credentials, TargetCredentials), request.unset)
        if request.url and request.url.partition(":")[0] != access.url.partition(":")[0]:
            credentials = from_proto(request.credentials, TargetCredentials)  # another kind of server
        access = _checked(replace(access, url=request.url or access.url, credentials=credentials))
        is_read_only = request.is_read_only if request.HasField("is_read_only") else target.is_read_only
        _check_url_is_unused(view, access.url, target.name)
        target = replace(target, url=access.url, state_keep_s=_state_keep_s(request, target.state_keep_s))
        if not is_read_only or access != unseal_access(view, target):
            await self._calls.open_target(repository_access(access), is_read_only=is_read_only)
        takes_over = not is_read_only and target.ownership is not Ownership.OWN
        if not is_read_only:
            target = await self._owned(view, target, repository_access(access), take_over=request.take_over)
        elif request.is_read_only and target.ownership is not Ownership.OWN:
            target = with_ownership(target, Ownership.FOREIGN, target.other_owner)

        def change(tx: Transaction) -> None:
            sealed = seal_access(tx, target.id, access, self._random_bytes)
            tx.update(BACKUP_TARGETS, replace(target, sealed_access=sealed, is_read_only=is_read_only))
            if takes_over:
                end_drill(tx)

        await self._store.update(change, request_id=request_id)
        return pb.BackupsResponse()

    async def RemoveTarget(self, request: pb.RemoveTargetRequest, context: Any) -> pb.BackupsResponse:
        def change(tx: Transaction) -> None:
            target = _find_target(tx, request.ref)
            users = [
                service.name
                for service in tx.all(SERVICES)
                if service.spec.backup is not None and find_target(tx, service.spec.backup.target) == target
            ]
            if users and not request.force:
                raise precondition(
                    f"service {min(users)} uses {target.name}: give it another --backup-target, or use --force"
                )
            tx.delete(BACKUP_TARGETS, target.id)

        await self._store.update(change, request_id=checked_request_id(request))
        return pb.BackupsResponse()

    async def ListTargets(self, request: pb.ListTargetsRequest, context: Any) -> pb.ListTargetsResponse:
        response = pb.ListTargetsResponse()
        for target in all_targets(self._store.view()):
            fill(response.targets.add(), replace(target, sealed_access=b""))
        return response

    async def ListBackups(self, request: pb.ListBackupsRequest, context: Any) -> pb.ListBackupsResponse:
        view, caller = unfiltered(self._store.view()), current_caller()
        statuses = _all_statuses(view, self._clock.now())
        return _list_response(
            status
            for status in statuses
            if caller.is_admin or (status.volume and caller.may(Role.VIEWER, status.stack))
        )

    async def ListPoints(self, request: pb.ListPointsRequest, context: Any) -> pb.ListPointsResponse:
        view = unfiltered(self._store.view())
        volume = resolve(view, request.volume)
        access = unseal_access(view, target_of_volume(view, volume, request.target))
        response = pb.ListPointsResponse()
        for point in await self._calls.list_points(repository_access(access, volume)):
            fill(response.points.add(), point)
        return response

    async def ReadBackup(self, request: pb.ReadBackupRequest, context: Any) -> None:  # type: ignore[override]  # a coroutine that writes its responses
        view = self._store.view()
        volume = resolve(view, request.volume)
        target = target_of_volume(view, volume, request.target)
        await BackupFiles(self._store, self._clock, self._calls, volume, target).read(request, context.write)

    async def RunBackups(self, request: pb.RunBackupsRequest, context: Any) -> pb.ListBackupsResponse:
        if request.work not in tuple(BackupWork):
            raise invalid(f"unknown kind of backup run: use one of {', '.join(BackupWork)}")
        work, now = BackupWork(request.work), self._clock.now()

        def change(tx: Transaction) -> None:
            for covered in _with_work(tx, request.ref, work):
                status = plan.request(tx, covered, work, now, by_admin=current_caller().is_admin)
                if status.problem or (work is BackupWork.TRIAL and status.latest is None):
                    raise precondition(f"{status.label}: {status.problem or 'it has no backup yet: make one first'}")

        await self._store.update(change, request_id=checked_request_id(request))
        view = unfiltered(self._store.view())
        return _list_response(
            filter(None, (view.get(BACKUPS, covered.id) for covered in _with_work(view, request.ref, work)))
        )

    async def AcceptVolume(self, request: pb.VolumeBackupsRequest, context: Any) -> pb.BackupsResponse:
        view, request_id = self._store.view(), checked_request_id(request)
        volume = resolve(view, request.volume)
        has_diverged = (stored := view.get(BACKUPS, volume)) is not None and stored.has_diverged
        if not has_diverged and await self._store.update(partial(_accept_narrowings, volume)):
            return pb.BackupsResponse()
        view = self._store.view()
        chosen = await self._choose_histories(volume, target_of_volume(view, volume, request.target).name)
        if not volume or volume in chosen:  # one decision at a time: this must not also accept shrunk data
            return pb.BackupsResponse()
        if (covered := _covered_volume(view, volume)) is None or covered.service is None:
            raise not_found(f"volume {volume} is not in any service's backups: see `swarmpy backup ls`")
        stack, repository = covered.service.stack, await self._writable(view, volume, covered.policy.target)
        if not (points := [point for point in await self._calls.list_points(repository) if not point.is_rejected]):
            raise precondition(f"volume {volume} has no backups, so there is nothing to accept")
        records, latest = await self._calls.list_records(repository), replace(points[-1], shrunk_from_bytes=0)
        owner = stack if is_named_after(volume, stack) else current_owner(records)
        await self._calls.save_record(repository, next_record(records, owner, accepted=latest.id))

        def change(tx: Transaction) -> None:
            if (status := tx.get(BACKUPS, volume)) is not None:
                status = plan.with_work(status, BackupWork.BACKUP, requested=status.backup.requested + 1)
                tx.update(BACKUPS, replace(status, stack=stack, latest=latest, updated_at=self._clock.now()))

        await self._store.update(change, request_id=request_id)
        return pb.BackupsResponse()

    async def _choose_histories(self, volume: str, target_name: str) -> set[str]:
        """Choose this swarm's backups over a clone's: those of its state, and of a volume unless that is empty.

        Return the ids of the statuses that had two histories.
        """
        chosen = set()

        def settle(status_id: str, tx: Transaction) -> None:
            if (status := tx.get(BACKUPS, status_id)) is not None:
                status = plan.with_work(status, BackupWork.BACKUP, requested=status.backup.requested + 1)
                tx.update(BACKUPS, replace(status, has_diverged=False))

        for name, status_id in {volume: volume, "": swarm_status_id(target_name)}.items():
            if (status := self._store.view().get(BACKUPS, status_id)) is None or status.stamp is None:
                continue
            repository = await self._writable(self._store.view(), name, target_name)
            points = await self._calls.list_points(repository)
            reader = reader_stamp(self._store.view(), status_id, target_name)
            if await choose_history(self._calls, repository, points, reader) or status.has_diverged:
                await self._store.update(partial(settle, status_id))
                chosen.add(status_id)
        return chosen

    async def DeleteBackups(self, request: pb.VolumeBackupsRequest, context: Any) -> pb.BackupsResponse:
        view, request_id = self._store.view(), checked_request_id(request)
        volume = resolve(view, request.volume)
        if not volume:
            raise invalid("name the volume whose backups are to be deleted")
        target = target_of_volume(view, volume, request.target)
        repository = await self._writable(view, volume, target.name)
        _check_backups_are_unused(self._store.view(), volume, target)
        await self._calls.delete_backups(repository)

        def change(tx: Transaction) -> None:
            if (status := tx.get(BACKUPS, volume)) is not None and status.target == target.name:
                tx.delete(BACKUPS, volume)

        await self._store.update(change, request_id=request_id)
        return pb.BackupsResponse()

    async def _writable(self, view: StoreView, volume: str, target_name: str) -> RepositoryAccess:
        """Return the access to a volume's repository. Raises unless this swarm may write to the target."""
        if (target := find_target(view, target_name)) is None or target.is_read_only:
            raise precondition(missing_target(target_name) if target is None else target.write_problem)
        access = unseal_access(view, target)
        await self._owned(view, target, repository_access(access))
        return repository_access(access, volume)

    async def _owned(
        self, view: StoreView, target: BackupTarget, state: RepositoryAccess, *, take_over: bool = False
    ) -> BackupTarget:
        """Claim a backup target for this swarm if needed, and return its row. Raises if another swarm owns it."""
        if (found := await claim_target(self._calls, view, target, state, take_over=take_over)).is_read_only:
            raise precondition(
                f"backup target {target.name} belongs to {found.owner_label}: use another target, or end that swarm's "
                f"backups there with `swarmpy backup target update --take-over {target.name}`"
            )
        return found


def _accept_narrowings(volume: str, tx: Transaction) -> bool:
    """Accept the changes by which a deployer has narrowed a volume's backups. Return whether that is all to accept."""
    if (status := tx.get(BACKUPS, volume)) is None or status.guard is None or not status.guard.narrowings:
        return False
    tx.update(BACKUPS, guard.with_narrowings_accepted(status))
    return not (status.schedule and (status.shrinkage or status.has_diverged))


def target_of_volume(view: StoreView, volume: str, target_name: str) -> BackupTarget:
    """Return the target in which to look for a volume's backups, if the caller's role allows this call for the volume.

    Only admins can reach backups that have no status, such as those of another swarm.
    """
    if volume and not is_volume_name(volume):
        raise invalid(f"{volume!r} is not a volume name: see `swarmpy backup ls`")
    status = visible(view).get(BACKUPS, volume)
    if not current_caller().is_admin:
        if status is None:
            raise not_found(f"there is no backup of volume {volume}: see `swarmpy backup ls`")
        require_role(view, BACKUPS, status)
        if target_name not in ("", status.target):
            raise current_caller().denied(f"read backup target {target_name}", Role.ADMIN)
    name = target_name or (status.target if status is not None else "")
    if (target := find_target(view, name)) is None:
        raise not_found(missing_target(name))
    return target


def _all_statuses(view: StoreView, now: float) -> Iterator[BackupStatus]:
    """Yield the backup statuses, updated for the current settings.

    Then yield an empty status for each volume or directory that is in use but has no backups.
    """
    statuses = {backup.id: retired for backup in view.all(BACKUPS) if (retired := plan.retired(backup, True, now))}
    statuses |= {key: plan.reconciled(view.get(BACKUPS, key), covered, now) for key, covered in coverage(view).items()}
    yield from statuses.values()
    saved = {(status.source or status.volume, status.node) for status in statuses.values() if status.schedule}
    for service in (service for service in view.all(SERVICES) if not is_helper(service.name)):
        row, has_policy = BackupStatus(id="", service=service.name, stack=service.stack), bool(service.spec.backup)
        for data in {(data.source, data.claim.node_id): data for data in written_data(view, service)}.values():
            name, node, status = data.source, data.claim.node_name, statuses.get(data.name)
            left_out = data.omission.value if data.omission and has_policy else ""
            is_listed = (name, node) in saved or (status is not None and not status.schedule and not left_out)
            is_listed |= status is not None and status.is_cluster
            if not is_listed and (left_out or not (data.claim.is_void or is_system_path(name))):
                row_id = name if status is None else f"{name}@{node}"  # another node's volume of the same name
                yield replace(row, id=row_id, volume=name, node=node, left_out=left_out)
        elsewhere = {record.source: record.omission for record in service.mounts.written if not record.is_on_disk}
        for name, omission in elsewhere.items() if has_policy else ():
            yield replace(row, id=f"{name}@", volume=name, left_out=str(omission))


def _with_work(view: StoreView, ref: str, work: BackupWork) -> Iterator[BackupSubject]:
    """Yield the subjects of a requested run. A directory that has always been left out has nothing to verify."""
    for covered in _covered_by(view, ref):
        status = view.get(BACKUPS, covered.id)
        if work is BackupWork.BACKUP or status is None or status.latest or not status.left_out:
            yield covered


def _covered_by(view: StoreView, ref: str) -> list[BackupSubject]:
    """Return what is backed up for the service `ref`, or the swarm's state in each target if `ref` is empty.

    Raises SwarmError if nothing is backed up.
    """
    covered = coverage(view).values()
    if not ref:
        if not current_caller().is_admin:
            raise current_caller().denied("back up the swarm's state", Role.ADMIN)
        states = [subject for subject in covered if subject.claim is None]
        if found := [state for state in states if not state.problem] or states:
            return found
        raise precondition("there is no writable backup target: see `swarmpy backup target ls`")
    service = find_service(view, ref)
    if service.spec.backup is None:
        fix = f"run `swarmpy service update --backup-schedule @daily {service.name}`"
        raise precondition(f"service {service.name} has no backup settings: {fix}")
    written = list(written_data(view, service))
    places = {(data.source, data.claim.node_id) for data in written if not data.omission}
    if found := [subject for subject in covered if subject.claim and (subject.source, subject.claim.node_id) in places]:
        return found
    if written and not places:
        raise precondition(f"the backups of {service.name} leave out all that it writes to: see `swarmpy backup ls`")
    raise precondition(f"service {service.name} has no data yet: wait until one of its tasks has started")


def _covered_volume(view: StoreView, volume: str) -> BackupSubject | None:
    return next((subject for subject in coverage(view).values() if subject.claim and subject.name == volume), None)


def _check_backups_are_unused(view: StoreView, volume: str, target: BackupTarget) -> None:
    """Raise if a service still backs up the volume to this target, or a restore is reading the volume's backups.

    A service does not count if its backups are blocked because another stack has backups under the same volume name.
    Deleting those backups is what unblocks it.
    """
    if (covered := coverage(view).get(volume)) is not None and covered.target and covered.target.id == target.id:
        fix = f"run `swarmpy service update --backup-schedule none {covered.service_name}` first"
        raise precondition(f"service {covered.service_name} still has volume {volume} backed up: {fix}")
    if any(
        backup.volume == volume
        for transfer in view.all(VOLUME_TRANSFERS)
        if not transfer.has_ended
        for backup in transfer.backups
    ):
        raise precondition(f"a backup of volume {volume} is being restored: see `swarmpy volume transfers`")


def _state_keep_s(request: pb.AddTargetRequest | pb.UpdateTargetRequest, stored_s: float | None) -> float | None:
    if not request.HasField("state_keep_s"):
        return stored_s
    if not 0 <= request.state_keep_s < math.inf:
        raise invalid("the retention of the swarm's state must be a duration, or 0 for forever")
    return request.state_keep_s


def _checked(access: TargetAccess) -> TargetAccess:
    access = replace(access, url=access.url.rstrip("/"))
    check_credentials(access.url, access.credentials)
    check_recovery_key(access.recovery_key)
    return access


def _check_new_target(view: StoreView, name: str, url: str) -> None:
    if view.count(BACKUP_TARGETS, "name", name):
        message = f"backup target {name} already exists: choose another name, or use `swarmpy backup target update`"
        raise SwarmError(Code.ALREADY_EXISTS, message)
    if len(view.all(BACKUP_TARGETS)) >= MAX_TARGETS:
        raise precondition(f"a cluster can have {MAX_TARGETS} backup targets: remove one first")
    _check_url_is_unused(view, url, name)


def _check_url_is_unused(view: StoreView, url: str, name: str) -> None:
    if other := next(
        (target for target in view.all(BACKUP_TARGETS) if target.url == url and target.name != name), None
    ):
        raise SwarmError(Code.ALREADY_EXISTS, f"backup target {other.name} already has this URL: use another path")


def _find_target(view: StoreView, ref: str) -> BackupTarget:
    return find_named(view, BACKUP_TARGETS, ref, least=MIN_SPEC_ID_PREFIX)


def _without_commands(status: BackupStatus) -> BackupStatus:
    """Return a status without its guard's copy of the dump and restore commands, which viewers may not read."""
    return replace(status, guard=status.guard and BackupGuard(holds=status.guard.holds))


def _list_response(statuses: Iterable[BackupStatus]) -> pb.ListBackupsResponse:
    response = pb.ListBackupsResponse()
    for status in sorted(statuses, key=lambda status: (status.source or status.volume, status.target, status.node)):
        fill(response.backups.add(), _without_commands(status))
    return response
