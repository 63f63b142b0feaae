"""`swarmpy token`: the credentials of users and CI jobs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.access.grants import (
    GrantChange,
    allow_managers_if_needed,
    allow_rm_option,
    changed_grant,
    format_expiry,
    format_grants,
    grant_options,
    limit_options,
    parse_grants,
    parse_ttl_s,
    ttl_option,
    warn_if_port_is_off,
    warn_if_rotating,
)
from swarmpy.cli.access.login import exchange
from swarmpy.cli.batch import apply_to_each
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.output.formats import list_options, show_list
from swarmpy.cli.session import Session
from swarmpy.docker_json.timestamps import format_ago
from swarmpy.errors import not_found, precondition
from swarmpy.model.access.users import Role, Token, User, is_granted
from swarmpy.util.ids import short_id

if TYPE_CHECKING:
    from swarmpy.client import Client

COLUMNS: Final = {
    "ID": "ID",
    "NAME": "Name",
    "KIND": "Kind",
    "USER": "User",
    "ROLES": "Roles",
    "EXPIRES": "Expires",
    "LAST USED": "LastUsed",
}


@click.group(cls=CommandGroup, synonyms={"rm": "revoke"})
def token() -> None:
    """Manage the tokens of users and CI jobs."""


token.add_command(exchange)


@token.command()
@click.option("--user", default="", metavar="NAME", help="Act as this user, with whatever roles it has at the time.")
@grant_options
@ttl_option
@click.argument("name")
@click.pass_obj
def create(
    session: Session,
    /,
    name: str,
    user: str,
    role: str | None,
    stacks: Sequence[str],
    ttl: str,
    **change: Sequence[str],
) -> None:
    """Create a token, for a user or with a role of its own, and print it.

    The token cannot be shown again: the cluster stores only its hash.
    """
    grants, ttl_s = parse_grants(role, stacks, GrantChange(**change)), parse_ttl_s(ttl)
    if bool(user) == bool(grants):
        raise usage_error("specify either --user, or --role and --stack")
    grants = tuple(allow_managers_if_needed(session, grant) for grant in grants)

    async def work(client: Client) -> None:
        cluster = (await client.cluster.get()).cluster
        session.echo((await client.tokens.create(name, user=user, grants=grants, ttl_s=ttl_s)).text)
        warn_if_rotating(session, cluster)
        warn_if_port_is_off(session, cluster)

    session.run(work)


@token.command()
@limit_options
@allow_rm_option
@click.argument("ref", metavar="TOKEN")
@click.pass_obj
def update(session: Session, /, ref: str, **flags: Sequence[str]) -> None:
    """Change the exceptions and the quota of a token that has a role of its own, and print that role.

    The token keeps its secret, and whatever the options do not mention.
    """
    _check_not_secret([ref])
    if not any(flags.values()):
        raise usage_error("specify what to change with --allow, --allow-rm or --quota")
    tokens = session.run(lambda client: client.tokens.list())
    found = next(
        (token for token in tokens if ref.casefold() in (token.name.casefold(), token.id, short_id(token.id))), None
    )
    if found is None:
        raise not_found(f"token {ref} not found: see `swarmpy token ls`")
    if found.user_id or found.issuer_id:
        owner, command = ("user", "user grant") if found.user_id else ("SSO issuer", "sso grant")
        raise precondition(f"token {found.name} gets its roles from its {owner}: change them with `swarmpy {command}`")
    if len(found.grants) != 1:
        raise precondition(f"token {found.name} has several roles: change them with `client.tokens.update` in Python")
    grants = [changed_grant(session, found.grants[0], GrantChange(**flags))]
    session.echo(format_grants(session.run(lambda client: client.tokens.update(found, grants)).grants))


@token.command()
@list_options
@click.pass_obj
def ls(session: Session, format_: str, quiet: bool) -> None:
    """List tokens: all of them for an admin, otherwise your own."""

    async def work(client: Client) -> tuple[list[Token], list[User]]:
        tokens, me = await client.tokens.list(), await client.users.whoami()
        if is_granted(me.grants, Role.ADMIN, ""):
            return tokens, await client.users.list()
        return tokens, [User(id=me.token.user_id, name=me.user, grants=me.grants)] if me.token else []

    tokens, users = session.run(work)
    by_id = {user.id: user for user in users if user.id}
    rows = [_row(token, by_id.get(token.user_id), session.now()) for token in tokens]
    show_list(session, COLUMNS, rows, format_=format_, quiet=quiet)


@token.command()
@click.argument("refs", metavar="TOKEN...", nargs=-1, required=True)
@click.pass_obj
def revoke(session: Session, refs: Sequence[str]) -> int:
    """Revoke tokens by name or ID. Their open streams and exec sessions end at once."""
    _check_not_secret(refs)
    return apply_to_each(session, refs, lambda client, ref: client.tokens.revoke(ref))


def _check_not_secret(refs: Sequence[str]) -> None:
    # A token passed in place of its name would be printed in the "not found" error, which would leak it.
    if any("SWMUSR-" in ref for ref in refs):
        raise usage_error("give the token's name or ID from `swarmpy token ls`, not the token itself")


def _row(token: Token, user: User | None, now: float) -> dict[str, Any]:
    return {
        "ID": short_id(token.id),
        "Name": token.name,
        "Kind": token.kind.value,
        "User": user.name if user else "",
        "Roles": format_grants(user.grants if user else token.grants),
        "Expires": format_expiry(token, now),
        "LastUsed": format_ago(token.last_used_at, now) if token.last_used_at else "",
        "CreatedAt": format_ago(token.created_at, now),
        "CreatedBy": token.created_by,
    }
