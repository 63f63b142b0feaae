"""The flags that describe a grant, the display of grants and expiry times, and warnings about new credentials."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click
from msgspec.structs import replace

from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.session import Session
from swarmpy.docker_json.timestamps import format_ago
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.access.users import NO_QUOTA, Grant, Role, Token
from swarmpy.model.allowlist.exceptions import HELP, ExceptionKind, parse_allow
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.deploys.quota import UNLIMITED, format_quota, parse_quota
from swarmpy.model.states import NodeRole
from swarmpy.model.validate.access import normalize_grants
from swarmpy.util.units import human_duration, parse_lifetime_s

if TYPE_CHECKING:
    from swarmpy.client import Client

Command = TypeVar("Command", bound=Callable[..., Any])

ROLES: Final = click.Choice([role.value for role in Role])
NEVER: Final = "never"
QUOTA_HELP: Final = (
    f"The most that each stack may use, such as replicas=20,cpus=4,memory=8g,images=20g. `{UNLIMITED}` removes one "
    "of these; images then have the default of 10g."
)
MANAGERS_WARNING: Final = (
    f"adding `--allow {ExceptionKind.MANAGERS}`, because the swarm has no workers. A task that escapes "
    "its container on a manager controls the swarm. When workers have joined, remove the exception with "
    f"`--allow-rm {ExceptionKind.MANAGERS}`."
)
_PORT_IS_OFF: Final = "the user port is off; open it with `swarmpy swarm update --user-port PORT`"
_ROOT_IS_ROTATING: Final = "the root CA is being rotated, and this credential stops working when that finishes"


def grant_options(command: Command) -> Command:
    """Add `--role`, `--stack`, `--allow` and `--quota` to a command."""
    stack_help = "A stack that the role applies to: a name, a prefix such as 'shop-*', or '*' for everything."
    command = limit_options(command)
    command = click.option("--stack", "stacks", multiple=True, metavar="PATTERN", help=stack_help)(command)
    return click.option("--role", type=ROLES, help="The role to grant.")(command)


def limit_options(command: Command) -> Command:
    """Add `--allow` and `--quota` to a command."""
    command = click.option("--quota", multiple=True, metavar="RESOURCE=AMOUNT,...", help=QUOTA_HELP)(command)
    return click.option("--allow", multiple=True, metavar="KIND=VALUE,...", help=HELP)(command)


def allow_rm_option(command: Command) -> Command:
    """Add `--allow-rm` to a command that can change an existing grant."""
    text = "Exceptions to remove, as they were granted."
    return click.option("--allow-rm", multiple=True, metavar="KIND=VALUE,...", help=text)(command)


def ttl_option(command: Command) -> Command:
    """Add `--ttl` to a command that creates a credential."""
    text = f"The lifetime, such as 12h or 30d, or `{NEVER}` (default: 90d)."
    return click.option("--ttl", default="90d", metavar="DURATION", help=text)(command)


def split_patterns(values: Iterable[str]) -> tuple[str, ...]:
    return tuple(pattern.strip() for value in values for pattern in value.split(","))


@dataclass(frozen=True, slots=True)
class GrantChange:
    """A change to a grant, from `--allow`, `--allow-rm` and `--quota`. Settings that they omit stay unchanged."""

    allow: Sequence[str] = ()
    allow_rm: Sequence[str] = ()
    quota: Sequence[str] = ()

    def apply(self, grant: Grant) -> Grant:
        removed = parse_allow(self.allow_rm)
        if missing := [exception for exception in removed if exception not in grant.allow]:
            raise precondition(
                f"there is no exception {missing[0]} to remove with --allow-rm: the grant is {format_grant(grant)}"
            )
        allow = (*(exception for exception in grant.allow if exception not in removed), *self.allow)
        return normalize_grants([replace(grant, allow=allow, quota=parse_quota(self.quota, grant.quota))])[0]


def parse_grants(role: str | None, stacks: Sequence[str], change: GrantChange) -> tuple[Grant, ...]:
    """Return a tuple with the grant that the flags describe, or an empty tuple if `--role` was not given."""
    if role is None:
        if stacks or change.allow or change.quota:
            raise usage_error("--stack, --allow and --quota need --role")
        return ()
    return (GrantChange(change.allow, quota=change.quota).apply(Grant(role=Role(role), stacks=split_patterns(stacks))),)


def merged_grant(session: Session, existing: Iterable[Grant], requested: Grant, change: GrantChange) -> Grant:
    """Apply `change` to the existing grant with the same role and stacks as `requested`, or else to a new grant."""
    same = [grant for grant in existing if is_same_scope(grant, requested)]
    if same:
        return changed_grant(session, same[0], change)
    return allow_managers_if_needed(session, change.apply(requested))


def changed_grant(session: Session, grant: Grant, change: GrantChange) -> Grant:
    changed = change.apply(grant)
    if changed == grant:
        session.warn("Nothing changed: this is already granted. To remove an exception, use --allow-rm.")
    return changed


def is_same_scope(grant: Grant, other: Grant) -> bool:
    return (grant.role, grant.stacks) == (other.role, other.stacks)


def allow_managers_if_needed(session: Session, grant: Grant) -> Grant:
    """Return `grant`, extended to allow manager nodes if a deployer's tasks would have no other node to run on.

    Print a warning if the grant is extended.
    """
    if grant.role is not Role.DEPLOYER or not session.run(lambda client: needs_managers(client, grant)):
        return grant
    session.warn(f"Warning: {MANAGERS_WARNING}")
    return allow_managers(grant)


async def needs_managers(client: Client, grant: Grant) -> bool:
    """Return whether the tasks of a deployer with this grant would have no node to run on."""
    from swarmpy.client import NodeFilter

    if grant.role is not Role.DEPLOYER or ExceptionKind.MANAGERS in grant.allow:
        return False
    return not await client.nodes.list(NodeFilter(roles=(NodeRole.WORKER,)))


def allow_managers(grant: Grant) -> Grant:
    return replace(grant, allow=(*grant.allow, ExceptionKind.MANAGERS.value))


def parse_lifetime_flag_s(flag: str, text: str) -> float:
    try:
        return parse_lifetime_s(text)
    except SwarmError as error:
        raise usage_error(f"{flag}: {error.message}") from error


def parse_ttl_s(text: str) -> float:
    """Parse `--ttl` and return seconds. Return 0 for `never`, which means no expiry."""
    if text == NEVER:
        return 0.0
    ttl_s = parse_lifetime_flag_s("--ttl", text)
    if not ttl_s:
        raise usage_error(f"--ttl must be longer than 0; for no expiry, use --ttl {NEVER}")
    return ttl_s


def warn_if_port_is_off(session: Session, cluster: Cluster) -> None:
    if not cluster.spec.access.port:
        session.warn(f"Warning: {_PORT_IS_OFF}")


def warn_if_rotating(session: Session, cluster: Cluster) -> None:
    if cluster.root_ca.next is not None:
        session.warn(f"Warning: {_ROOT_IS_ROTATING}")


def credential_warnings(cluster: Cluster) -> list[str]:
    """Return the reasons why a new credential would not work, now or soon."""
    applies = {_ROOT_IS_ROTATING: cluster.root_ca.next is not None, _PORT_IS_OFF: not cluster.spec.access.port}
    return [warning for warning, is_true in applies.items() if is_true]


def format_grant(grant: Grant) -> str:
    stacks = f" on {','.join(grant.stacks)}" if grant.stacks else ""
    allow = f" (allow {','.join(grant.allow)})" if grant.allow else ""
    quota = f" (quota {format_quota(grant.quota)})" if grant.quota != NO_QUOTA else ""
    return f"{grant.role}{stacks}{allow}{quota}"


def format_grants(grants: Iterable[Grant]) -> str:
    return "; ".join(map(format_grant, grants)) or "none"


def format_expiry(token: Token, now: float) -> str:
    if token.is_expired(now):
        return f"expired {format_ago(token.expires_at, now).lower()}"
    return f"in {human_duration(token.expires_at - now).lower()}" if token.expires_at else NEVER
