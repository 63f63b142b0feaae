"""The writes of a dry run, made on an overlay of the store that is then discarded."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from swarmpy.compose.plan import without_ports
from swarmpy.manager.access.admission import check_changes
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.quotas import quota_violations
from swarmpy.manager.access.visibility import FilteredView
from swarmpy.manager.api.payloads import encrypt_if_secret
from swarmpy.manager.api.service_writes import WriteOptions, create_service, remove_service, update_service
from swarmpy.manager.deploys.results import find_service
from swarmpy.manager.store.limits import StoreLimits
from swarmpy.manager.store.overlay import PendingWritesView
from swarmpy.manager.store.tables import CONFIGS, NETWORKS, PAYLOADS, SECRETS, SERVICES, SWARM_IMAGES, Table
from swarmpy.manager.store.transaction import OverlayTransaction, Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.deploys.quota import QuotaViolation
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.payloads import Payload
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.spec.swarm_image import SwarmImage
from swarmpy.model.workload.route_claims import conflicting_services
from swarmpy.model.workload.service import Service

R = TypeVar("R")

_DEPLOY_ID: Final = "plan"
_SPECS: Final[dict[Table[Any], type[Any]]] = {NETWORKS: NetworkSpec, SECRETS: SecretSpec, CONFIGS: ConfigSpec}


class TrialStore:
    """The store of a dry run, whose transactions write to an overlay."""

    def __init__(self, overlay: PendingWritesView) -> None:
        self._overlay = overlay

    def view(self) -> StoreView:
        return self._overlay if (caller := current_caller()).is_admin else FilteredView(self._overlay, caller)

    async def update(self, change: Callable[[Transaction], R], *, request_id: str = "") -> R:
        await asyncio.sleep(0)  # a large stack takes many transactions
        with _transaction(self._overlay) as tx:
            return change(tx)


class TrialWrites:
    """Makes a deploy's writes for the current caller. `view` shows them on top of the store's present rows."""

    def __init__(self, overlay: PendingWritesView, stack: str, now_s: float) -> None:
        self.view, self._stack, self._now_s = overlay, stack, now_s
        self._ids = (f"planned{number}" for number in count())

    def store_object(self, table: Table[Any], spec: Any) -> None:
        """Create a network, secret or config, or update a secret or config. Without data, only its labels change."""
        with _transaction(self.view) as tx:
            row = next(iter(tx.find(table, "name", spec.name)), None)
            if row is None:
                tx.create(table, encrypt_if_secret(tx, table.row(id=next(self._ids), spec=spec), os.urandom))
            elif table is not NETWORKS and spec.data:
                if tx.get(PAYLOADS, row.payload) is None:
                    tx.create(PAYLOADS, Payload(id=row.payload, data=row.spec.data))
                tx.update(table, encrypt_if_secret(tx, replace(row, spec=spec, number=row.number + 1), os.urandom))
            else:
                tx.update(table, replace(row, spec=replace(row.spec, labels=spec.labels)))

    def store_stand_in(self, table: Table[Any], name: str) -> None:
        """Create an empty network, secret or config, if the name is free and belongs to the stack."""
        if name.startswith(f"{self._stack}_") and not self.view.find(table, "name", name):
            self.store_object(table, _SPECS[table](name=name, labels={STACK_LABEL: self._stack}))

    def store_images(self, references: Collection[str]) -> None:
        for reference in references:
            self.put(SWARM_IMAGES, SwarmImage(id=reference, stack=self._stack, pushed_at=1.0))

    def remove_service(self, name: str) -> None:
        with _transaction(self.view) as tx:
            if service := find_service(tx, self._stack, name):
                remove_service(tx, service, _DEPLOY_ID, self._now_s)

    def store_service(self, spec: ServiceSpec, later: Sequence[Service]) -> tuple[list[str], list[QuotaViolation]]:
        """Create or update a service. Return the write's warnings, and how it exceeds the caller's quota.

        Args:
            later: the services that the deploy has yet to update. They give up the ports and routes that `spec` needs.

        Raises:
            SwarmError: the deploy's own write would be refused. Nothing is written.
        """
        caller, ports = current_caller(), [port for port in spec.endpoint.ports if port.published]
        options = WriteOptions(deploy_id=_DEPLOY_ID)
        with _transaction(self.view) as tx:
            for holder in later if ports else ():
                if released := without_ports(holder.spec, ports):
                    update_service(tx, holder, released, options, self._now_s)
            options = options._replace(take_routes=bool(spec.routes and conflicting_services(spec, later)))
            if service := find_service(tx, self._stack, spec.name):
                _, warnings = update_service(tx, service, spec, options, self._now_s)
            else:
                _, warnings = create_service(tx, next(self._ids), spec, options, self._now_s)
            if caller.is_admin:
                return warnings, []
            check_changes(tx, caller, tx.changes())
            return warnings, list(quota_violations(tx, caller, tx.changes()))

    def put(self, table: Table[Any], row: Any) -> None:
        """Store a row without any check, as a control loop or a node's report would."""
        self.view.write(table, row.id, row, self.view.revision)

    def relabel(self, service: Service, labels: dict[str, str]) -> None:
        self.put(SERVICES, replace(service, spec=replace(service.spec, labels=service.spec.labels | labels)))


@contextmanager
def _transaction(overlay: PendingWritesView) -> Iterator[Transaction]:
    tx = OverlayTransaction(overlay, StoreLimits())
    try:
        yield tx
    except BaseException:
        tx.rollback()
        raise
    overlay.revision = tx.revision
