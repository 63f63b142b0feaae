"""Registry credentials for pulling a service's image: passed on create or update, and stored with each version."""

from __future__ import annotations

import msgspec

from swarmpy.errors import invalid
from swarmpy.manager.store.tables import SERVICE_HISTORY, SERVICE_VERSIONS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.deploys.history import HistoryEntry
from swarmpy.model.spec.service_spec import ServiceSpec, TaskSpec
from swarmpy.model.workload.service import RegistryAuth, ServiceVersion
from swarmpy.registry.reference import parse_reference


def check_credentials(spec: ServiceSpec, auth: RegistryAuth | None) -> None:
    """Raise INVALID_ARGUMENT for an invalid image reference, and for credentials that are for another registry."""
    registry = _registry_of(spec.task)
    if auth is None:
        return
    if not registry:
        raise invalid(f"service {spec.name} has no image, so it needs no registry credentials")
    if auth.registry != registry:
        raise invalid(f"the image of service {spec.name} is in {registry}, but the credentials are for {auth.registry}")


def inherited_credentials(view: StoreView, service_id: str, spec: ServiceSpec) -> RegistryAuth | None:
    """Return the service's latest credentials for its image's registry, for an update that supplies none."""
    return stored_credentials(view, service_id).get(_registry_of(spec.task))


def stored_credentials(view: StoreView, service_id: str) -> dict[str, RegistryAuth]:
    """Return the service's latest credentials for each registry."""
    versions: list[ServiceVersion | HistoryEntry] = [
        *view.find(SERVICE_VERSIONS, "service_id", service_id),
        *view.find(SERVICE_HISTORY, "service_id", service_id),
    ]
    found: dict[str, RegistryAuth] = {}
    for version in sorted(versions, key=lambda v: v.number, reverse=True):
        if version.pull_auth is not None:
            found.setdefault(version.pull_auth.registry, version.pull_auth)
    return found


def update_credentials(tx: Transaction, service_id: str, auth: RegistryAuth) -> None:
    """Put new credentials into every version whose image is in their registry.

    Tasks of older versions may still have to pull their image: while an update is paused, and when it is rolled back.
    """
    for version in list(tx.find(SERVICE_VERSIONS, "service_id", service_id)):
        if version.pull_auth != auth and _registry_of(version.task) == auth.registry:
            tx.update(SERVICE_VERSIONS, msgspec.structs.replace(version, pull_auth=auth))


def _registry_of(task: TaskSpec) -> str:
    """Return the registry of the image; plain processes have none."""
    image = task.container.image
    return parse_reference(image).domain if image else ""
