"""Validation of the ACME DNS provider's settings, of its secret, and of the services that depend on them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from swarmpy.errors import Problem, not_found, precondition
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.stacks import stack_of
from swarmpy.manager.access.visibility import unfiltered
from swarmpy.manager.api.dependents import dependent_services, format_names
from swarmpy.manager.api.payloads import uses_object
from swarmpy.manager.api.resolve import MIN_SPEC_ID_PREFIX
from swarmpy.manager.certificates.dns_provider import DnsAccess, DnsAction, DnsRequest, DnsRunner
from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.manager.certificates.rows import read_secret
from swarmpy.manager.certificates.status import SET_DNS_PROVIDER
from swarmpy.manager.policy.routes import all_routes, edge_settings, find_dns_secret, find_secret
from swarmpy.manager.store.tables import SECRETS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import Role
from swarmpy.model.networking.route import AcmeDnsSpec, TlsMode
from swarmpy.model.spec.secret import Secret
from swarmpy.model.spec.service_spec import ServiceSpec

SETTING_TIMEOUT_S: Final = 45.0
ROTATION_TIMEOUT_S: Final = 7.0
"""The time limit for testing new DNS credentials. It is shorter than the client's timeout for a secret update."""


def check_dns_setting(view: StoreView, spec: AcmeDnsSpec) -> None:
    """Raise NOT_FOUND or FAILED_PRECONDITION unless a changed DNS provider setting is compatible with the stored
    secrets and routes.
    """
    if not spec.provider or spec == edge_settings(view).acme_dns:
        return
    secret = next(iter(view.find(SECRETS, "name", spec.secret)), None)
    if secret is None:
        raise not_found(f"secret {spec.secret} not found: create it with the DNS provider's credentials first")
    users = dependent_services(view, lambda task: uses_object(task, secret.id))
    users += [service.name for service, route in all_routes(view) if _names(view, secret, *route.secret_names)]
    if users or stack_of(secret):
        owner = f"is used by {format_names('service', users)}" if users else f"belongs to stack {stack_of(secret)}"
        raise precondition(
            f"secret {secret.name} {owner}, but the DNS provider's credentials stay on the managers: create a "
            "separate secret for the credentials with `swarmpy secret create`"
        )
    for service, route in all_routes(view):
        if route.host in spec.wildcards and route.tls is not TlsMode.ACME:
            raise precondition(
                f"service {service.name} has a route for {route.host} with `tls={route.tls_setting}`: change that to "
                "`tls=acme`, or leave this wildcard out"
            )


async def verify_dns_setting(view: StoreView, spec: AcmeDnsSpec, run: DnsRunner) -> None:
    """Test a changed provider, zone or secret by adding and removing a DNS record, or raise FAILED_PRECONDITION."""
    check_dns_setting(view, spec)
    stored = edge_settings(view).acme_dns
    if spec.provider and (spec.provider, spec.zone, spec.secret) != (stored.provider, stored.zone, stored.secret):
        try:
            await run(_test_request(DnsAccess(spec, read_secret(view, spec.secret)), SETTING_TIMEOUT_S))
        except IssuanceError as error:
            raise precondition(f"the DNS provider was not set: {error.problem}; {error.fix}") from error


async def verify_new_dns_credentials(view: StoreView, object_id: str, data: bytes, run: DnsRunner) -> tuple[str, ...]:
    """Test a secret's new data if the DNS provider uses the secret. Return a warning if the test could not run.

    Raises:
        SwarmError: PERMISSION_DENIED; FAILED_PRECONDITION if the data does not work.
    """
    secret, caller = find_dns_secret(unfiltered(view)), current_caller()
    if secret is None or secret.id != object_id:
        return ()
    if not caller.is_admin:
        raise caller.denied("change the credentials of the DNS provider", Role.ADMIN)
    try:
        await run(_test_request(DnsAccess(edge_settings(view).acme_dns, data), ROTATION_TIMEOUT_S))
    except IssuanceError as error:
        if not error.is_transient:
            raise precondition(f"secret {secret.name} was not changed: {error.problem}; {error.fix}") from error
        return (f"the new credentials are untested ({error.problem}): `swarmpy alert issues` shows if they fail",)
    return ()


def _test_request(access: DnsAccess, timeout_s: float) -> DnsRequest:
    return DnsRequest(access, DnsAction.TEST, access.test_name, "swarmpy-test", timeout_s)


def dns_conflicts(view: StoreView, spec: ServiceSpec, before: ServiceSpec | None) -> Iterator[Problem]:
    """Yield a problem if a service uses the DNS provider's secret, or adds a wildcard route with the wrong TLS mode."""
    view = unfiltered(view)
    setting, secret = edge_settings(view).acme_dns, find_dns_secret(view)
    names = [secret.source for secret in spec.task.container.secrets]
    names += [name for route in spec.routes for name in route.secret_names]
    if _names(view, secret, *names):
        message = f"secret {setting.secret} has the DNS provider's credentials, which stay on the managers: use another"
        yield Problem("task.container.secrets", message)
    known = {(route.host, route.tls) for route in before.routes} if before else set()
    for number, route in enumerate(spec.routes):
        if not route.is_wildcard or (route.host, route.tls) in known:
            continue
        if route.tls is TlsMode.ACME and not setting.provider:
            yield Problem(
                f"routes[{number}]",
                f"route {route.host}: a wildcard certificate from ACME needs a DNS provider: have an admin run "
                f"{SET_DNS_PROVIDER}, or set TLS to secret:NAME or internal",
            )
        elif route.tls is not TlsMode.ACME and route.host in setting.wildcards:
            yield Problem(f"routes[{number}]", f"{route.host} has the swarm's certificate from ACME: use `tls=acme`")


def _names(view: StoreView, secret: Secret | None, *references: str) -> bool:
    """Return whether any of the `references` is the secret's name, its id, or a prefix of its id."""
    return secret is not None and any(
        find_secret(view, reference) == secret
        or (len(reference) >= MIN_SPEC_ID_PREFIX and secret.id.startswith(reference))
        for reference in references
    )
