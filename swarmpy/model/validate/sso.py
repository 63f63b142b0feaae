"""Validation of single sign-on issuers and their rules."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import urlsplit

import msgspec

from swarmpy.errors import invalid
from swarmpy.model.access.sso import IssuerKind, IssuerSpec, SsoRule
from swarmpy.model.validate.access import check_name, normalize_grants

MAX_RULES: Final = 256
MAX_CONDITIONS: Final = 8
MAX_TEXT_LENGTH: Final = 512
MAX_SPEC_BYTES: Final = 128 * 1024
MAX_SESSION_TTL_S: Final = 24 * 3600.0

_LOOPBACK: Final = re.compile(r"localhost|::1|127(\.\d{1,3}){3}", re.ASCII)
_SCOPE: Final = re.compile(r"[!#-\[\]-~]{1,200}")
_OWNER_CLAIMS: Final = re.compile(
    r"sub"
    r"|repository(_id|_owner|_owner_id)?|enterprise(_id)?|workflow_ref"  # GitHub Actions, Forgejo
    r"|(job_)?(project|namespace)_(path|id)"  # GitLab
    r"|organization_(slug|id)"  # Buildkite
    r"|oidc\.circleci\.com/(project|org)-id"
    r"|(workspace|repository)Uuid"  # Bitbucket Pipelines
    r"|terraform_(organization_(id|name)|(project|workspace)_id)"
)
"""JWT claims that name the owner of a CI job.

Any customer of the CI service is assumed to be able to match the other claims.

Anyone can call a public workflow or push a public commit, and a person becomes the actor just by leaving a comment.
"""


def is_secure_url(url: str) -> bool:
    """Return whether a URL has a host and no credentials, and uses HTTPS or stays on loopback."""
    try:
        parts = urlsplit(url)
        host, is_plain = parts.hostname or "", parts.port != 0 and "@" not in parts.netloc
    except ValueError:
        return False
    is_private = parts.scheme == "https" or (parts.scheme == "http" and bool(_LOOPBACK.fullmatch(host)))
    return bool(host) and is_plain and is_private and url.isprintable() and " " not in url


def normalize_issuer(spec: IssuerSpec, stored_rules: Sequence[SsoRule] = ()) -> IssuerSpec:
    """Return an issuer in its stored form. Raises INVALID_ARGUMENT if it is invalid.

    Rules that are already in `stored_rules` are not validated again. Otherwise a rule that only an older release
    accepted would block every change to the issuer.
    """
    check_name("issuer", spec.name)
    _check_text("the issuer's URL", spec.url)
    if not is_secure_url(spec.url) or "?" in spec.url or "#" in spec.url:
        raise invalid("the issuer's URL must start with https://, and have no password, query or fragment")
    _check_text("the audience" if spec.kind is IssuerKind.CI else "the client ID", spec.audience)
    _check_text("the groups claim", spec.groups_claim)
    if spec.name_claim:
        _check_text("the name claim", spec.name_claim)
    if not all(map(_SCOPE.fullmatch, spec.scopes)):
        raise invalid("each scope must be one word of at most 200 ASCII characters: repeat --scope for several")
    if not 60 <= spec.session_ttl_s <= MAX_SESSION_TTL_S:
        raise invalid("the lifetime of sessions must be between 1m and 24h")
    if len(spec.rules) > MAX_RULES:
        raise invalid(f"an issuer can have at most {MAX_RULES} rules: revoke some first")
    if len(msgspec.msgpack.encode(spec)) > MAX_SPEC_BYTES:
        raise invalid(
            f"the issuer's CA file and rules are larger than {MAX_SPEC_BYTES} bytes: keep only the issuer's own CA "
            "in the file"
        )
    rules = dict.fromkeys(rule if rule in stored_rules else _normalize_rule(rule, spec.kind) for rule in spec.rules)
    return msgspec.structs.replace(spec, rules=tuple(rules))


def _normalize_rule(rule: SsoRule, kind: IssuerKind) -> SsoRule:
    if len(rule.claims) > MAX_CONDITIONS:
        raise invalid(f"a rule can have at most {MAX_CONDITIONS} claim conditions")
    for condition in rule.claims:
        _check_condition(condition)
    if kind is IssuerKind.CI:
        if rule.group:
            raise invalid("CI jobs have no groups: use --claim, such as --claim repository=acme/shop")
        if not any(map(_names_an_owner, rule.claims)):
            raise invalid(
                "a CI rule needs a condition that names your repository or organization, such as --claim "
                "repository=acme/shop, or a condition on the job's `sub` claim: otherwise the rule could admit the "
                "jobs of all the issuer's customers"
            )
    elif rule.group:
        _check_text("the group", rule.group)
    elif not rule.claims:
        raise invalid("a rule needs a condition: add --group NAME or --claim NAME=VALUE")
    (grant,) = normalize_grants([rule.grant])
    return SsoRule(grant=grant, group=rule.group, claims=tuple(sorted(set(rule.claims))))


def _check_condition(condition: str) -> None:
    _check_text("a claim condition", condition)
    name, _, value = condition.partition("=")
    if not name or not value:
        raise invalid(f"invalid claim condition {condition!r}: use NAME=VALUE, such as repository=acme/shop")
    if "*" in value[:-1] or (value.endswith("*") and not value.endswith(("/*", ":*"))):
        raise invalid(f"invalid claim condition {condition!r}: * is allowed only at the end, after / or :")


def _names_an_owner(condition: str) -> bool:
    name, _, value = condition.partition("=")
    is_open = value.endswith("*") and "/" not in value and value.count(":") < 2  # matches any owner, as in sub=repo:*
    return not is_open and bool(_OWNER_CLAIMS.fullmatch(name))


def _check_text(what: str, text: str) -> None:
    if not 0 < len(text) <= MAX_TEXT_LENGTH or not text.isprintable():
        raise invalid(f"{what} must have 1 to {MAX_TEXT_LENGTH} printable characters")
