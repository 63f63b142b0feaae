"""Authentication: from a credential to a caller, and whether that caller is still valid. Pure."""

from __future__ import annotations

from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.caller import LOCAL_ADMIN, Principal
from swarmpy.manager.store.tables import SSO_ISSUERS, TOKENS, USERS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import Grant, Token, TokenKind
from swarmpy.model.deploys.stack_deploy import StackDeploy
from swarmpy.rpc.policy import PACKAGE, Users, require_policy
from swarmpy.security.user_tokens import CERTIFICATE_SCHEME, TOKEN_SCHEME, parse_user_token

_WATCH: Final = f"{PACKAGE}Control/Watch"


def authenticate(view: StoreView, credential: str, now_s: float, *, source: str = "", method: str = "") -> Principal:
    """Return the caller that a credential identifies.

    Raises:
        SwarmError: UNAUTHENTICATED, the credential is malformed, unknown, revoked or expired.
    """
    is_certificate = credential.startswith(CERTIFICATE_SCHEME)
    digest = credential.removeprefix(CERTIFICATE_SCHEME) if is_certificate else _token_digest(credential)
    token = next(iter(view.find(TOKENS, "digest", digest)), None)
    if token is None or (token.kind is TokenKind.CERTIFICATE) != is_certificate:
        noun = "certificate" if is_certificate else "token"
        raise _unauthenticated(
            f"the {noun} was revoked, or is not one of this cluster: log in again, or ask an admin for a new one"
        )
    _check_expiry(token, now_s)
    user = view.get(USERS, token.user_id)
    name = user.name if user else f"{'sso' if token.kind is TokenKind.SESSION else 'token'}:{token.name}"
    return Principal(name, _checked_grants(view, token), token.id, token.user_id, source, method)


def deploy_author(view: StoreView, deploy: StackDeploy, method: str) -> Principal:
    """Return the user who started a deploy, with that user's current grants. The leader deploys as this user.

    The deploy continues even if the user's credential expires in the meantime.

    Raises:
        SwarmError: UNAUTHENTICATED if the user's credential was revoked.
    """
    assert deploy.run is not None
    if not deploy.run.token_id:
        return Principal(deploy.user, LOCAL_ADMIN.grants, method=method, in_deploy=deploy.id)
    if (token := view.get(TOKENS, deploy.run.token_id)) is None:
        raise _unauthenticated(f"the credential of {deploy.user}, who started the deploy, was revoked")
    grants = _checked_grants(view, token)
    return Principal(deploy.user, grants, token.id, token.user_id, deploy.run.address, method, deploy.id)


def check_policy(caller: Principal) -> None:
    """Raise PERMISSION_DENIED unless the caller has, on some stack, the role that its method needs."""
    policy = require_policy(caller.method)
    if policy.users is Users.NONE:
        raise SwarmError(Code.PERMISSION_DENIED, f"{caller.user} may not make this call: it is only for nodes")
    if policy.role is not None and not any(grant.role.includes(policy.role) for grant in caller.grants):
        raise caller.denied(policy.action, policy.role)


def check_unchanged(view: StoreView, caller: Principal, now_s: float | None = None) -> Token:
    """Return the token of an authenticated caller, if it still gives the same permissions.

    Raises:
        SwarmError: UNAUTHENTICATED if it was revoked, or has expired by `now_s`. If its grants have changed, an error
            that makes the client start over: COMPACTED for a watch, otherwise UNAVAILABLE.
    """
    token = view.get(TOKENS, caller.token_id)
    if token is None:
        raise _unauthenticated(
            f"the credential of {caller.user} was revoked: log in again, or ask an admin for a new one"
        )
    if now_s is not None:
        _check_expiry(token, now_s)
    if _checked_grants(view, token) != caller.grants:
        code = Code.COMPACTED if caller.method == _WATCH else Code.UNAVAILABLE
        raise SwarmError(code, f"the roles of {caller.user} changed during the call: try again")
    return token


def grants_of(view: StoreView, token: Token) -> tuple[Grant, ...]:
    """Return a token's current grants. `view` must include the rows that are hidden from the caller."""
    if token.issuer_id:
        issuer = view.get(SSO_ISSUERS, token.issuer_id)
        rules = issuer.spec.rules if issuer else ()
        return tuple(dict.fromkeys(rule.grant for rule in rules if rule.condition in token.conditions))
    user = view.get(USERS, token.user_id)
    return token.grants if user is None else user.grants


def _checked_grants(view: StoreView, token: Token) -> tuple[Grant, ...]:
    grants = grants_of(view, token)
    if token.issuer_id and not grants:
        raise _unauthenticated(f"the session of {token.name} has ended, because its roles were revoked: log in again")
    return grants


def _token_digest(credential: str) -> str:
    if not credential.startswith(TOKEN_SCHEME):
        raise _unauthenticated("this call needs a token: set SWARMPY_TOKEN or SWARMPY_TOKEN_FILE")
    try:
        return parse_user_token(credential.removeprefix(TOKEN_SCHEME)).digest
    except SwarmError as error:
        raise _unauthenticated(error.message) from error


def _check_expiry(token: Token, now_s: float) -> None:
    if token.is_expired(now_s):
        fix = "log in again" if token.kind is TokenKind.SESSION else "ask an admin for a new one"
        raise _unauthenticated(f"{token.kind} {token.name} has expired: {fix}")


def _unauthenticated(message: str) -> SwarmError:
    return SwarmError(Code.UNAUTHENTICATED, message)
