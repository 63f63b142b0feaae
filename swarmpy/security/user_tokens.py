"""User tokens, `SWMUSR-1-<digest of the root certificate>-<secret>`, and credentials as the manager receives them.

The digest lets a client verify the cluster before it sends the token.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final

from swarmpy.errors import invalid
from swarmpy.util.digest import hex_digest
from swarmpy.util.ids import RandomBytes, new_id

TOKEN_SCHEME: Final = "token:"
"""Prefix of a credential that is a token's text. The gateway adds it to whatever a remote client sends."""
CERTIFICATE_SCHEME: Final = "certificate:"
"""Prefix of a credential that is the hex SHA-256 of the key in a client certificate that the gateway verified."""

_TOKEN: Final = re.compile(r"SWMUSR-1-([0-9a-z]{50})-([0-9a-z]{25})")


@dataclass(frozen=True, slots=True)
class UserToken:
    """A parsed token. `secret` never appears in a log or an error."""

    root_digest: str
    secret: str = field(repr=False)

    @property
    def text(self) -> str:
        return f"SWMUSR-1-{self.root_digest}-{self.secret}"

    @property
    def digest(self) -> str:
        """The hash that the cluster stores. The secret has 128 random bits, so a slow hash would add nothing."""
        return hex_digest(self.secret)


def new_user_token(root_digest: str, random_bytes: RandomBytes) -> UserToken:
    """Return a new token for the cluster whose root CA has this digest."""
    return UserToken(root_digest, new_id(random_bytes))


def parse_user_token(text: str) -> UserToken:
    """Return a token's parts.

    Raises:
        SwarmError: INVALID_ARGUMENT, the text does not have a token's form.
    """
    match = _TOKEN.fullmatch(text.strip())
    if match is None:
        raise invalid(
            "the token is malformed: expected SWMUSR-1-<50 characters>-<25 characters>; an admin creates one with "
            "`swarmpy token create`"
        )
    return UserToken(match[1], match[2])
