"""Staging a deploy's services, and committing it for the leader to carry out. No service changes before the commit."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec
from msgspec.structs import replace

from swarmpy.compose.order import StackService
from swarmpy.compose.plan import deploy_digest, deploy_order
from swarmpy.errors import Code, InvalidSpecError, SwarmError, invalid, precondition
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.deploys.ordering import check_no_later, supersede_running
from swarmpy.manager.deploys.steps import with_events, with_run
from swarmpy.manager.policy.restore_points import stack_deploys
from swarmpy.manager.store.tables import SERVICES, STACK_DEPLOYS, STAGED_SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.deploys.deploy_limits import check_deploy_size
from swarmpy.model.deploys.deploy_run import (
    DeployEventKind,
    DeployPhase,
    DeployRun,
    DesiredService,
    StackObject,
    StagedService,
    staged_id,
)
from swarmpy.model.deploys.stack_deploy import StackDeploy
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.validate import validate_service
from swarmpy.model.workload.helper_services import is_helper


def stage_services(
    tx: Transaction, deploy: StackDeploy, caller: Principal, services: Sequence[DesiredService], now_s: float
) -> None:
    """Store the specs that a deploy is to apply.

    Raises:
        SwarmError: INVALID_ARGUMENT, RESOURCE_EXHAUSTED, or as `commit_deploy`.
    """
    size_bytes, names = _staging_run(tx, deploy, caller).staged_bytes, {entry.name for entry in deploy.services}
    for desired in services:
        spec = desired.spec
        if spec.name not in names or spec.labels.get(STACK_LABEL) != deploy.stack or is_helper(spec.name):
            raise invalid(
                f"service {spec.name} is not part of this deploy, or lacks the label {STACK_LABEL}={deploy.stack}"
            )
        if problems := validate_service(spec):
            raise InvalidSpecError(problems)
        row = StagedService(staged_id(deploy.id, spec.name), deploy.id, deploy.stack, spec.name, desired)
        if tx.get(STAGED_SERVICES, row.id) is not None:
            raise invalid(f"service {spec.name} is staged twice: give each service of a deploy its own name")
        size_bytes += len(msgspec.msgpack.encode(desired))
        tx.create(STAGED_SERVICES, row)
    check_deploy_size(deploy.stack, len(names), size_bytes)
    tx.update(STACK_DEPLOYS, replace(with_run(deploy, staged_bytes=size_bytes), updated_at=now_s))


def commit_deploy(
    tx: Transaction,
    deploy: StackDeploy,
    caller: Principal,
    unused: Sequence[StackObject],
    now_s: float,
    *,
    prune: bool,
    skips_backup: bool = False,
    allows_regressions: bool = False,
) -> StackDeploy:
    """Hand a deploy to the leader to carry out, and supersede the earlier deploys that it overlaps.

    Raises:
        SwarmError: OUT_OF_SEQUENCE if a later deploy has begun; PERMISSION_DENIED if another caller began this one.
    """
    _staging_run(tx, deploy, caller)
    staged = {row.name: row.desired for row in tx.find(STAGED_SERVICES, "deploy_id", deploy.id) if row.desired}
    entries = {entry.name: entry for entry in deploy.services}
    if missing := [name for name in entries if name not in staged]:
        raise precondition(f"service {missing[0]} has not been staged, so the deploy cannot be committed")
    existing = {
        service.name: service for service in tx.find(SERVICES, "stack", deploy.stack) if service.stack == deploy.stack
    }
    services = [
        StackService(name, staged[name].spec, tuple(other for other in staged[name].after if other in entries))
        for name in entries
    ]
    others = {*(existing if prune else ()), *_returning_services(tx, deploy, prune=prune)}
    pruned = sorted(name for name in others if name not in entries and not is_helper(name))
    digest = deploy_digest(services)
    supersede_running(tx, deploy, now_s)
    deploy = replace(deploy, services=tuple(entries[service.short] for service in deploy_order(services, existing)))
    run: dict[str, object] = {
        "phase": DeployPhase.APPLYING,
        "digest": digest,
        "pruned": tuple(pruned),
        "unused": tuple(unused),
    }
    deploy = with_run(with_events(deploy, now_s), skips_backup=skips_backup, allows_regressions=allows_regressions)
    return tx.update(STACK_DEPLOYS, with_run(deploy, **run))


def _returning_services(tx: Transaction, deploy: StackDeploy, *, prune: bool) -> Iterator[str]:
    """Yield the removed services that another deploy's undo may recreate after this deploy's checks have run.

    If this deploy includes the replacement of such a service, it must remove the old service again. Otherwise both
    services would write to the same data.
    """
    names = {entry.name for entry in deploy.services}
    for other in stack_deploys(tx, deploy.stack):
        if other.run is not None and (other.is_active or other.ended_at >= deploy.ticket.issued_at):
            removals = (event for event in other.run.events if event.kind is DeployEventKind.REMOVED)
            yield from (event.name for event in removals if prune or event.successor in names)


def _staging_run(tx: Transaction, deploy: StackDeploy, caller: Principal) -> DeployRun:
    # The specs are written with the rights of whoever began the deploy, so no one else may supply them.
    if deploy.run is None or deploy.run.token_id != caller.token_id:
        raise SwarmError(Code.PERMISSION_DENIED, f"{caller.user} did not begin this deploy: start one of your own")
    check_no_later(tx, deploy, ())
    if not deploy.is_staging:
        reason = deploy.message or "it has been committed"
        raise SwarmError(Code.OUT_OF_SEQUENCE, f"this deploy accepts no more changes: {reason}; deploy again")
    return deploy.run
