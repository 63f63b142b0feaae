"""`swarmpy user` and `swarmpy whoami`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from swarmpy.cli.access.bundle import bundle
from swarmpy.cli.access.grants import (
    ROLES,
    GrantChange,
    allow_managers_if_needed,
    allow_rm_option,
    format_expiry,
    format_grant,
    format_grants,
    grant_options,
    is_same_scope,
    merged_grant,
    parse_grants,
    split_patterns,
)
from swarmpy.cli.access.login import login, logout
from swarmpy.cli.batch import apply_to_each
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.output.formats import list_options, show_list
from swarmpy.cli.session import Session
from swarmpy.docker_json.timestamps import format_ago, format_timestamp
from swarmpy.errors import precondition
from swarmpy.model.access.users import NO_QUOTA, Grant, User
from swarmpy.util import template

if TYPE_CHECKING:
    from swarmpy.client import Client

COLUMNS: Final = {"NAME": "Name", "ROLES": "Roles", "CREATED": "CreatedAt"}


@click.group(cls=CommandGroup)
def user() -> None:
    """Manage users and their roles."""


user.add_command(bundle)
user.add_command(login)
user.add_command(logout)


@user.command()
@grant_options
@click.argument("name")
@click.pass_obj
def create(session: Session, /, name: str, role: str | None, stacks: Sequence[str], **change: Sequence[str]) -> None:
    """Create a user. To let it connect, run `swarmpy token create --user NAME TOKEN`."""
    grants = [allow_managers_if_needed(session, grant) for grant in parse_grants(role, stacks, GrantChange(**change))]
    session.echo(session.run(lambda client: client.users.create(name, grants)).name)


@user.command()
@grant_options
@allow_rm_option
@click.argument("name")
@click.pass_obj
def grant(session: Session, /, name: str, role: str | None, stacks: Sequence[str], **flags: Sequence[str]) -> None:
    """Give a user a further role, and print its roles.

    A grant of the same role on the same stacks is changed, and keeps its other exceptions and quotas.
    """
    if role is None:
        raise usage_error("specify the role to grant with --role")
    change = GrantChange(**flags)
    (requested,) = parse_grants(role, stacks, change)
    current = session.run(lambda client: client.users.get(name))
    new = merged_grant(session, current.grants, requested, change)
    grants = [*(grant for grant in current.grants if not is_same_scope(grant, new)), new]
    session.echo(format_grants(session.run(lambda client: client.users.update(current, grants)).grants))


@user.command()
@click.option("--role", type=ROLES, help="Revoke only this role.")
@click.option("--stack", "stacks", multiple=True, metavar="PATTERN", help="Revoke only this pattern, as granted.")
@click.option("--all", "everything", is_flag=True, help="Revoke all roles.")
@click.argument("name")
@click.pass_obj
def revoke(session: Session, name: str, role: str | None, stacks: Sequence[str], everything: bool) -> None:
    """Take roles away from a user, and print those that remain."""
    if everything == bool(role or stacks):
        raise usage_error("use --all to revoke every role, or else select roles with --role, --stack or both")

    def remove(current: User) -> list[Grant]:
        kept = without_grants(current.grants, role, split_patterns(stacks))
        if tuple(kept) == current.grants and not everything:
            raise precondition(f"user {current.name} has no such grant: its roles are {format_grants(current.grants)}")
        return kept

    _change_grants(session, name, remove)


@user.command()
@list_options
@click.pass_obj
def ls(session: Session, format_: str, quiet: bool) -> None:
    """List users."""
    rows = [
        {
            "ID": user.id,
            "Name": user.name,
            "Roles": format_grants(user.grants),
            "CreatedAt": format_ago(user.created_at, session.now()),
        }
        for user in session.run(lambda client: client.users.list())
    ]
    show_list(session, COLUMNS, rows, format_=format_, quiet=quiet, key="Name")


@user.command()
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, names: Sequence[str]) -> int:
    """Remove users and revoke their tokens."""
    return apply_to_each(session, names, lambda client, name: client.users.remove(name))


@click.command()
@click.option("--format", "format_", metavar="FORMAT", help="Output format: `json`, or a Go template.")
@click.pass_obj
def whoami(session: Session, format_: str | None) -> None:
    """Show the user, roles and token that commands run with."""
    identity = session.run(lambda client: client.users.whoami())
    token = identity.token
    if format_ is not None:
        document: dict[str, Any] = {
            "User": identity.user,
            "Grants": list(map(_grant_document, identity.grants)),
            "Token": token.name if token else "",
            "ExpiresAt": format_timestamp(token.expires_at) if token and token.expires_at else "",
        }
        session.echo(template.as_json(document) if format_ == "json" else template.parse(format_).render(document))
        return
    lines = [f"User:    {identity.user}"]
    lines += [f"Role:    {text}" for text in list(map(format_grant, identity.grants)) or ["none"]]
    if token is not None:
        lines += [f"Token:   {token.name}", f"Expires: {format_expiry(token, session.now())}"]
    session.echo("\n".join(lines))


def _grant_document(grant: Grant) -> dict[str, Any]:
    document: dict[str, Any] = {"Role": str(grant.role), "Stacks": list(grant.stacks), "Allow": list(grant.allow)}
    if (quota := grant.quota) != NO_QUOTA:
        document["Quota"] = {"Replicas": quota.replicas, "NanoCPUs": quota.nano_cpus, "MemoryBytes": quota.memory_bytes}
    return document


def without_grants(grants: Sequence[Grant], role: str | None, patterns: Sequence[str]) -> list[Grant]:
    """Return the grants that remain when `role` is revoked on the stacks in `patterns`.

    If `role` is None, every role is revoked. If `patterns` is empty, the role is revoked on all stacks.
    """
    kept = []
    for grant in grants:
        if role not in (None, grant.role) or (patterns and not grant.stacks):
            kept.append(grant)
        elif patterns and (stacks := tuple(pattern for pattern in grant.stacks if pattern not in patterns)):
            kept.append(msgspec.structs.replace(grant, stacks=stacks))
    return kept


def _change_grants(session: Session, name: str, change: Callable[[User], Sequence[Grant]]) -> None:
    async def work(client: Client) -> User:
        current = await client.users.get(name)
        return await client.users.update(current, change(current))

    session.echo(format_grants(session.run(work).grants))
