"""Validation of users, tokens and grants."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

import msgspec

from swarmpy.errors import invalid
from swarmpy.model.access.users import LOCAL_USER, NO_QUOTA, Grant, Role
from swarmpy.model.allowlist.exceptions import parse_allow

MAX_GRANTS: Final = 32
MAX_PATTERNS: Final = 32
MAX_GRANTS_BYTES: Final = 16_384

_NAME: Final = re.compile(r"[A-Za-z0-9][\w.@+-]{0,63}", re.ASCII)
_PATTERN: Final = re.compile(r"[A-Za-z0-9][\w-]{0,62}\*?|\*", re.ASCII)


def check_name(noun: str, name: str) -> None:
    """Raise INVALID_ARGUMENT unless `name` is valid for a user or token."""
    if not _NAME.fullmatch(name):
        raise invalid(
            f"invalid {noun} name {name[:80]!r}: use 1 to 64 letters, digits and `_.@+-`, and start with a letter or "
            "digit"
        )
    if noun == "user" and name.casefold() == LOCAL_USER:
        raise invalid(
            f"the name {LOCAL_USER} is reserved for commands that run locally on a manager: choose another name"
        )


def normalize_grants(grants: Sequence[Grant]) -> tuple[Grant, ...]:
    """Return grants in their stored form. Raises INVALID_ARGUMENT if one is invalid."""
    if len(grants) > MAX_GRANTS:
        raise invalid(f"{len(grants)} grants are too many: the maximum is {MAX_GRANTS}; use patterns such as shop-*")
    normalized = tuple(dict.fromkeys(map(_normalize_grant, grants)))
    if len(msgspec.msgpack.encode(normalized)) > MAX_GRANTS_BYTES:
        raise invalid(f"the grants are larger than {MAX_GRANTS_BYTES} bytes: use patterns and port ranges")
    return normalized


def check_stack_patterns(noun: str, patterns: Sequence[str]) -> None:
    """Raise INVALID_ARGUMENT unless a grant or an alert receiver can have these stack patterns."""
    if len(patterns) > MAX_PATTERNS:
        raise invalid(f"{len(patterns)} stacks are too many: a {noun} has at most {MAX_PATTERNS}")
    for pattern in patterns:
        if not _PATTERN.fullmatch(pattern):
            raise invalid(f"invalid stack pattern {pattern[:80]!r}: use a stack's name, a prefix such as shop-*, or *")


def _normalize_grant(grant: Grant) -> Grant:
    if grant.allow and grant.role is not Role.DEPLOYER:
        raise invalid(f"the {grant.role} role takes no exceptions: remove --allow, or use the deployer role")
    if grant.quota != NO_QUOTA and grant.role not in (Role.OPERATOR, Role.DEPLOYER):
        raise invalid(f"the {grant.role} role takes no quota: remove --quota, or use the operator or deployer role")
    if min(msgspec.structs.astuple(grant.quota)) < 0:
        raise invalid("a quota cannot be negative: use 0 for no limit")
    if grant.role is Role.ADMIN:
        if grant.stacks:
            raise invalid("the admin role cannot be limited to stacks: remove --stack, or use the deployer role")
        return grant
    if not grant.stacks:
        raise invalid(f"the {grant.role} role needs stacks: add --stack NAME, or --stack '*' for all")
    check_stack_patterns("grant", grant.stacks)
    return msgspec.structs.replace(grant, stacks=tuple(sorted(set(grant.stacks))), allow=parse_allow(grant.allow))
