"""The writes that the leader makes for a deploy. They pass the same checks as API calls by the user who deployed."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.access.authentication import deploy_author
from swarmpy.manager.access.caller import acting_as
from swarmpy.manager.access.visibility import unfiltered
from swarmpy.manager.api.configs_secrets import remove_config_or_secret
from swarmpy.manager.api.credentials import inherited_credentials
from swarmpy.manager.api.deploy_records import mark_undone
from swarmpy.manager.api.networks import remove_network
from swarmpy.manager.api.restorable import check_restorable
from swarmpy.manager.api.route_moves import SubPaths, dropped_sub_paths, offer_routes, spec_after_rollback
from swarmpy.manager.api.service_checks import service_warnings
from swarmpy.manager.api.service_writes import (
    WriteOptions,
    create_service,
    remove_service,
    restore_spec,
    update_service,
)
from swarmpy.manager.deploys.results import MAX_MESSAGE_LENGTH, find_service, superseded_spec
from swarmpy.manager.deploys.steps import NoWrite, Write, with_events, without_writes
from swarmpy.manager.policy.baseline import record_baseline
from swarmpy.manager.policy.history import spec_digest
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.tables import CONFIGS, SECRETS, SERVICES, STACK_DEPLOYS, STAGED_SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.deploys.deploy_run import DeployEvent, DeployEventKind, DeployPhase, StagedService, staged_id
from swarmpy.model.deploys.stack_deploy import StackDeploy
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import RegistryAuth, Service
from swarmpy.model.workload.verdict import Baseline
from swarmpy.rpc.policy import PACKAGE
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id

MAX_WARNINGS: Final = 200
"""The most warnings that a deploy stores, so that its row stays small."""
_MAX_BATCH_ROWS: Final = MAX_CHANGES - 30
"""The rows that a transaction's writes may change. The rest is left for the deploy's row and its audit records."""
_METHODS: Final = {
    DeployEventKind.CREATED: "CreateService",
    DeployEventKind.REMOVED: "RemoveService",
    **dict.fromkeys(
        (DeployEventKind.ROLLED_BACK, DeployEventKind.DISCARDED, DeployEventKind.RECREATED), "RollbackStack"
    ),
}
"""The RPC that each kind of write counts as, for permission checks and the audit log. Any other write of a service
counts as a service update."""
_SERVICE_KEEPING: Final = (DeployEventKind.KEPT, DeployEventKind.RETRIED, DeployEventKind.PROTECTED)


class DeployWriter:
    """Makes the store writes of a stack deploy.

    Each write shares a transaction with the event that records it, so a new leader never repeats or skips a step.
    """

    def __init__(self, store: ApiStore, clock: Clock, random_bytes: RandomBytes) -> None:
        self._store, self._clock, self._random_bytes = store, clock, random_bytes

    async def apply(self, deploy: StackDeploy, write: Write) -> None:
        event = write.event
        is_pruning = event.kind is DeployEventKind.PRUNED
        method = f"Remove{event.note.capitalize()}" if is_pruning else _METHODS.get(event.kind, "UpdateService")
        with acting_as(deploy_author(unfiltered(self._store.view()), deploy, f"{PACKAGE}Control/{method}")):
            await self._store.update(partial(self._change, deploy, write))

    def _change(self, deploy: StackDeploy, write: Write, tx: Transaction) -> None:
        if tx.get(STACK_DEPLOYS, deploy.id) != deploy:
            raise SwarmError(
                Code.OUT_OF_SEQUENCE,
                f"the deploy of stack {deploy.stack} was modified concurrently, so its next step was not applied",
            )
        rows = 0
        for step in (write, *write.followers):
            if isinstance(step, NoWrite):
                deploy = without_writes(deploy, self._clock.now(), step)
                continue
            deploy, rows_before = self._make_write(tx, deploy, step), rows
            rows = len(tx.changes())
            if tx.is_full or rows + (rows - rows_before) > _MAX_BATCH_ROWS:
                break
        tx.update(STACK_DEPLOYS, deploy)

    def _make_write(self, tx: Transaction, deploy: StackDeploy, write: Write) -> StackDeploy:
        """Make one write, and return the deploy with its events."""
        assert deploy.run is not None
        event, events = write.event, list[DeployEvent]()
        warnings: list[str] = []
        if event.kind is DeployEventKind.PRUNED:
            _prune(tx, event)
        else:
            old = find_service(tx, deploy.stack, event.name)
            auth = inherited_credentials(tx, old.id, old.spec) if old is not None and write.spec is None else None
            baseline = None if old is None or write.spec else record_baseline(tx, old, old.spec, self._clock.now())
            if old is not None:
                offer_routes(tx, old, write.spec, _coming_specs(tx, deploy))
            new, warnings = self._change_service(tx, deploy, write, old)
            event = replace(event, service_id=new.id if new is not None else event.service_id)
            if event.kind is DeployEventKind.UPDATED and old and new and old.spec == new.spec:
                # The submitted spec equals the stored spec once its references are resolved.
                event = replace(event, kind=DeployEventKind.KEPT)
            if deploy.run.phase is DeployPhase.APPLYING and event.kind not in _SERVICE_KEEPING:
                _keep_for_undo(tx, deploy, old, new, auth, baseline)
        for holder in write.route_holders:
            note = f"a route conflicts with {event.name}"
            if event.kind is not DeployEventKind.ROLLED_BACK:  # the undo must still know what it did to the holder
                events.append(DeployEvent(DeployEventKind.RELEASED, holder.name, holder.id, note, event.name))
            _keep_for_undo(tx, deploy, holder, tx.get(SERVICES, holder.id))
        capacity = MAX_WARNINGS - sum(event.kind is DeployEventKind.WARNING for event in deploy.run.events)
        noted = (
            DeployEvent(DeployEventKind.WARNING, event.name, note=text[:MAX_MESSAGE_LENGTH])
            for text in warnings[:capacity]
        )
        return with_events(deploy, self._clock.now(), *events, event, *noted)

    def _change_service(
        self, tx: Transaction, deploy: StackDeploy, write: Write, old: Service | None
    ) -> tuple[Service | None, list[str]]:
        """Return the service after the write, and the warnings."""
        assert deploy.run is not None
        kind, spec, now_s = write.event.kind, write.spec, self._clock.now()
        if spec is None:
            if old is not None:
                remove_service(tx, old, deploy.run.digest, now_s)
            return None, []
        staged = tx.get(STAGED_SERVICES, staged_id(deploy.id, write.event.name))
        assert staged is not None
        options = WriteOptions(
            deploy_id=deploy.run.digest, take_routes=bool(write.route_holders), baseline=write.baseline
        )
        if kind is DeployEventKind.ROLLED_BACK and old is not None:
            check_restorable(tx, spec, f"service {old.name}")
            if deploy.restore is not None and not deploy.copied_stack:
                mark_undone(tx, old.id)
            return restore_spec(tx, old, spec, now_s, sub_paths=_sub_paths(tx, deploy) if spec.routes else {}), []
        if kind is DeployEventKind.RECREATED:
            options = options._replace(auth=staged.before_auth)
            spec = spec_after_rollback(tx, None, spec, _sub_paths(tx, deploy))
        elif kind not in (DeployEventKind.RELEASED, DeployEventKind.PROTECTED) and staged.desired is not None:
            options = options._replace(auth=staged.desired.auth, source=staged.desired.source)
        if deploy.run.is_update and old is not None and old.spec_revision != deploy.services[0].spec_revision:
            raise precondition("the service was changed during the backup: repeat the update")
        if old is None:
            new, warnings = create_service(tx, new_id(self._random_bytes), spec, options, now_s)
        else:
            new, warnings = update_service(tx, old, spec, options, now_s)
        is_quiet = kind in (DeployEventKind.KEPT, DeployEventKind.PROTECTED)
        return new, [] if is_quiet else [*warnings, *service_warnings(self._store.view(), new.spec)]


def _coming_specs(tx: Transaction, deploy: StackDeploy) -> Iterator[ServiceSpec]:
    """Yield the specs that a deploy is giving to its services, or is restoring."""
    is_undoing = deploy.run is not None and deploy.run.phase is DeployPhase.UNDOING
    for row in tx.find(STAGED_SERVICES, "deploy_id", deploy.id):
        if spec := row.before if is_undoing else row.desired and row.desired.spec:
            yield spec


def _sub_paths(tx: Transaction, deploy: StackDeploy) -> SubPaths:
    """Return the restricted routes that a deploy has added, and that its undo would drop."""
    if deploy.run is None or deploy.run.phase is not DeployPhase.UNDOING:
        return {}
    rows = (row for row in tx.find(STAGED_SERVICES, "deploy_id", deploy.id) if row.digest)
    return dropped_sub_paths([(row.desired.spec if row.desired else None, row.before) for row in rows])


def _keep_for_undo(
    tx: Transaction,
    deploy: StackDeploy,
    old: Service | None,
    new: Service | None,
    auth: RegistryAuth | None = None,
    baseline: Baseline | None = None,
) -> None:
    """Store what is needed to undo a deploy's change to a service.

    That includes the spec from before the deploy first changed the service, and the digest of the current spec.
    """
    if (service := new or old) is None:
        return
    row = tx.get(STAGED_SERVICES, staged_id(deploy.id, service.name))
    staged = row or StagedService(staged_id(deploy.id, service.name), deploy.id, deploy.stack, service.name)
    if old is not None and not staged.digest:
        # Prefer `new.previous_spec` to `old.spec`: the update to `old.spec` may have failed, whereas `previous_spec`
        # never holds a failed spec.
        before = old.spec if new is None else superseded_spec(tx, deploy, old) or new.previous_spec
        staged = replace(staged, before=before)
    staged = replace(
        staged,
        before_auth=auth,
        baseline=baseline,
        digest=spec_digest(service.spec),
        replicas=service.spec.mode.replicas,
    )
    (tx.create if row is None else tx.update)(STAGED_SERVICES, staged)


def _prune(tx: Transaction, event: DeployEvent) -> None:
    if event.note == SECRETS.noun:
        remove_config_or_secret(tx, SECRETS, event.name)
    elif event.note == CONFIGS.noun:
        remove_config_or_secret(tx, CONFIGS, event.name)
    else:
        remove_network(tx, event.name)
