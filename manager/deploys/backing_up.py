"""The first step of a deploy: backing up the data that a new third-party image may migrate. Pure.

The deploy requests the backups as `backup run` does, and stores them as its `RestorePoint`. An update that has not
succeeded may have damaged the data already, so the deploys that follow it keep its restore point:

    deploy                              backup    `stack rollback --with-data` returns to
    wiki:2 migrates, and fails          a         a
    wiki:2.1 fails too                  b         a
    wiki:2.2 succeeds                   c         a
    wiki:3                              d         d
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from swarmpy.compose.plan import STOP_MARGIN_S, DeployAction, takes_data
from swarmpy.errors import Code
from swarmpy.manager.access.authentication import deploy_author
from swarmpy.manager.backups import plan
from swarmpy.manager.backups.coverage import BackupSubject, coverage
from swarmpy.manager.deploys.results import MAX_MESSAGE_LENGTH, finished
from swarmpy.manager.deploys.steps import DeployState, Step, Write, with_events, with_run
from swarmpy.manager.operations import holds
from swarmpy.manager.operations.waits import Operations
from swarmpy.manager.policy.history import earlier_versions
from swarmpy.manager.policy.restore_points import retried_point, stack_deploys
from swarmpy.manager.policy.update_policy import is_rollback_target
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.tables import BACKUPS, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.data_users import DataUsers, stack_services
from swarmpy.manager.volumes.written_data import data_in_use, written_data
from swarmpy.model.deploys.deploy_run import DeployEvent, DeployEventKind
from swarmpy.model.deploys.history import VersionOutcome
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.model.spec.backup_policy import BackupMode
from swarmpy.model.states import TaskState
from swarmpy.model.storage.backup import BackupWork, RestoredBackup
from swarmpy.model.storage.backup_scope import moves_as_dump
from swarmpy.model.storage.changes.protection import keep_backups
from swarmpy.model.storage.engines import find_engine
from swarmpy.model.storage.restore_point import BackupRequest, RestorePoint, SavedService
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.update_defaults import has_new_image_for_data
from swarmpy.util.suppress import suppress_code
from swarmpy.util.units import human_bytes

_SERIES_GAP_S: Final = 30.0


def next_step(state: DeployState) -> Step | None:
    """Return the next step of the backups; None once the deploy may change services."""
    if state.latest or state.run.is_backed_up:
        return None
    updated = [name for name in state.pending if _gets_new_image(state, name)]
    retried = retried_point(state.view, state.deploy.stack, state.pending) or _preceding_point(state)
    if not updated or state.run.skips_backup:
        return None if retried is None else with_run(state.deploy, restore_point=retried, is_backed_up=True)
    services = stack_services(state.view, state.deploy.stack)
    point = RestorePoint(state.deploy.number, tuple(updated), tuple(_saved(state, service) for service in services))
    users, specs = DataUsers(state.view, point.services), [state.desired(name).spec for name in updated]
    with_data = (service for service in services if service.mounts.written)
    owners = [service for service in with_data if any(users.may_use(spec, service) for spec in specs)]
    if not owners and retried is None:
        return None
    return _turn_on_backups(state, owners) or _back_up(state, owners, point, retried)


def _preceding_point(state: DeployState) -> RestorePoint | None:
    """Return the restore point of the single update right before this one, as in `docker stack deploy`."""
    for deploy in stack_deploys(state.view, state.deploy.stack)[1:2] if state.run.is_update else ():
        is_series = not deploy.overlaps(state.deploy) and state.deploy.created_at - deploy.updated_at < _SERIES_GAP_S
        if deploy.run is not None and not deploy.run.digest and is_series:
            return deploy.run.restore_point
    return None


def _gets_new_image(state: DeployState, name: str) -> bool:
    """Return whether a service's data gets a new image or moves as a dump, including data from a pruned service."""
    spec = state.desired(name).spec
    if (service := state.service(name)) is not None:
        return has_new_image_for_data(service.spec, spec) or moves_as_dump(service.spec, spec)
    pruned = filter(None, map(state.service, state.run.pruned))
    return any(takes_data(spec, old.spec) and has_new_image_for_data(old.spec, spec) for old in pruned)


def _saved(state: DeployState, service: Service) -> SavedService:
    """Return the version of a service to record for a later rollback.

    This is normally the current version. If the service's update has not finished, it is the last completed version
    that has the same image, if there is one.
    """
    number, image = service.spec_version, service.spec.task.container.image
    if not is_rollback_target(service):
        good = (
            entry for entry in earlier_versions(state.view, service.id) if entry.outcome is VersionOutcome.COMPLETED
        )
        number = next((entry.number for entry in good if entry.spec.task.container.image == image), number)
    after = state.desired(service.name).after if service.name in state.pending else ()
    return SavedService(service.name, number, image, after)


def _turn_on_backups(state: DeployState, owners: Sequence[Service]) -> Write | None:
    """If the new spec turns on backups, apply only those settings before the new image. This restarts no task."""
    done = {event.name for event in state.run.events if event.kind is DeployEventKind.PROTECTED}
    for service in owners:
        if service.name not in state.pending or service.name in done or state.run.is_update:
            continue
        spec = keep_backups(state.desired(service.name).spec, service.spec)
        if spec is not service.spec and is_rollback_target(service):  # any write would resume a paused update
            return Write(DeployEvent(DeployEventKind.PROTECTED, service.name, service.id), spec)
    return None


def _covered_volumes(state: DeployState, owners: Sequence[Service]) -> dict[str, BackupSubject]:
    """Return the services' volumes and directories that have a backup target, by the name of their backups."""
    sources = {data.source for owner in owners for data in written_data(state.view, owner)}
    return {
        covered.name: covered
        for covered in coverage(state.view).values()
        if covered.source in sources and covered.target and state.deploy.stack in covered.stacks
    }


def _back_up(state: DeployState, owners: Sequence[Service], point: RestorePoint, retried: RestorePoint | None) -> Step:
    volumes = _covered_volumes(state, owners)
    numbers = {request.volume: request.number for request in state.run.backup_requests}
    backups, events, unrequested, waits = [], [], [], []
    for volume, covered in sorted(volumes.items()):
        assert covered.service is not None and covered.target is not None
        status = plan.reconciled(state.view.get(BACKUPS, covered.id), covered, state.now_s)
        has_ended = volume in numbers and status.backup.served >= numbers[volume]
        if has_ended and status.left_out and not status.backup.error:
            note = f"{status.label} was not backed up: {status.omission_error or status.left_out}"
            events.append(DeployEvent(DeployEventKind.WARNING, covered.service_name, note=note))
            continue
        if has_ended and status.backup.ended_at and not status.backup.error and status.latest is not None:
            backup = RestoredBackup(volume, covered.target.id, status.latest, service_id=covered.service.id)
            backups.append(replace(backup, directory=status.directory))
            note = f"backup {status.latest.short_id} in {status.target} ({human_bytes(status.latest.size_bytes)})"
            events.append(DeployEvent(DeployEventKind.BACKED_UP, status.name, note=note))
            continue
        error = covered.problem or ((status.backup.error or "its settings have changed") if has_ended else "")
        wait = Operations(state.view).wait(holds.of_backup(state.view, status, BackupWork.BACKUP), state.now_s)
        if _blocks_repair(state, covered, is_stuck=bool(error or wait)):
            note = f"it is down, so this deploy continues without a new backup of volume {volume}"
            events.append(DeployEvent(DeployEventKind.WARNING, covered.service_name, note=note))
        elif error:
            return _failed(state, volume, covered.service, error)
        else:
            waits.append(f"waits for the backup of volume {volume}{wait and ', which '}{wait}")
            if volume not in numbers:
                unrequested.append(covered)
    if unrequested:
        requests = [(covered, _has_writers(state, point, covered)) for covered in unrequested]
        return _wait_for_scaled_away(state) or partial(_request, state.deploy, requests, state.now_s)
    if waits:
        return state.waiting(waits[0], blocks_detach=True)
    unsaved = volumes.keys() - {backup.volume for backup in backups}
    saved = _sources(volumes, volumes) - _sources(unsaved, volumes)
    clusters = {backup.volume for backup in backups if volumes[backup.volume].is_cluster}
    saved.update(data.source for owner in owners for data in written_data(state.view, owner) if data.name in clusters)
    omitted = (name for name in _written_sources(state, owners) if name not in saved)
    point = replace(point, backups=tuple(backups), omitted=tuple(omitted))
    deploy = _with_point(state, point, retried, events, volumes)
    return with_run(deploy, complete_dumps=_complete_dumps(state, point, volumes))


def _failed(state: DeployState, volume: str, service: Service, error: str) -> StackDeploy:
    fix = "Fix that and try again"
    if service.name in state.pending and state.desired(service.name).spec.backup not in (None, service.spec.backup):
        fix = f"It ran with the deployed backup settings of {service.name}: deploy the new ones without any new image"
    cause = f"the backup of volume {volume} failed: {error[: MAX_MESSAGE_LENGTH // 2]}"
    skip = "use `swarmpy service update --no-backup`" if state.run.is_update else "add --no-backup"
    message = f"{cause}; no service was changed. {fix}, or {skip}"
    return finished(state.deploy, DeployResult.FAILED, message, state.now_s)


def _has_writers(state: DeployState, point: RestorePoint, covered: BackupSubject) -> bool:
    """Return whether a database dump may miss writes by other services that are running or that this deploy starts."""
    owner, users = covered.service, DataUsers(state.view, point.services)
    assert owner is not None
    if covered.policy.mode is not BackupMode.DUMP or owner.name not in point.updated:
        return True
    others = (state.desired(name) for name in state.pending if name != owner.name)
    is_started = any(owner.name not in other.after_healthy and users.may_use(other.spec, owner) for other in others)
    return is_started or users.has_running_client(owner)


def _complete_dumps(state: DeployState, point: RestorePoint, volumes: Mapping[str, BackupSubject]) -> tuple[str, ...]:
    quiet = {request.volume for request in state.run.backup_requests if not request.has_writers}
    backups = (backup for backup in point.backups if backup.volume in quiet)
    return tuple(backup.point.id for backup in backups if not _has_writers(state, point, volumes[backup.volume]))


def _wait_for_scaled_away(state: DeployState) -> StackDeploy | None:
    """Wait for the tasks that `service scale` is still stopping, since a backup must have their last writes."""
    for service in stack_services(state.view, state.deploy.stack):
        tasks = state.view.find(TASKS, "service_id", service.id)
        is_stopping = any(task.desired_state is TaskState.REMOVE and task.occupies_node for task in tasks)
        if is_stopping and not state.has_waited(service.spec.task.container.stop_grace_period_s + STOP_MARGIN_S):
            return state.waiting(f"waits for {service.name} to stop", blocks_detach=True)
    return None


def _blocks_repair(state: DeployState, covered: BackupSubject, *, is_stuck: bool) -> bool:
    """Return whether to skip a volume's backup, because the deploy may be the fix for its service.

    Args:
        is_stuck: the backup has failed, or has to wait.
    """
    service, claim = covered.service, covered.claim
    assert service is not None and claim is not None
    is_changed = service.name in state.pending and state.plan(service.name).action is not DeployAction.KEEP
    if not is_changed and service.name not in state.run.pruned:
        return False
    ready = {task.slot for task in state.view.find(TASKS, "service_id", service.id) if task.is_endpoint}
    if claim.slot not in ready and covered.is_dumped:
        return True  # the dump command could hang on a replica that is not ready
    is_failing = state.judge_current(service).result is DeployResult.FAILED  # it may be ready between two crashes
    return is_stuck and (is_failing or len(ready) < max(service.spec.mode.replicas, 1))


def _request(
    deploy: StackDeploy, volumes: Sequence[tuple[BackupSubject, bool]], now_s: float, tx: Transaction
) -> StackDeploy:
    assert deploy.run is not None
    requests, by_admin = list(deploy.run.backup_requests), _is_by_admin(tx, deploy)
    for covered, has_writers in volumes[: MAX_CHANGES // 2]:  # the next pass requests the others
        status = plan.request(tx, covered, BackupWork.BACKUP, now_s, by_admin=by_admin)
        requests.append(BackupRequest(status.volume, status.backup.requested, has_writers))
    return with_run(deploy, backup_requests=tuple(requests))


def _is_by_admin(view: StoreView, deploy: StackDeploy) -> bool:
    with suppress_code(Code.UNAUTHENTICATED):  # the deploy fails at its next write
        return deploy_author(view, deploy, "").is_admin
    return False


def _sources(names: Iterable[str], volumes: Mapping[str, BackupSubject]) -> set[str]:
    """Return the volumes and paths that the backups with these names stand for."""
    claims = (volumes[name].claim for name in names if name in volumes)
    return {claim.source for claim in claims if claim}


def _written_sources(state: DeployState, owners: Sequence[Service]) -> list[str]:
    """Return the volumes and paths that some services write to, each once."""
    names: list[str] = []
    for service in owners:
        in_use = data_in_use(state.view, service)
        for record in service.mounts.written:
            names += [claim.source for claim, used in in_use.items() if used.source == record.source] or [record.source]
    return list(dict.fromkeys(names))


def _exposed_data(state: DeployState, point: RestorePoint) -> list[str]:
    """Return the volumes without a backup that belong to the updated services, or to the databases that they depend on.

    The new images are likely to migrate these volumes. Those images can reach far more data, which is backed up where
    possible but causes no warning: a new proxy image, for example, is unlikely to migrate anything.
    """
    needed = {name for saved in point.services if saved.name in point.updated for name in saved.after}
    owners, others = list[Service](), list[Service]()
    for service in stack_services(state.view, state.deploy.stack):
        is_exposed = service.name in point.updated or (service.name in needed and find_engine(service.spec) is not None)
        (owners if is_exposed else others).append(service)
    own = set(_written_sources(state, owners)).difference(_written_sources(state, others))
    return [name for name in point.omitted if name in own]


def _with_point(
    state: DeployState,
    point: RestorePoint,
    retried: RestorePoint | None,
    events: Sequence[DeployEvent],
    volumes: Mapping[str, BackupSubject],
) -> StackDeploy:
    notes = []
    saved = _sources(volumes, volumes)
    if unprotected := [name for name in _exposed_data(state, point) if name not in saved]:
        notes.append(
            f"the new image of {', '.join(point.updated)} may migrate data that has no backup: "
            f"{', '.join(unprotected)}. For a way back, set `x-swarmpy.backup` and a target"
        )
    if retried is not None:
        notes.append(f"a rollback with data returns to before deploy {retried.deploy_number}, the first attempt")
        point = _merged(retried, point, volumes)
    warnings = (DeployEvent(DeployEventKind.WARNING, "", note=note[:MAX_MESSAGE_LENGTH]) for note in notes)
    deploy = with_events(state.deploy, state.now_s, *events, *warnings)
    return with_run(deploy, restore_point=point if point.backups else None, is_backed_up=True, backup_requests=())


def _merged(first: RestorePoint, later: RestorePoint, volumes: Mapping[str, BackupSubject]) -> RestorePoint:
    """Return the first attempt's restore point, plus the services and volumes that only the later attempt covers."""
    names = [backup.volume for backup in first.backups]
    known = {*names, *_sources(names, volumes), *first.omitted}
    added = (backup for backup in later.backups if known.isdisjoint(_sources([backup.volume], volumes)))
    return replace(
        first,
        updated=tuple(dict.fromkeys((*first.updated, *later.updated))),
        backups=(*first.backups, *added),
        omitted=(*first.omitted, *(name for name in later.omitted if name not in known)),
    )
