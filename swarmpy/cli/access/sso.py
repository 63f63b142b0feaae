"""`swarmpy sso`: the OpenID Connect issuers that people and CI jobs log in with, and the rules that give roles."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
from msgspec.structs import replace

from swarmpy.cli.access.grants import (
    ROLES,
    Command,
    GrantChange,
    allow_rm_option,
    format_grant,
    grant_options,
    is_same_scope,
    merged_grant,
    parse_grants,
    parse_lifetime_flag_s,
    warn_if_port_is_off,
)
from swarmpy.cli.batch import apply_to_each
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.output.formats import list_options, show_list
from swarmpy.cli.session import Session
from swarmpy.errors import invalid, not_found, precondition
from swarmpy.model.access.sso import Issuer, IssuerKind, IssuerSpec, SsoRule
from swarmpy.util.encodings import decode_text

if TYPE_CHECKING:
    from swarmpy.client import Client

COLUMNS: Final = {"NAME": "Name", "KIND": "Kind", "URL": "URL", "AUDIENCE": "Audience", "RULES": "Rules"}
MAX_FILE_BYTES: Final = 128 * 1024


@click.group(cls=CommandGroup)
def sso() -> None:
    """Manage single sign-on with OpenID Connect, for people and CI jobs."""


def _setting_options(command: Command) -> Command:
    for name, metavar, text in (
        ("--session-ttl", "DURATION", "How long a person's login lasts, at most 24h (default: 8h)."),
        ("--name-claim", "CLAIM", "The claim that names a person (default: a verified email, else sub)."),
        ("--ca-file", "FILE", "CA certificates that verify the issuer, instead of the system's."),
        ("--client-secret-file", "FILE", "File with the client secret, or - for standard input."),
    ):
        command = click.option(name, metavar=metavar, help=text)(command)
    scope_help = "A scope to request besides openid, profile and email."
    return click.option("--scope", "scopes", multiple=True, metavar="SCOPE", help=scope_help)(command)


def _condition_options(command: Command) -> Command:
    claim_help = "A claim that the token must have. A value that ends in /* or :* is a prefix."
    command = click.option("--claim", "claims", multiple=True, metavar="NAME=VALUE", help=claim_help)(command)
    return click.option("--group", default="", metavar="NAME", help="A group that the person must be in.")(command)


@sso.command()
@click.option("--client-id", default="", metavar="ID", help="For people: the cluster's client ID at the provider.")
@click.option("--ci-audience", default="", metavar="TEXT", help="For CI jobs: the audience that their JWTs must have.")
@click.option("--groups-claim", metavar="CLAIM", help="The claim that lists a person's groups (default: groups).")
@_setting_options
@click.argument("name")
@click.argument("url")
@click.pass_obj
def add(
    session: Session,
    /,
    name: str,
    url: str,
    client_id: str,
    ci_audience: str,
    client_secret_file: str | None,
    **flags: Any,
) -> None:
    """Trust the issuer at URL. No one gets a role until you add rules with `sso grant`."""
    if bool(client_id) == bool(ci_audience):
        raise usage_error("specify either --client-id, for people, or --ci-audience, for CI jobs")
    kind = IssuerKind.CI if ci_audience else IssuerKind.BROWSER
    spec = _with_settings(
        session, IssuerSpec(name=name, url=url, audience=client_id or ci_audience, kind=kind), **flags
    )
    secret = read_text(session, "--client-secret-file", client_secret_file) if client_secret_file else ""

    async def work(client: Client) -> None:
        session.echo((await client.sso.add(spec, client_secret=secret)).name)
        cluster = (await client.cluster.get()).cluster
        command = "token exchange" if kind is IssuerKind.CI else "user login"
        session.warn(f"To log in, run: swarmpy {command} --root-digest {cluster.root_ca.digest}")
        warn_if_port_is_off(session, cluster)

    session.run(work)


@sso.command()
@_setting_options
@click.argument("name")
@click.pass_obj
def update(session: Session, /, name: str, client_secret_file: str | None, **flags: Any) -> None:
    """Change an issuer's settings. An empty value clears one."""
    secret = client_secret_file and read_text(session, "--client-secret-file", client_secret_file)
    session.echo(_change(session, name, lambda spec: _with_settings(session, spec, **flags), secret).name)


@sso.command()
@_condition_options
@grant_options
@allow_rm_option
@click.argument("name", metavar="ISSUER")
@click.pass_obj
def grant(
    session: Session,
    /,
    name: str,
    group: str,
    claims: Sequence[str],
    role: str | None,
    stacks: Sequence[str],
    **flags: Sequence[str],
) -> None:
    """Give a role to those who meet all conditions, and print the issuer's rules.

    A rule with the same conditions, role and stacks is changed, and keeps its other exceptions and quotas.
    """
    if role is None:
        raise usage_error("specify the role to grant with --role")
    change = GrantChange(**flags)
    (requested,) = parse_grants(role, stacks, change)
    rule = SsoRule(grant=requested, group=group, claims=tuple(sorted(set(claims))))
    issuer = session.run(lambda client: _get_issuer(client, name))
    same = [
        other
        for other in issuer.spec.rules
        if other.condition == rule.condition and is_same_scope(other.grant, requested)
    ]
    rule = replace(rule, grant=merged_grant(session, (other.grant for other in same), requested, change))
    spec = replace(issuer.spec, rules=(*(rule for rule in issuer.spec.rules if rule not in same), rule))
    session.echo(_format_rules(session.run(lambda client: client.sso.update(issuer, spec)), "\n"))


@sso.command()
@_condition_options
@click.option("--role", type=ROLES, help="Remove only the rules for this role.")
@click.argument("name", metavar="ISSUER")
@click.pass_obj
def revoke(session: Session, name: str, group: str, claims: Sequence[str], role: str | None) -> None:
    """Remove the rules with exactly these conditions, also from open sessions, and print those that remain."""

    def is_selected(rule: SsoRule) -> bool:
        return (rule.group, set(rule.claims)) == (group, set(claims)) and role in (None, rule.grant.role)

    def remove_rules(spec: IssuerSpec) -> IssuerSpec:
        if not any(map(is_selected, spec.rules)):
            raise precondition(
                f"issuer {spec.name} has no such rule: specify the rule's group and claims exactly as "
                "`swarmpy sso ls` shows them"
            )
        return replace(spec, rules=tuple(rule for rule in spec.rules if not is_selected(rule)))

    session.echo(_format_rules(_change(session, name, remove_rules), "\n"))


@sso.command()
@list_options
@click.pass_obj
def ls(session: Session, format_: str, quiet: bool) -> None:
    """List the issuers and their rules."""

    async def work(client: Client) -> tuple[list[Issuer], str]:
        return await client.sso.list(), (await client.cluster.get()).cluster.root_ca.digest

    issuers, root_digest = session.run(work)
    rows = [
        {
            "Name": issuer.name,
            "Kind": issuer.spec.kind.value,
            "URL": issuer.spec.url,
            "Audience": issuer.spec.audience,
            "Rules": _format_rules(issuer, "; "),
            "GroupsClaim": issuer.spec.groups_claim,
            "NameClaim": issuer.spec.name_claim,
            "Scopes": " ".join(issuer.spec.scopes),
            "RootDigest": root_digest,
        }
        for issuer in issuers
    ]
    show_list(session, COLUMNS, rows, format_=format_, quiet=quiet, key="Name")


@sso.command()
@click.argument("names", metavar="ISSUER...", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, names: Sequence[str]) -> int:
    """Remove issuers, and end their sessions."""
    return apply_to_each(session, names, lambda client, name: client.sso.remove(name))


def read_text(session: Session, flag: str, file: str) -> str:
    """Return the text of a file, or of standard input for `-`.

    Error messages omit `file`, in case the user has passed the secret itself instead of a file name.
    """
    try:
        if file == "-":
            text = session.stdin().read(MAX_FILE_BYTES + 1)
            size_bytes = len(text.encode())
        else:
            with Path(file).open("rb") as opened:
                size_bytes = len(data := opened.read(MAX_FILE_BYTES + 1))
            text = decode_text(data) if size_bytes <= MAX_FILE_BYTES else ""
    except OSError as error:
        raise invalid(f"cannot read the file given to {flag}: {str(error.strerror).lower()}") from error
    except UnicodeError as error:
        raise invalid(f"the file given to {flag} is not text in UTF-8") from error
    if not text.strip() or size_bytes > MAX_FILE_BYTES:
        raise invalid(f"the file given to {flag} must have 1 to {MAX_FILE_BYTES} bytes of text")
    return text.strip()


def _with_settings(session: Session, spec: IssuerSpec, *, ca_file: str | None, **flags: Any) -> IssuerSpec:
    changes = {name: value for name, value in flags.items() if value not in (None, ())}
    if changes and spec.kind is IssuerKind.CI:
        raise usage_error("an issuer for CI jobs takes only --ca-file: omit the other settings")
    if "session_ttl" in changes:
        changes["session_ttl_s"] = parse_lifetime_flag_s("--session-ttl", changes.pop("session_ttl"))
    if "scopes" in changes:
        changes["scopes"] = tuple(filter(None, changes["scopes"]))
    if ca_file is not None:
        changes["ca_pem"] = ca_file and read_text(session, "--ca-file", ca_file)
    return replace(spec, **changes)


async def _get_issuer(client: Client, name: str) -> Issuer:
    issuer = next((issuer for issuer in await client.sso.list() if issuer.name.casefold() == name.casefold()), None)
    if issuer is None:
        raise not_found(f"issuer {name} not found: see `swarmpy sso ls`")
    return issuer


def _change(
    session: Session, name: str, change: Callable[[IssuerSpec], IssuerSpec], client_secret: str | None = None
) -> Issuer:
    async def work(client: Client) -> Issuer:
        issuer = await _get_issuer(client, name)
        return await client.sso.update(issuer, change(issuer.spec), client_secret=client_secret)

    return session.run(work)


def _format_rules(issuer: Issuer, separator: str) -> str:
    def conditions(rule: SsoRule) -> str:
        group = ["group", rule.group] if rule.group else []
        return shlex.join([*group, *rule.claims])

    return separator.join(f"{conditions(rule)}: {format_grant(rule.grant)}" for rule in issuer.spec.rules) or "none"
