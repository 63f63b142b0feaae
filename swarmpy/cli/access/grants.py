"""The flags that describe a grant, and the display of grants and expiry times."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click
from msgspec.structs import replace

from swarmpy.cli.flags.values import usage_error
from swarmpy.docker_json.timestamps import format_ago
from swarmpy.errors import SwarmError
from swarmpy.model.access import Grant, Role, Token
from swarmpy.model.allowlist.exceptions import HELP, ExceptionKind
from swarmpy.model.states import NodeRole
from swarmpy.model.validate.access import normalize_grants
from swarmpy.units import human_duration, parse_lifetime_s

if TYPE_CHECKING:
    from swarmpy.cli.session import Session

Command = TypeVar("Command", bound=Callable[..., Any])

ROLES: Final = click.Choice([role.value for role in Role])
NEVER: Final = "never"


def grant_options(command: Command) -> Command:
    """Add `--role`, `--stack` and `--allow` to a command."""
    stack_help = "A stack that the role applies to: a name, a prefix such as 'shop-*', or '*' for everything."
    command = click.option("--allow", multiple=True, metavar="KIND=VALUE,...", help=HELP)(command)
    command = click.option("--stack", "stacks", multiple=True, metavar="PATTERN", help=stack_help)(command)
    return click.option("--role", type=ROLES, help="The role to grant.")(command)


def ttl_option(command: Command) -> Command:
    """Add `--ttl` to a command that creates a credential."""
    text = f"The lifetime, such as 12h or 30d, or `{NEVER}` (default: 90d)."
    return click.option("--ttl", default="90d", metavar="DURATION", help=text)(command)


def split_patterns(values: Iterable[str]) -> tuple[str, ...]:
    return tuple(pattern.strip() for value in values for pattern in value.split(","))


def parse_grants(role: str | None, stacks: Sequence[str], allow: Sequence[str]) -> tuple[Grant, ...]:
    """Return the grant that the flags describe, or none if they were not given."""
    if role is None:
        if stacks or allow:
            raise usage_error("--stack and --allow need --role")
        return ()
    return normalize_grants([Grant(role=Role(role), stacks=split_patterns(stacks), allow=tuple(allow))])


def allow_managers_if_needed(session: Session, grant: Grant) -> Grant:
    """Add the exception `managers` to a deployer's grant, with a warning, if its tasks would have no other node."""
    from swarmpy.client import NodeFilter

    if grant.role is not Role.DEPLOYER or ExceptionKind.MANAGERS in grant.allow:
        return grant
    if session.run(lambda client: client.nodes.list(NodeFilter(roles=(NodeRole.WORKER,)))):
        return grant
    session.warn(
        f"Warning: adding `--allow {ExceptionKind.MANAGERS}`, because the swarm has no workers. A task that escapes "
        "its container on a manager controls the swarm. The exception stays when workers join: replace the grant then."
    )
    return replace(grant, allow=(*grant.allow, ExceptionKind.MANAGERS.value))


def parse_lifetime_flag_s(flag: str, text: str) -> float:
    try:
        return parse_lifetime_s(text)
    except SwarmError as error:
        raise usage_error(f"{flag}: {error.message}") from error


def parse_ttl_s(text: str) -> float:
    """Parse `--ttl`; `never` is 0."""
    if text == NEVER:
        return 0.0
    ttl_s = parse_lifetime_flag_s("--ttl", text)
    if not ttl_s:
        raise usage_error(f"--ttl must be longer than 0; for no expiry, use --ttl {NEVER}")
    return ttl_s


def format_grant(grant: Grant) -> str:
    stacks = f" on {','.join(grant.stacks)}" if grant.stacks else ""
    return f"{grant.role}{stacks}" + (f" (allow {','.join(grant.allow)})" if grant.allow else "")


def format_grants(grants: Iterable[Grant]) -> str:
    return "; ".join(map(format_grant, grants)) or "none"


def format_expiry(token: Token, now: float) -> str:
    if token.is_expired(now):
        return f"expired {format_ago(token.expires_at, now).lower()}"
    return f"in {human_duration(token.expires_at - now).lower()}" if token.expires_at else NEVER
