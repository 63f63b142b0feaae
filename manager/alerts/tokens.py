"""The issues of tokens and client certificates that are about to expire. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from swarmpy.manager.store.tables import TOKENS, USERS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import Token
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity, issue_key
from swarmpy.security.server_certificates import format_time

KIND: Final = "token"


def token_issues(view: StoreView, now: float) -> Iterator[ClusterIssue]:
    """Yield an issue for each token that expires soon or has just expired.

    If the issue ended when the token expired, it would look as if someone had fixed it.
    """
    for token in view.all(TOKENS):
        if abs(token.expires_at - now) < token.expiry_notice_s:
            yield _issue(view, token, now)


def _issue(view: StoreView, token: Token, now: float) -> ClusterIssue:
    user = view.get(USERS, token.user_id)
    owner = f" of user {user.name}" if user else ""
    is_expired = token.is_expired(now)
    return ClusterIssue(
        key=issue_key(Condition.TOKEN_EXPIRING, token.id),
        severity=Severity.WARNING.value,
        kind=KIND,
        object_id=token.id,
        name=token.name,
        summary=f"{token.kind} {token.name}{owner} {'has expired' if is_expired else 'expires soon'}",
        cause=f"it is valid until {format_time(token.expires_at)}; after that, whatever uses it is refused",
        fix=f"if it is needed, replace it with `swarmpy token create`; then run `swarmpy token revoke {token.id}`",
        since=token.expires_at - token.expiry_notice_s,
        condition=Condition.TOKEN_EXPIRING.value,
    )
