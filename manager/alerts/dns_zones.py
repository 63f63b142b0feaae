"""The issues of the DNS provider for ACME, and of the wildcards that its setting lists. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.alerts import advice
from swarmpy.manager.alerts.findings import Owner, new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.certificates.status import wildcard_statuses
from swarmpy.manager.policy.routes import edge_settings
from swarmpy.manager.store.tables import DNS_ZONES
from swarmpy.model.alerts.issues import ClusterIssue, Condition


def zone_issues(observed: Observations) -> Iterator[ClusterIssue]:
    """Yield warnings about the DNS provider and the wildcard certificates.

    They are never critical, since a service without a valid certificate has a critical issue of its own.
    """
    zone = edge_settings(observed.view).acme_dns.zone
    row = observed.view.get(DNS_ZONES, zone)
    if row is not None and (failure := row.failure) is not None:
        summary = "cannot be updated, so its certificates are not issued or renewed"
        found = advice.IssueAdvice(failure.problem, failure.fix)
        yield new_issue(Condition.DNS_PROVIDER_FAILED, Owner("zone", zone, zone), summary, found, since=failure.since)
    for status in wildcard_statuses(observed.certificates, observed.now):
        if status.problem:
            summary, found = f"needs a new certificate for {status.host}", advice.for_certificate(status, 1)
            yield new_issue(Condition.CERTIFICATE_FAILED, Owner("zone", status.host, zone), summary, found)
