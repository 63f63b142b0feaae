"""Single sign-on: the OpenID Connect issuers that a cluster trusts, and the roles that their tokens get."""

import enum
from typing import Final

from swarmpy.model.access.users import Grant
from swarmpy.model.base import Model

DEFAULT_SESSION_TTL_S: Final = 8 * 3600.0
CI_SESSION_TTL_S: Final = 15 * 60.0


class IssuerKind(enum.StrEnum):
    """Whether people log in at an issuer with a browser, or CI jobs present a JWT that it gave them."""

    BROWSER = "browser"
    CI = "ci"


class SsoRule(Model, frozen=True):
    """A rule that gives `grant` to the single sign-on identities that match it.

    An identity must be in `group`, if that is set, and meet all the conditions in `claims`. A condition is
    `name=value`. A value that ends in `*` is a prefix.
    """

    grant: Grant
    group: str = ""
    claims: tuple[str, ...] = ()

    @property
    def condition(self) -> str:
        """The rule's group and claims as one string, which a session stores to record that it matched this rule."""
        return "\n".join((self.group, *self.claims))


class IssuerSpec(Model, frozen=True):
    """An OpenID Connect issuer. `url` is the `iss` of its tokens, and `audience` their `aud` or client id.

    `ca_pem` replaces the system's roots for requests to the issuer. The fields after `rules` apply only to browsers:
    `scopes` are requested in addition to `openid`, `profile` and `email`, and `name_claim` names the user instead of a
    verified email address.
    """

    name: str
    url: str
    audience: str
    kind: IssuerKind = IssuerKind.BROWSER
    ca_pem: str = ""
    rules: tuple[SsoRule, ...] = ()
    groups_claim: str = "groups"
    name_claim: str = ""
    scopes: tuple[str, ...] = ()
    session_ttl_s: float = DEFAULT_SESSION_TTL_S


class Issuer(Model, frozen=True):
    """A stored issuer. `sealed_secret` is its client secret, encrypted with the cluster's `data_key`."""

    id: str
    spec: IssuerSpec
    sealed_secret: bytes = b""
    version: int = 0

    @property
    def name(self) -> str:
        return self.spec.name
