"""Whether the secrets, configs and networks of an earlier spec still exist and are current."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.errors import precondition
from swarmpy.manager.store.tables import CONFIGS, NETWORKS, SECRETS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.payloads import split_payload_id
from swarmpy.model.spec import FileReference, ServiceSpec, cluster_network_ids


def check_restorable(view: StoreView, spec: ServiceSpec, description: str) -> None:
    """Reject a spec that refers to a removed object. History does not prevent the removal, as Docker would not."""
    missing = [f"{noun} {reference.source}" for noun, reference in _files(spec) if not _newest_payload(view, reference)]
    missing += [f"network {one}" for one in cluster_network_ids(spec.task.networks) if view.get(NETWORKS, one) is None]
    if missing:
        raise precondition(
            f"{description} cannot be restored because {missing[0]} was removed: deploy the earlier Compose file, or "
            "use `swarmpy service update`"
        )


def outdated_data_warnings(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """Yield a warning for each secret or config whose earlier data a restored spec uses, such as a revoked password."""
    for noun, reference in _files(spec):
        if reference.payload != _newest_payload(view, reference):
            number = split_payload_id(reference.payload)[1]
            yield f"the tasks get version {number} of {noun} {reference.source}, which is not its latest"


def _files(spec: ServiceSpec) -> list[tuple[str, FileReference]]:
    container = spec.task.container
    return [*(("secret", one) for one in container.secrets), *(("config", one) for one in container.configs)]


def _newest_payload(view: StoreView, reference: FileReference) -> str:
    """Return the latest data version of a referenced secret or config; empty if it was removed."""
    object_id = split_payload_id(reference.payload)[0]
    row = view.get(SECRETS, object_id) or view.get(CONFIGS, object_id)
    return "" if row is None else row.payload
