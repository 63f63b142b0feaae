"""Checks that a database dump contains all writes before it is loaded into a new major version, or moved. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise, takewhile
from typing import Final

from swarmpy.errors import precondition
from swarmpy.manager.policy.history import kept_versions
from swarmpy.manager.policy.restore_points import stack_deploys
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.data_users import DataUsers
from swarmpy.manager.volumes.transfers.claims import affected_claims
from swarmpy.manager.volumes.users import is_lost
from swarmpy.manager.volumes.written_data import written_data
from swarmpy.model.deploys.history import VersionOutcome
from swarmpy.model.deploys.stack_deploy import StackDeploy
from swarmpy.model.storage.backup import RestoredBackup
from swarmpy.model.storage.backup_scope import moves_as_dump
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.update_defaults import has_new_image_for_data

_MAX_NAMES: Final = 10


def check_dumps_are_complete(view: StoreView, transfer: VolumeTransfer) -> None:
    """Raise if a restore would load an incomplete database dump into a new image that has never run successfully.

    Such a restore is really a database upgrade. The old data files are still intact, so the user can go back to the
    earlier image and make a complete dump. The same holds for a move between a single server and a cluster.
    """
    if is_lost(view.get(NODES, transfer.old_node_id)):
        return
    if any(claim.is_missing for claim in affected_claims(view, transfer)):
        return
    for backup in transfer.backups:
        if (service := view.get(SERVICES, backup.service_id)) is not None and service.stack:
            _check_move(view, service, backup)
            _check(view, service, backup)


def _check_move(view: StoreView, service: Service, backup: RestoredBackup) -> None:
    """A move's update succeeds with an empty database, so this check must outlast it."""
    moves = (new for new, old in pairwise(kept_versions(view, service)) if moves_as_dump(old.spec, new.spec))
    if (move := next(moves, None)) is None:
        return
    deploys = stack_deploys(view, service.stack)
    moving = (deploy for deploy in deploys if _has_written(deploy, service.name, move.number))
    own_dump = _complete_dump(service, moving)
    if own_dump is not None and own_dump.point.id == backup.point.id:
        return
    short_id = backup.point.short_id
    if backup.point.created_at < move.created_at:
        if not any(deploy.run and backup.point.id in deploy.run.complete_dumps for deploy in deploys):
            raise precondition(
                f"backup {short_id} may lack the last writes from before {service.name} got other volumes. To keep all "
                f"data, stop its clients, deploy only {service.name} with its earlier volumes and then with the new "
                f"ones, and repeat this command. To load that backup anyway, add --backup {short_id}"
            )
    elif not _is_filled_since(view, service, move.created_at):  # only the user knows whether it is meant to start empty
        fix = "find it with `swarmpy backup ls`, and name it with --backup"
        if own_dump is not None:
            fix = f"run `swarmpy volume restore --backup {own_dump.point.short_id} {own_dump.volume}`"
        raise precondition(
            f"backup {short_id} was made after {service.name} got other volumes, into which nothing has been restored. "
            f"To load the dump from before that change, {fix}. To load this later backup, add --backup {short_id}"
        )


def _complete_dump(service: Service, deploys: Iterable[StackDeploy]) -> RestoredBackup | None:
    """Return the dump with all of a service's writes that one of the deploys has made, if any."""
    for run in (deploy.run for deploy in deploys if deploy.run):
        for dump in run.restore_point.backups if run.restore_point else ():
            if dump.service_id == service.id and dump.point.id in run.complete_dumps:
                return dump
    return None


def _is_filled_since(view: StoreView, service: Service, since: float) -> bool:
    """Return whether a node reports that a transfer has filled one of the service's volumes since a Unix time."""
    copies = (data.claim.copy for data in written_data(view, service))
    return any(copy and copy.transfer_id and copy.created_at >= since for copy in copies)


def _check(view: StoreView, service: Service, backup: RestoredBackup) -> None:
    versions = kept_versions(view, service)
    new = list(takewhile(lambda version: not has_new_image_for_data(version.spec, service.spec), versions))
    good = next((version for version in versions if version.outcome is VersionOutcome.COMPLETED), None)
    if good is None or not has_new_image_for_data(good.spec, service.spec):  # for example, after a rollback
        return
    first, stack = new[-1].number, service.stack
    deploys = [deploy for deploy in stack_deploys(view, stack) if _has_written(deploy, service.name, first)]
    runs = [deploy.run for deploy in deploys if deploy.run]
    saved = (entry for run in runs if run.restore_point for entry in run.restore_point.services)
    users = DataUsers(view, saved)
    is_old_up = any(
        task.may_be_serving and task.spec_version < first for task in view.find(TASKS, "service_id", service.id)
    )
    if not (is_old_up and users.has_running_client(service)):
        if any(backup.point.id in run.complete_dumps for run in runs):
            return
        if (own_dump := _complete_dump(service, deploys)) is not None:
            raise precondition(
                f"backup {backup.point.short_id} was not made by the deploy of the new image of {service.name}. To "
                f"load that deploy's dump, which has all writes, run `swarmpy volume restore --backup "
                f"{own_dump.point.short_id} {own_dump.volume}`"
            )
    clients = ", ".join(client.name for client in users.clients(service)[:_MAX_NAMES])
    # The message advises deploying the earlier image, not a rollback: only a deploy ends the failed update, so that the
    # next attempt gets a new restore point.
    raise precondition(
        f"backup {backup.point.short_id} may lack the last writes to volume {backup.volume}: it was not made by the "
        f"deploy of the new image of {service.name}, or other services could write meanwhile. To keep all data, deploy "
        f"its earlier image {good.spec.task.container.image} again, stop the services that can reach it"
        f"{clients and ', such as '}{clients}, deploy only {service.name} with the new image, and repeat this command. "
        f"To load that backup anyway, add --backup {backup.point.short_id}"
    )


def _has_written(deploy: StackDeploy, name: str, spec_version: int) -> bool:
    return any(
        entry.is_changed and (entry.name, entry.spec_version) == (name, spec_version) for entry in deploy.services
    )
