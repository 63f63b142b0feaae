"""Updates of one service that need a backup first. The leader carries each out as a deploy of only that service.

The client repeats its request until the deploy has stored the spec, so that it never takes the old version for the
updated one. The update continues without its client.
"""

from __future__ import annotations

from hashlib import sha256

from swarmpy.errors import precondition
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.api.preconditions import check_version
from swarmpy.manager.api.resolve import find_service
from swarmpy.manager.backups.coverage import coverage
from swarmpy.manager.deploys.ordering import begin_deploy, supersede_running
from swarmpy.manager.store.tables import STAGED_SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.data_users import DataUsers
from swarmpy.manager.volumes.location import has_data_rules
from swarmpy.model.access.users import Role
from swarmpy.model.deploys.deploy_run import (
    DeployEventKind,
    DeployPhase,
    DeployRun,
    DesiredService,
    StagedService,
    staged_id,
)
from swarmpy.model.deploys.stack_deploy import DeployedService, DeployTicket, StackDeploy
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.update_defaults import has_new_image_for_data
from swarmpy.util.ids import new_id


class BackupNeededError(Exception):
    """Aborts an update that has passed its checks, but must follow a backup. It holds the change to make instead."""


def needs_backup(view: StoreView, service: Service, spec: ServiceSpec) -> bool:
    """Return whether an update gives a new third-party image access to data that has backups."""
    is_allowed = current_caller().may(Role.DEPLOYER, service.stack)  # anyone else can only roll back
    if not (is_allowed and has_new_image_for_data(service.spec, spec) and has_data_rules(view)):
        return False
    owners = (data.service for data in coverage(view).values() if data.target and service.stack in data.stacks)
    return any(DataUsers(view, ()).may_use(spec, owner) for owner in owners if owner)


def update_id(request_id: str) -> str:
    """Return the id of a request's deploy, by which a repeated request finds it."""
    return new_id(lambda size: sha256(f"{current_caller().token_id}/{request_id}".encode()).digest()[:size])


def begin_update(
    request_id: str, service: Service, desired: DesiredService, allows_regressions: bool, now_s: float, tx: Transaction
) -> None:
    """Store the deploy of an update, and stop the running deploys that it overlaps."""
    caller, name, stack, deploy_id = current_caller(), service.name, service.stack, update_id(request_id)
    run = DeployRun(DeployPhase.APPLYING, caller.token_id, caller.source, allows_regressions=allows_regressions)
    deploy = StackDeploy(
        id=deploy_id,
        stack=stack,
        ticket=DeployTicket(tx.revision - 1, now_s),
        user=caller.user,
        subject=f"update {name}",
        services=(DeployedService(name),),
        is_partial=True,
        created_at=now_s,
        updated_at=now_s,
        run=run,
    )
    check_version(f"service {name}", service.version, find_service(tx, service.id).spec_revision)
    supersede_running(tx, deploy, now_s)
    tx.create(STAGED_SERVICES, StagedService(staged_id(deploy_id, name), deploy_id, stack, name, desired))
    begin_deploy(tx, deploy)


def update_progress(deploy: StackDeploy) -> tuple[list[str], str]:
    """Return an update's warnings, and what it waits for until its spec is stored. Raises if it has failed instead."""
    assert deploy.run is not None
    (entry,), events = deploy.services, deploy.run.events
    if entry.is_changed:
        return [event.note for event in events if event.kind is DeployEventKind.WARNING], ""
    if not deploy.is_active:
        cause = next((event.note for event in events if event.kind is DeployEventKind.REFUSED), deploy.message)
        raise precondition(f"the update of service {entry.name} was not made: {cause}")
    return [], deploy.run.waits_for or "waits for a backup"
