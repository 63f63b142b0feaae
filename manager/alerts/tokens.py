"""The issues of tokens and client certificates that are about to expire. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import Owner, new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.store.tables import TOKENS, USERS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import Token
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.security.server_certificates import format_time


def token_issues(observed: Observations) -> Iterator[ClusterIssue]:
    """Yield an issue for each token that expires soon or has just expired.

    If the issue ended when the token expired, it would look as if someone had fixed it.
    """
    for token in observed.view.all(TOKENS):
        if abs(token.expires_at - observed.now) < token.expiry_notice_s:
            yield _issue(observed.view, token, observed.now)


def _issue(view: StoreView, token: Token, now: float) -> ClusterIssue:
    user = view.get(USERS, token.user_id)
    subject = f"{token.kind} {token.name}" + (f" of user {user.name}" if user else "")
    summary = "has expired" if token.is_expired(now) else "expires soon"
    found = IssueAdvice(
        f"it is valid until {format_time(token.expires_at)}; after that, whatever uses it is refused",
        f"if it is needed, replace it with `swarmpy token create`; then run `swarmpy token revoke {token.id}`",
    )
    owner, since = Owner("token", token.id, token.name), token.expires_at - token.expiry_notice_s
    return new_issue(Condition.TOKEN_EXPIRING, owner, summary, found, since=since, subject=subject)
