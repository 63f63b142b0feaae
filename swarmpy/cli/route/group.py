"""The commands of `swarmpy route`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.batch import collect_each
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.output import table
from swarmpy.cli.output.formats import json_option, list_options, show_json, show_list
from swarmpy.cli.route.logs import logs
from swarmpy.cli.session import Session
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.model.cluster.clock_offsets import CLOCK_FIX
from swarmpy.model.networking.route import LETS_ENCRYPT_DIRECTORY, EdgeSpec
from swarmpy.model.networking.route_status import RouteStatus
from swarmpy.parsing.routes import summarize_options
from swarmpy.util import units

if TYPE_CHECKING:
    from swarmpy.client import Client

COLUMNS: Final = {
    "ROUTE": "Route",
    "SERVICE": "Service",
    "PORT": "Port",
    "READY": "Ready",
    "TLS": "TLS",
    "CERTIFICATE": "Certificate",
    "EXPIRES": "Expires",
    "OPTIONS": "Options",
}
EPILOG: Final = """\b
Routes belong to services:
  swarmpy service create --name shop --route shop.example.com:8000 shop:1
  swarmpy service update --route-add shop.example.com/api:8001 shop
"""


@click.group(cls=CommandGroup, epilog=EPILOG)
def route() -> None:
    """Show HTTPS routes and their certificates."""


route.add_command(logs)


@route.command()
@list_options
@click.pass_obj
def ls(session: Session, format_: str, quiet: bool) -> None:
    """List routes, with the state and expiry of their certificates."""
    from swarmpy.deploy.route_checks import clock_problem

    listing = session.run(lambda client: client.routes.list())
    rows = [_row(status, session.now()) for status in listing.routes]
    show_list(session, COLUMNS, rows, format_=format_, quiet=quiet, key="Route")
    for wildcard in listing.wildcards:
        if wildcard.problem:
            session.warn(f"Warning: the certificate of {wildcard.host}: {wildcard.problem}; {wildcard.fix}")
    if problem := clock_problem(listing, session.now()):
        session.warn(f"Warning: {problem}: {CLOCK_FIX}")
    for node in listing.nodes:
        for problem in node.problems:
            session.warn(f"Warning: node {node.name}: {problem}")
    if listing.routes and not listing.nodes and not session.stale:
        session.warn(f"Warning: no node serves routes: see `{session.program_name} route explain HOST`")


@route.command()
@json_option
@click.argument("address", metavar="HOST[/PATH]")
@click.pass_obj
def explain(session: Session, address: str, as_json: bool) -> int:
    """Check what a route needs: DNS, the nodes' ports, a certificate and a ready task.

    This machine checks DNS and the ports, and sends a GET for the URL. The exit code is 1 if a check fails.
    """
    from swarmpy.cli.route.probes import probe
    from swarmpy.deploy.route_checks import Outcome, check_route, find_routes
    from swarmpy.parsing.routes import parse_address

    host, path = parse_address(address.removeprefix("https://").removeprefix("http://"))
    listing = session.run(lambda client: client.routes.list())
    routes = find_routes(listing.routes, host, path)
    checks = list(check_route(host, routes, listing, probe(host, path, routes[0], listing), session.now()))
    for check in checks:
        if as_json:
            outcome = check.outcome.lower()
            show_json(session, {"Outcome": outcome, "Subject": check.subject, "Message": check.text, "Fix": check.fix})
            continue
        session.echo(f"{check.outcome:<9}{check.subject + ':':<13}{check.text}")
        if check.fix:
            session.echo(f"{'':<9}{'Fix:':<13}{check.fix}")
    return int(any(check.outcome is Outcome.FAILED for check in checks))


@route.command()
@click.option("-d", "--detach", is_flag=True, help="Exit immediately instead of waiting.")
@click.argument("hosts", metavar="HOST...", nargs=-1, required=True)
@click.pass_obj
def renew(session: Session, hosts: tuple[str, ...], detach: bool) -> int:
    """Replace the certificate and key of host names now, and wait until the nodes serve them.

    For a host that shares a wildcard, that is replaced. The old certificate is not revoked.
    CAs limit how often a name can get a new one.
    """
    from swarmpy.parsing.routes import parse_address

    async def renew_host(client: Client, address: str) -> None:
        host = parse_address(address.removeprefix("https://"))[0]
        if detach:
            await client.routes.start_renewal(host)
            session.echo(f"{host}: renewal requested")
            return
        with session.if_interrupted("The renewal continues on the managers: see `swarmpy route ls`."):
            status = await client.routes.renew(host)
        expires = units.human_duration(status.expires_at - session.now()).lower()
        shared = status.wildcard and f" as part of {status.wildcard}"
        session.echo(f"{status.host}: renewed{shared} by {status.issuer}, expires in {expires}")
        for node in (await client.routes.list()).nodes:
            if not node.is_connected:
                session.warn(f"Warning: node {node.name} is not connected, and keeps the old certificate until it is")

    return collect_each(session, hosts, renew_host)[1]


@route.command()
@json_option
@click.pass_obj
def ca(session: Session, as_json: bool) -> None:
    """Print the root certificate that clients need to trust `--tls internal`."""
    certificate = session.run(lambda client: client.routes.internal_root()).decode()
    if as_json:
        show_json(session, {"Certificate": certificate})
    else:
        session.out.write(certificate)


@route.command()
@json_option
@click.pass_obj
def settings(session: Session, as_json: bool) -> None:
    """Show the settings for routes and ACME. Change them with `swarm update`."""
    edge = session.run(lambda client: client.cluster.get()).cluster.spec.edge
    if as_json:
        show_json(session, _settings_document(edge))
        return
    rows = [
        ["FLAG", "VALUE"],
        ["--acme-email", edge.acme_email or "(ACME is off)"],
        ["--acme-directory", edge.acme_directory or LETS_ENCRYPT_DIRECTORY],
        ["--acme-ca", "(additional roots)" if edge.acme_ca_pem else "(the system's roots)"],
        ["--acme-eab-kid", edge.acme_eab_kid],
        ["--acme-eab-secret", edge.acme_eab_secret],
        ["--acme-dns", edge.acme_dns.provider],
        ["--acme-dns-zone", edge.acme_dns.zone],
        ["--acme-dns-secret", edge.acme_dns.secret],
        ["--acme-dns-wildcard", ", ".join(edge.acme_dns.wildcards)],
        ["--route-http-port", str(edge.http_port)],
        ["--route-https-port", str(edge.https_port)],
        ["--route-constraint", ", ".join(edge.constraints)],
        ["--route-trusted-proxy", ", ".join(edge.trusted_proxies)],
        ["--route-proxy-protocol-from", ", ".join(edge.proxy_protocol.sources)],
        ["--route-proxy-protocol-http-port", str(edge.proxy_protocol.http_port)],
        ["--route-proxy-protocol-https-port", str(edge.proxy_protocol.https_port)],
        ["--route-access-log", str(edge.access_log).lower()],
        ["--route-large-headers", str(edge.has_large_headers).lower()],
    ]
    session.echo(table.render(rows))


def _settings_document(edge: EdgeSpec) -> dict[str, Any]:
    return {
        "ACMEEmail": edge.acme_email,
        "ACMEDirectory": edge.acme_directory or LETS_ENCRYPT_DIRECTORY,
        "ACMEPrivateCA": bool(edge.acme_ca_pem),
        "ACMEEABKeyID": edge.acme_eab_kid,
        "ACMEEABSecret": edge.acme_eab_secret,
        "ACMEDNSProvider": edge.acme_dns.provider,
        "ACMEDNSZone": edge.acme_dns.zone,
        "ACMEDNSSecret": edge.acme_dns.secret,
        "ACMEDNSWildcards": edge.acme_dns.wildcards,
        "HTTPPort": edge.http_port,
        "HTTPSPort": edge.https_port,
        "Constraints": edge.constraints,
        "TrustedProxies": edge.trusted_proxies,
        "ProxyProtocolFrom": edge.proxy_protocol.sources,
        "ProxyProtocolHTTPPort": edge.proxy_protocol.http_port,
        "ProxyProtocolHTTPSPort": edge.proxy_protocol.https_port,
        "AccessLog": edge.access_log,
        "LargeHeaders": edge.has_large_headers,
    }


def _row(status: RouteStatus, now: float) -> dict[str, Any]:
    spec, certificate, redirects = status.spec, next(iter(status.certificates), None), status.troubled_redirects
    states = ", ".join(f"{redirect.host}: {redirect.state}" for redirect in redirects)
    problems = [
        other.problem if other is certificate else f"{other.host}: {other.problem}"
        for other in status.certificates
        if other.problem
    ] + ([status.auth_problem] if status.auth_problem else [])
    expires_at = certificate.expires_at if certificate else 0.0
    return {
        "Route": spec.address,
        "Host": spec.host,
        "Path": spec.path,
        "Service": status.service_name,
        "Port": str(spec.port),
        "Ready": str(status.ready_tasks),
        "TLS": spec.tls_setting,
        "Certificate": certificate.state + (states and f" ({states})") if certificate else "",
        "Expires": f"in {units.human_duration(expires_at - now).lower()}" if expires_at > now else "",
        "ExpiresAt": format_timestamp(expires_at) if expires_at else "",
        "Wildcard": certificate.wildcard if certificate else "",
        "Problem": "; ".join(problems),
        "Options": ",".join(summarize_options(spec)),
    }
