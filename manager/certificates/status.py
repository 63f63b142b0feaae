"""The status of certificates and routes as users see it, derived from the stored rows. Pure."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.manager.certificates.needs import HostCertificates, NeededCertificate
from swarmpy.manager.certificates.schedule import is_from_the_future
from swarmpy.manager.policy.drill import END_COMMAND
from swarmpy.manager.policy.route_handovers import served_routes
from swarmpy.manager.store.view import StoreView
from swarmpy.model.networking.certificate import Certificate
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.networking.route_status import CertificateState, CertificateStatus, RouteStatus
from swarmpy.model.workload.masking import HIDDEN
from swarmpy.security.server_certificates import format_time

SET_DNS_PROVIDER: Final = "`swarmpy swarm update --acme-dns PROVIDER --acme-dns-zone ZONE --acme-dns-secret SECRET`"
OVERDUE_FRACTION: Final = 0.25
"""A renewal is overdue, even without a failure, after this fraction of the time between its due date and expiry.
"""


def route_statuses(view: StoreView, now: float) -> tuple[RouteStatus, ...]:
    """Return all routes with their certificates, in order of host and path. `with_ready_tasks` adds their tasks."""
    certificates = HostCertificates(view)
    return tuple(
        RouteStatus(
            service_id,
            name,
            route.with_hidden_values(HIDDEN),
            certificates=certificate_statuses(certificates, route, now),
        )
        for service_id, name, route in sorted(served_routes(view), key=lambda route: (route.spec.host, route.spec.path))
    )


def certificate_statuses(certificates: HostCertificates, route: RouteSpec, now: float) -> tuple[CertificateStatus, ...]:
    """Return the status of each of a route's hosts; none without TLS."""
    if route.tls is TlsMode.OFF:
        return ()
    return tuple(_status(certificates, route, host, now) for host in route.hosts)


def wildcard_statuses(certificates: HostCertificates, now: float) -> tuple[CertificateStatus, ...]:
    """Return the status of each wildcard that the settings list."""
    return tuple(_status(certificates, route, route.host, now) for route in certificates.listed_wildcards)


def replace_secret_fix(name: str) -> str:
    return f"put a valid PEM certificate chain and its key into one file, and run `swarmpy secret update {name} FILE`"


def _status(certificates: HostCertificates, route: RouteSpec, host: str, now: float) -> CertificateStatus:
    need, served = certificates.need_of(route), certificates.served(route, host)
    row = certificates.row(certificates.owner(route, host))
    row = replace(row, chain_pem=served.chain_pem, issuer=served.issuer, expires_at=served.expires_at)
    failure = row.failure if row.failure is not None and row.failure.source == need.source else None
    problem, fix = (failure.problem, failure.fix) if failure is not None else _current_problem(row, need, now)
    if route.is_wildcard and certificates.settings.acme_email and need.tls is TlsMode.ACME and not need.source:
        problem, fix = "a wildcard needs a DNS provider, and none is set", f"have an admin run {SET_DNS_PROVIDER}"
    elif certificates.is_drill and need.tls is TlsMode.ACME and need.source and now >= row.renew_at:
        problem, fix = "this swarm is a drill, which orders no certificates", f"see `{END_COMMAND}`"
    if not row.chain_pem:
        state = CertificateState.FAILED if problem else CertificateState.PENDING
    elif is_from_the_future(row.chain_pem, now):
        state = CertificateState.NOT_YET_VALID
        problem = f"by the leader's clock ({format_time(now)}), it is not valid yet"
        fix = "check the managers' clocks with `timedatectl`; an internal certificate is replaced automatically"
    elif now >= row.expires_at:
        state = CertificateState.EXPIRED
    elif row.source == need.source and (need.tls is TlsMode.SECRET or not problem):
        state = CertificateState.VALID
    else:
        state = CertificateState.RENEWAL_FAILED if problem else CertificateState.PENDING
    is_automatic = need.tls is not TlsMode.SECRET
    is_backing_off = is_automatic and row.renewals_started == row.renewals_requested
    return CertificateStatus(
        host=host,
        state=state.value,
        issuer=row.issuer,
        expires_at=row.expires_at,
        renew_at=row.renew_at if is_automatic and row.source == need.source else 0.0,
        retry_at=failure.retry_at if is_backing_off and failure is not None else 0.0,
        problem=problem,
        fix=fix,
        renewals_completed=row.renewals_completed,
        wildcard=row.id if row.id != host else "",
    )


def _current_problem(row: Certificate, need: NeededCertificate, now: float) -> tuple[str, str]:
    """Return (problem, fix) for a host that has no failed issuance attempt. Both are empty if nothing is wrong."""
    if not need.source and need.tls is TlsMode.ACME:
        return "ACME is off", "have an admin run `swarmpy swarm update --acme-email ADDRESS`, or use `--tls internal`"
    if not need.source:
        return f"secret {need.secret_name} does not exist", f"run `swarmpy secret create {need.secret_name} FILE`"
    if row.source != need.source or now < row.renew_at:
        return "", ""
    if need.tls is TlsMode.SECRET:
        verb = "has expired" if now >= row.expires_at else "expires soon"
        return f"the certificate in secret {need.secret_name} {verb}", replace_secret_fix(need.secret_name)
    if now >= row.renew_at + (row.expires_at - row.renew_at) * OVERDUE_FRACTION:
        return "the renewal is overdue", f"check that a node serves routes: `swarmpy route explain {row.id}`"
    return "", ""
