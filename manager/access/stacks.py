"""The stack that a stored row belongs to."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from swarmpy.manager.store import tables
from swarmpy.manager.store.tables import Table
from swarmpy.manager.store.view import StoreView
from swarmpy.model.config import Config
from swarmpy.model.history import DeployRecord
from swarmpy.model.network import Network
from swarmpy.model.payloads import Payload, split_payload_id
from swarmpy.model.secret import Secret
from swarmpy.model.service import Service
from swarmpy.model.spec import STACK_LABEL
from swarmpy.model.volume_claim import VolumeClaim

LABELED_TABLES: Final[frozenset[Table[Any]]] = frozenset(
    {tables.SERVICES, tables.NETWORKS, tables.CONFIGS, tables.SECRETS}
)
"""Tables whose rows name their stack in a label."""

SERVICE_ID_OF: Final[Mapping[Table[Any], Callable[[Any], str]]] = {
    tables.TASKS: lambda task: task.service_id,
    tables.SERVICE_VERSIONS: lambda version: version.service_id,
    tables.SERVICE_HISTORY: lambda entry: entry.service_id,
}
"""Tables whose rows belong to a service, each with the function that returns the service's id."""


def stack_of(row: Service | Network | Config | Secret) -> str:
    """Return the name of the row's stack, or "" if it belongs to none."""
    return row.spec.labels.get(STACK_LABEL, "")


def stack_of_service(view: StoreView, service_id: str) -> str | None:
    """Return a service's stack, also while the tasks of a removed service stop. None if nothing is left of it."""
    service = view.get(tables.SERVICES, service_id)
    if service is not None:
        return stack_of(service)
    versions = view.find(tables.SERVICE_VERSIONS, "service_id", service_id)
    latest = max(versions, key=lambda version: version.number, default=None)
    return None if latest is None else latest.labels.get(STACK_LABEL, "")


def owning_stack(view: StoreView, table: Table[Any], row: Any) -> str | None:
    """Return the stack of any row: "" if it is outside all stacks, None if it belongs to the cluster itself."""
    if table in LABELED_TABLES:
        return stack_of(row)
    if table in SERVICE_ID_OF:
        return stack_of_service(view, SERVICE_ID_OF[table](row))
    if isinstance(row, DeployRecord):
        return row.stack
    owner: Service | Config | Secret | None = None
    if isinstance(row, Payload):
        object_id = split_payload_id(row.id)[0]
        owner = view.get(tables.SECRETS, object_id) or view.get(tables.CONFIGS, object_id)
    elif isinstance(row, VolumeClaim):
        owner = next(iter(view.find(tables.SERVICES, "name", row.service)), None)
    return None if owner is None else stack_of(owner)
