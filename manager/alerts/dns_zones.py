"""The issues of the DNS provider for ACME, and of the wildcards that its setting lists. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.alerts import advice
from swarmpy.manager.certificates.needs import HostCertificates
from swarmpy.manager.certificates.status import wildcard_statuses
from swarmpy.manager.policy.routes import edge_settings
from swarmpy.manager.store.tables import DNS_ZONES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity, issue_key


def zone_issues(view: StoreView, certificates: HostCertificates, now: float) -> Iterator[ClusterIssue]:
    """Yield warnings about the DNS provider and the wildcard certificates.

    They are never critical, since a service without a valid certificate has a critical issue of its own.
    """
    zone = edge_settings(view).acme_dns.zone
    row = view.get(DNS_ZONES, zone)
    if row is not None and (failure := row.failure) is not None:
        summary = f"zone {zone} cannot be updated, so its certificates are not issued or renewed"
        found = advice.IssueAdvice(failure.problem, failure.fix)
        yield _issue(Condition.DNS_PROVIDER_FAILED, zone, zone, summary, found, failure.since)
    for status in wildcard_statuses(certificates, now):
        if status.problem:
            summary, found = f"zone {zone} needs a new certificate for {status.host}", advice.for_certificate(status, 1)
            yield _issue(Condition.CERTIFICATE_FAILED, zone, status.host, summary, found, 0.0)


def _issue(
    condition: Condition, zone: str, object_id: str, summary: str, found: advice.IssueAdvice, since: float
) -> ClusterIssue:
    return ClusterIssue(
        key=issue_key(condition, object_id),
        severity=Severity.WARNING.value,
        kind="zone",
        object_id=object_id,
        name=zone,
        summary=summary,
        cause=found.cause,
        fix=found.fix,
        since=since,
        condition=condition.value,
    )
