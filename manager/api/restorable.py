"""Checks that an earlier spec can be restored: the objects that it uses exist, and it changes something."""

from __future__ import annotations

from swarmpy.errors import precondition
from swarmpy.manager.access.admission import confine_rollback
from swarmpy.manager.policy.restored_policy import newest_payload
from swarmpy.manager.store.tables import NETWORKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.deploys.restrictions import keep_restrictions
from swarmpy.model.spec.payloads import file_references
from swarmpy.model.spec.service_spec import ServiceSpec, cluster_network_ids
from swarmpy.model.workload.service import Service


def check_restorable(view: StoreView, spec: ServiceSpec, description: str) -> None:
    """Reject a spec that refers to a removed object.

    As in Docker, an object can be removed even though an earlier version of a service uses it.
    """
    if missing := missing_object(view, spec):
        raise precondition(
            f"{description} cannot be restored because {missing} was removed: deploy the earlier Compose file, or "
            "use `swarmpy service update`"
        )


def missing_object(view: StoreView, spec: ServiceSpec) -> str:
    """Return a secret, config or network of a spec that has been removed, with its noun; empty if there is none."""
    files = file_references(spec.task.container)
    missing = [f"{noun} {reference.source}" for noun, reference in files if not newest_payload(view, reference)]
    missing += [
        f"network {network_id}"
        for network_id in cluster_network_ids(spec.task.networks)
        if view.get(NETWORKS, network_id) is None
    ]
    return missing[0] if missing else ""


def check_undo_has_effect(view: StoreView, service: Service, spec: ServiceSpec, description: str) -> None:
    """Reject a rollback that would change nothing."""
    spec = confine_rollback(view, spec, service)
    if keep_restrictions(service.spec, spec) != service.spec:
        return
    advice = f"choose a version from `swarmpy service history {service.name}` and give it with --to"
    if spec == service.spec:
        raise precondition(f"service {service.name} already has {description}: {advice}")
    if spec.at_most_one != service.spec.at_most_one:
        raise precondition(
            f"service {service.name} differs from {description} only in at-most-one, which a rollback keeps: turn it "
            f"off with `swarmpy service update --at-most-one=false`, or {advice}"
        )
    if spec.routes == service.spec.routes:
        raise precondition(
            f"service {service.name} differs from {description} only in its backups, which a rollback keeps: turn them "
            f"off with `swarmpy service update --backup-schedule none`, or {advice}"
        )
    raise precondition(
        f"service {service.name} differs from {description} only in restrictions of its routes, which a rollback "
        f"keeps: lift them with `swarmpy service update --route-add`, or {advice}"
    )
