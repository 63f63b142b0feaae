"""The users, tokens and single sign-on rules that have a role on a stack, other than admins."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.store.tables import SSO_ISSUERS, TOKENS, USERS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import Grant, Role


def has_deployer(view: StoreView, stack: str) -> bool:
    """Return whether a user, a token or a single sign-on rule has the deployer role on a stack."""
    return any(grant.role is Role.DEPLOYER and grant.covers(stack) for _, grant in _grants(view))


def readers(view: StoreView, stack: str) -> list[str]:
    """Return everyone with a role on a stack, such as `ann (deployer)`."""
    own = ((holder, grant.role) for holder, grant in _grants(view) if grant.covers(stack))
    return sorted({f"{holder} ({role.value})" for holder, role in own if role is not Role.ADMIN})


def _grants(view: StoreView) -> Iterator[tuple[str, Grant]]:
    yield from ((user.name, grant) for user in view.all(USERS) for grant in user.grants)
    yield from ((f"logins at {sso.name}", rule.grant) for sso in view.all(SSO_ISSUERS) for rule in sso.spec.rules)
    yield from ((f"token {token.name}", grant) for token in view.all(TOKENS) for grant in token.grants)
