"""The issue that lists the services whose behavior changed when the rules for data and health began. Pure.

COMPAT(0.10.0): see `swarmpy.model.deploys.protection_changes`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.policy.remedies import accept_protections
from swarmpy.manager.store.tables import SECRETS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView, find_cluster
from swarmpy.manager.volumes.location import claims_by
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity, issue_key
from swarmpy.model.deploys.protection_changes import ProtectionChange, opt_outs, protection_changes
from swarmpy.model.spec.payloads import ARCHIVE_LABEL
from swarmpy.model.workload.service import Service

_MAX_SERVICES: Final = 100
"""Limits the size of the issue, which an alert stores. Further services appear once these are acknowledged."""


def protection_issues(view: StoreView) -> Iterator[ClusterIssue]:
    """Yield one issue for all services with unacknowledged changes, so that an upgrade sends a single alert."""
    if (cluster := find_cluster(view)) is None or not (changes := _unacknowledged_changes(view)):
        return
    names = list(dict.fromkeys(change.service.name for change in changes))
    shown = [change for change in changes if change.service.name in names[:_MAX_SERVICES]]
    more = f"; and {len(names) - _MAX_SERVICES} more services" if len(names) > _MAX_SERVICES else ""
    accept = accept_protections(names[:_MAX_SERVICES])
    yield ClusterIssue(
        key=issue_key(Condition.RULES_CHANGED, cluster.id),
        severity=Severity.WARNING.value,
        kind="swarm",
        object_id=cluster.id,
        name=cluster.spec.name,
        summary="the rules for data and health now apply to services that ran without them",
        cause="; ".join(map(str, shown)) + more,
        fix=" ".join((f"to accept that, run {accept.quoted}.", *opt_outs(shown))).removesuffix("."),
        remedies=(accept,),
        condition=Condition.RULES_CHANGED.value,
    )


def is_listed(view: StoreView, service: Service) -> bool:
    """Return whether the issue lists a service."""
    return _is_unacknowledged(view, service) and any(
        change.service.id == service.id for change in _unacknowledged_changes(view)
    )


def settle_protection_changes(view: StoreView, service: Service) -> Service:
    """Return a service whose spec is about to be replaced, as acknowledged if the issue does not list it.

    Otherwise a volume or a health check that it gets only now would be reported as a change by the upgrade.
    """
    is_unaffected = _is_unacknowledged(view, service) and not is_listed(view, service)
    return replace(service, has_acknowledged_protections=True) if is_unaffected else service


def _is_unacknowledged(view: StoreView, service: Service) -> bool:
    cluster = find_cluster(view)
    is_older = cluster is not None and 0 < cluster.unprotected_until >= service.created_at
    return is_older and not service.has_acknowledged_protections


def _unacknowledged_changes(view: StoreView) -> list[ProtectionChange]:
    services = view.all(SERVICES)
    if not (ids := {service.id for service in services if _is_unacknowledged(view, service)}):
        return []

    def directories_of(service: Service) -> set[str]:
        return {claim.source for claim in claims_by(view, "service", service.name.casefold()) if claim.is_local}

    sent_paths = {
        row.name: row.spec.labels[ARCHIVE_LABEL] for row in view.all(SECRETS) if ARCHIVE_LABEL in row.spec.labels
    }
    changes = protection_changes(
        services, lambda row: view.find(TASKS, "service_id", row.id), directories_of, sent_paths
    )
    return [change for change in changes if change.service.id in ids]
