"""Payloads (the data of configs and secrets): which version a service's tasks get, and which nodes may fetch it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import msgspec

from swarmpy.api.v1 import payloads_pb2 as pb
from swarmpy.api.v1 import payloads_pb2_grpc
from swarmpy.errors import Code, SwarmError, not_found, precondition
from swarmpy.manager.api.resolve import find_referenced
from swarmpy.manager.policy.routes import find_dns_secret
from swarmpy.manager.store.data_key import ensure_data_key
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CONFIGS, PAYLOADS, SECRETS, SERVICE_VERSIONS, TASKS, Table
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.payloads import file_references, unpinned
from swarmpy.model.spec.secret import Secret
from swarmpy.model.spec.service_spec import FileReference, ServiceSpec, TaskSpec
from swarmpy.security import sealing
from swarmpy.util.ids import RandomBytes

T = TypeVar("T", bound=Config | Secret)


def pin_payloads(view: StoreView, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with each secret and config pinned to a version; the newest, unless the spec names one.

    Raises:
        SwarmError: NOT_FOUND or INVALID_ARGUMENT for a name; FAILED_PRECONDITION for a version that was removed.
    """
    container = spec.task.container
    if not container.secrets and not container.configs:
        return spec
    changed = msgspec.structs.replace(
        container,
        secrets=tuple(_resolve_reference(view, SECRETS, secret) for secret in container.secrets),
        configs=tuple(_resolve_reference(view, CONFIGS, config) for config in container.configs),
    )
    return msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, container=changed))


def unpin_payloads(spec: ServiceSpec, object_id: str | None = None) -> ServiceSpec:
    """Return the spec with one secret or config (None: all) unpinned, so that it resolves to the newest version."""
    prefix = "" if object_id is None else f"{object_id}."

    def unpin(references: tuple[FileReference, ...]) -> tuple[FileReference, ...]:
        return tuple(
            unpinned(reference) if reference.payload.startswith(prefix) else reference for reference in references
        )

    container = spec.task.container
    changed = msgspec.structs.replace(container, secrets=unpin(container.secrets), configs=unpin(container.configs))
    return msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, container=changed))


def uses_object(task: TaskSpec, object_id: str) -> bool:
    """Return whether a task template uses any version of a secret or config."""
    return any(reference.payload.startswith(f"{object_id}.") for _, reference in file_references(task.container))


def seal(key: bytes, payload: str, data: bytes, random_bytes: RandomBytes) -> bytes:
    """Encrypt `data`, binding the ciphertext to the payload id."""
    return sealing.seal(key, payload, data, random_bytes)


def unseal(key: bytes, payload: str, sealed: bytes) -> bytes:
    """Decrypt a secret's data. Raises CORRUPT if it was encrypted with another key or for another payload."""
    data = sealing.unseal(key, payload, sealed)
    if data is None:
        raise SwarmError(
            Code.CORRUPT, f"cannot decrypt the secret version {payload}: remove the secret and create it again"
        )
    return data


def encrypt_if_secret(tx: Transaction, row: T, random_bytes: RandomBytes) -> T:
    """Return a secret with its data encrypted, or a config unchanged."""
    if not isinstance(row, Secret):
        return row
    data = seal(ensure_data_key(tx, random_bytes), row.payload, row.spec.data, random_bytes)
    return msgspec.structs.replace(row, spec=msgspec.structs.replace(row.spec, data=data))


def read_plaintext(view: StoreView, row: Config | Secret) -> bytes:
    """Return the plaintext data of a config or secret."""
    return unseal(get_cluster(view).data_key, row.payload, row.spec.data) if isinstance(row, Secret) else row.spec.data


class SecretAndConfigDataProvider:
    """Provides config and secret data to the workers that need it."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def get(self, node_id: str, wanted: str) -> bytes:
        """Return a payload's data. Raises NOT_FOUND if it was removed or no task on the node needs it."""
        view = self._store.view()
        object_id = wanted.rpartition(".")[0]
        row = view.get(SECRETS, object_id) or view.get(CONFIGS, object_id)
        # Never send the DNS provider's secret to a node. The API refuses services that use it, but an automatic
        # rollback can restore a spec from before the provider was set.
        if row is not None and row is not find_dns_secret(view) and _is_needed(view, node_id, wanted):
            if wanted == row.payload:
                return read_plaintext(view, row)
            former = view.get(PAYLOADS, wanted)
            if former is not None:
                is_secret = isinstance(row, Secret)
                return unseal(get_cluster(view).data_key, wanted, former.data) if is_secret else former.data
        raise not_found(
            f"cannot fetch the secret or config version {wanted!r}: that version was removed, or no task on this node "
            "uses it"
        )


class PayloadsServicer(payloads_pb2_grpc.PayloadsServicer):
    """Serves workers' requests for config and secret data.

    Args:
        caller: returns the id of the calling node, given the RPC context.
    """

    def __init__(self, payloads: SecretAndConfigDataProvider, caller: Callable[[Any], str]) -> None:
        self._payloads, self._caller = payloads, caller

    async def GetPayload(self, request: pb.GetPayloadRequest, context: Any) -> pb.GetPayloadResponse:  # noqa: N802  # the proto's name
        return pb.GetPayloadResponse(data=self._payloads.get(self._caller(context), request.id))


def _is_needed(view: StoreView, node_id: str, payload_id: str) -> bool:
    tasks = view.find(TASKS, "node_id", node_id)
    versions = {task.service_version_id for task in tasks if not task.state.is_stopped}
    templates = (view.get(SERVICE_VERSIONS, version) for version in versions)
    return any(
        reference.payload == payload_id
        for template in templates
        if template is not None
        for _, reference in file_references(template.task.container)
    )


def _resolve_reference(view: StoreView, table: Table[T], reference: FileReference) -> FileReference:
    row = find_referenced(view, table, reference.source)
    payload = reference.payload or row.payload
    if payload != row.payload and not (payload.startswith(f"{row.id}.") and view.get(PAYLOADS, payload)):
        raise precondition(
            f"the requested version of {table.noun} {reference.source} was removed: remove the {table.noun} from the "
            "service and add it again"
        )
    is_template = bool(row.spec.template_driver) if payload == row.payload else reference.is_template
    return msgspec.structs.replace(reference, source=row.name, payload=payload, is_template=is_template)
