"""Users, their tokens, and the roles that they have on stacks."""

import enum
from collections.abc import Iterable
from typing import Final

from swarmpy.model.base import Model

LOCAL_USER: Final = "local"
"""The reserved user name of a caller who uses a manager's local socket without a credential."""
EXPIRY_NOTICE_S: Final = 14 * 86400.0


class Role(enum.StrEnum):
    """A set of permissions. Each role includes the permissions of the roles that are listed before it."""

    VIEWER = "viewer"
    LOG_READER = "log-reader"
    OPERATOR = "operator"
    DEPLOYER = "deployer"
    ADMIN = "admin"

    def includes(self, other: "Role") -> bool:
        return _RANKS[self] >= _RANKS[other]


_RANKS: Final = {role: rank for rank, role in enumerate(Role)}


class Quota(Model, frozen=True):
    """The most that one stack may use; 0 is unlimited. 10**9 nano-CPUs are one core. See `swarmpy.model.deploys.quota`.

    `image_bytes` limits the images that the stack uploads to the swarm. For that field, 0 selects a default limit.
    """

    replicas: int = 0
    nano_cpus: int = 0
    memory_bytes: int = 0
    image_bytes: int = 0


NO_QUOTA: Final = Quota()


class Grant(Model, frozen=True):
    """A role on the stacks that match one of the patterns in `stacks`. The admin role always covers the whole cluster.

    A pattern is a stack's name, or a prefix followed by `*`. `allow` lists the restricted settings that a deployer may
    use anyway, as `kind=value`. `quota` limits the resources that the holder may give each of the stacks.
    """

    role: Role
    stacks: tuple[str, ...] = ()
    allow: tuple[str, ...] = ()
    quota: Quota = NO_QUOTA

    def covers(self, stack: str) -> bool:
        """Return whether the grant applies to a stack; an empty name stands for objects outside any stack."""
        return self.role is Role.ADMIN or matches_stack(self.stacks, stack)


def matches_stack(patterns: Iterable[str], stack: str) -> bool:
    """Return whether one of the patterns is the stack's name, or a prefix of it followed by `*`."""
    return any(stack.startswith(pattern[:-1]) if pattern.endswith("*") else stack == pattern for pattern in patterns)


def is_granted(grants: Iterable[Grant], role: Role, stack: str) -> bool:
    """Return whether one of the grants gives `role`, or a higher one, on a stack."""
    return any(grant.role.includes(role) and grant.covers(stack) for grant in grants)


class User(Model, frozen=True):
    """A named set of grants. A user authenticates with any of its tokens."""

    id: str
    name: str
    grants: tuple[Grant, ...] = ()
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0


class TokenKind(enum.StrEnum):
    """How a credential is presented: as a secret, as a client certificate, or as the secret of a single sign-on."""

    TOKEN = "token"
    CERTIFICATE = "certificate"
    SESSION = "session"


class Token(Model, frozen=True):
    """A credential. It has the current grants of the user `user_id` or, without a user, its own `grants`.

    `digest` is the SHA-256 of the secret or of the certificate's key; no secret is stored. `expires_at` is a Unix time,
    or 0 for never. `last_used_at` is not stored here: responses copy it from the token's `TokenUse` record, or use 0.

    A token from a single sign-on is called a session, and its `name` is the identity that the provider reported.
    `conditions` records which rules of the issuer `issuer_id` the `subject` matched at login. The session has whatever
    those rules currently grant.
    """

    id: str
    name: str
    kind: TokenKind = TokenKind.TOKEN
    user_id: str = ""
    grants: tuple[Grant, ...] = ()
    digest: str = ""
    expires_at: float = 0.0
    created_by: str = ""
    version: int = 0
    created_at: float = 0.0
    issuer_id: str = ""
    subject: str = ""
    conditions: tuple[str, ...] = ()
    last_used_at: float = 0.0

    def is_expired(self, now_s: float) -> bool:
        return 0 < self.expires_at <= now_s

    @property
    def expiry_notice_s(self) -> float:
        """How long before the token expires to warn: two weeks, or a third of its lifetime if less; 0 for never."""
        if not self.expires_at or self.kind is TokenKind.SESSION:
            return 0.0
        return min(EXPIRY_NOTICE_S, (self.expires_at - self.created_at) / 3)


class TokenUse(Model, frozen=True):
    """The Unix time of a recent use of the token `id`.

    It is stored separately, so that using a token does not change the token's version.
    """

    id: str
    at: float
    version: int = 0


class CallerIdentity(Model, frozen=True):
    """The response to `whoami`. On a manager's local socket there is no token."""

    user: str
    grants: tuple[Grant, ...] = ()
    token: Token | None = None
