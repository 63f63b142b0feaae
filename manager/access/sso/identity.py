"""Derives a user's name from verified JWT claims, and finds the issuer's rules that the claims match. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from swarmpy.errors import Code, SwarmError
from swarmpy.model.access.sso import IssuerKind, IssuerSpec, SsoRule
from swarmpy.util.digest import hex_digest

MAX_NAME_LENGTH: Final = 200
_EMAIL_CLAIMS: Final = ("email", "email_verified", "xms_edov")

Claims = Mapping[str, Any]


class SsoIdentity(NamedTuple):
    """A verified identity. `name` is for display; `subject` is a digest of the claim `sub`, which no user chooses."""

    name: str
    subject: str
    rules: tuple[SsoRule, ...]


def identify(spec: IssuerSpec, claims: Claims) -> SsoIdentity:
    if spec.kind is IssuerKind.CI:
        name = f"{spec.name}/{claims['sub']}"
    else:
        name = next(filter(None, values_of(claims, spec.name_claim or "email")), claims["sub"])
    groups = set(values_of(claims, spec.groups_claim))
    rules = tuple(
        rule
        for rule in spec.rules
        if (not rule.group or rule.group in groups) and all(_meets(claims, claim) for claim in rule.claims)
    )
    printable = "".join(char if char.isprintable() else "?" for char in name[:MAX_NAME_LENGTH])
    return SsoIdentity(printable, hex_digest(ascii(claims["sub"]))[:32], rules)


def values_of(claims: Claims, name: str) -> list[str]:
    """Return a claim's values as texts. A name with dots may also be a path, such as `realm_access.roles`."""
    if name == "email" and not _has_verified_email(claims):
        return []  # many providers let users enter any address
    value: Any = claims
    for part in [name] if name in claims else name.split("."):
        value = value.get(part) if isinstance(value, Mapping) else None
    values = value if isinstance(value, list) else [value]
    return [value if isinstance(value, str) else str(value).lower() for value in values if isinstance(value, str | int)]


def _has_verified_email(claims: Claims) -> bool:
    """Return whether the issuer has verified the email address.

    Microsoft Entra ID has no `email_verified` claim. Its `xms_edov` claim says that the domain's owner is verified.
    """
    return values_of(claims, "email_verified" if "email_verified" in claims else "xms_edov") == ["true"]


def lacks_claims(spec: IssuerSpec, claims: Claims) -> bool:
    """Return whether an ID token lacks a claim that is needed for the user's name or for one of the issuer's rules."""
    names = {spec.name_claim or "email", *(claim.partition("=")[0] for rule in spec.rules for claim in rule.claims)}
    names |= {spec.groups_claim for rule in spec.rules if rule.group}
    return not all(values_of(claims, name) for name in names)


def add_user_info(claims: Claims, user_info: Claims) -> dict[str, Any]:
    """Return an ID token's claims, completed with those of a UserInfo response if that is about the same person.

    The email address and its verification flag are always taken together, from the token or from the response.
    """
    if user_info.get("sub") != claims["sub"]:
        return dict(claims)
    source = claims if values_of(claims, "email") or not user_info.get("email") else user_info
    merged = {name: value for name, value in {**user_info, **claims}.items() if name not in _EMAIL_CLAIMS}
    return merged | {name: source[name] for name in _EMAIL_CLAIMS if name in source}


def no_role_error(spec: IssuerSpec, identity: SsoIdentity, claims: Claims) -> SwarmError:
    """Return the error for an identity that meets no rule. It lists the identity's groups, but reveals no rule."""
    reason = f"no rule of issuer {spec.name} matches its claims"
    if spec.kind is IssuerKind.BROWSER:
        groups = values_of(claims, spec.groups_claim)
        reason = f"no rule matches its groups ({ascii(groups)[1:-1][:300]})"
        if not groups:
            reason = f"the ID token lists no groups in the claim {spec.groups_claim}, and no other rule matches"
    if claims.get("email") and not _has_verified_email(claims):
        address = ascii(claims["email"])[:100]
        reason += f"; its address {address} was ignored, because the provider does not mark it as verified"
    return SwarmError(
        Code.PERMISSION_DENIED, f"{identity.name} has no role: {reason}; ask an admin to run `swarmpy sso grant`"
    )


def _meets(claims: Claims, condition: str) -> bool:
    name, _, wanted = condition.partition("=")
    values = values_of(claims, name)
    return any(value.startswith(wanted[:-1]) for value in values) if wanted.endswith("*") else wanted in values
