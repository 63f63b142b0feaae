"""The stack that a stored row belongs to."""

from __future__ import annotations

from typing import Any

from swarmpy.manager.store import tables
from swarmpy.manager.store.tables import Scope, Table
from swarmpy.manager.store.view import StoreView
from swarmpy.model.deploys.history import DeployRecord
from swarmpy.model.networking.network import Network
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.payloads import Payload, split_payload_id
from swarmpy.model.spec.secret import Secret
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.workload.service import Service


def stack_of(row: Service | Network | Config | Secret) -> str:
    """Return the name of the row's stack, or "" if it belongs to none."""
    return row.spec.labels.get(STACK_LABEL, "")


def stack_of_service(view: StoreView, service_id: str) -> str | None:
    """Return a service's stack, even if the service was removed and its tasks are still stopping.

    Return None if the store has no trace of the service.
    """
    service = view.get(tables.SERVICES, service_id)
    if service is not None:
        return stack_of(service)
    versions = view.find(tables.SERVICE_VERSIONS, "service_id", service_id)
    latest = max(versions, key=lambda version: version.number, default=None)
    return None if latest is None else latest.labels.get(STACK_LABEL, "")


def owning_stack(view: StoreView, table: Table[Any], row: Any) -> str | None:
    """Return the stack of any row: "" if it is outside all stacks, None if it belongs to the cluster itself."""
    if table.scope is Scope.STACK:
        return stack_of(row)
    if table.scope is Scope.SERVICE:
        return stack_of_service(view, row.service_id)
    if table.owner is not None:
        return table.owner.stack_of(row)
    if isinstance(row, DeployRecord):
        return row.stack
    owner: Service | Config | Secret | None = None
    if isinstance(row, Payload):
        object_id = split_payload_id(row.id)[0]
        owner = view.get(tables.SECRETS, object_id) or view.get(tables.CONFIGS, object_id)
    elif isinstance(row, VolumeClaim):
        owner = next(iter(view.find(tables.SERVICES, "name", row.service)), None)
    return None if owner is None else stack_of(owner)
