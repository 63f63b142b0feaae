"""Network attachments of services: network names are resolved to ids when a spec is stored."""

from __future__ import annotations

import msgspec

from swarmpy.errors import invalid
from swarmpy.manager.api.resolve import find_referenced
from swarmpy.manager.store.tables import NETWORKS
from swarmpy.manager.store.view import StoreView, get_cluster, require_feature_level
from swarmpy.model import features
from swarmpy.model.network import PREDEFINED
from swarmpy.model.spec import NetworkAttachment, ServiceSpec


def resolve_networks(view: StoreView, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with ids in place of the names of networks.

    Raises:
        SwarmError: NOT_FOUND or INVALID_ARGUMENT for a name; FAILED_PRECONDITION while a manager's release is too old.
    """
    if not spec.task.networks:
        return spec
    check_feature_level(view, "services attached to networks")
    resolved = resolve_attachments(view, spec.task.networks)
    return msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, networks=resolved))


def resolve_attachments(view: StoreView, networks: tuple[NetworkAttachment, ...]) -> tuple[NetworkAttachment, ...]:
    """Return the attachments with network names resolved to ids.

    Raises:
        SwarmError: NOT_FOUND or INVALID_ARGUMENT for a bad name, or for one network attached under two names.
    """
    resolved = tuple(_resolve_attachment(view, attachment) for attachment in networks)
    targets = [attachment.target for attachment in resolved]
    for attachment, given in zip(resolved, networks, strict=True):
        if targets.count(attachment.target) > 1:
            raise invalid(f"network {given.target} is attached twice under different names: remove one")
    return resolved


def check_feature_level(view: StoreView, feature: str, needed: int = features.NETWORKS) -> None:
    """Raise FAILED_PRECONDITION if the cluster's feature level is below `needed`, that is, a manager is too old."""
    require_feature_level(get_cluster(view), feature, needed)


def _resolve_attachment(view: StoreView, attachment: NetworkAttachment) -> NetworkAttachment:
    if attachment.target in PREDEFINED:
        return attachment
    return msgspec.structs.replace(attachment, target=find_referenced(view, NETWORKS, attachment.target).id)
