"""Join tokens: checking them, counting their uses, and storing tokens that have an expiry or a use limit."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import msgspec

from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.manager.store.tables import JOIN_TOKENS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.join_token import MAX_JOIN_TOKENS, MAX_TTL_S, MAX_USES, LimitedJoinToken
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.states import NodeRole
from swarmpy.security.tokens import parse_token, tokens_equal
from swarmpy.util.digest import hex_digest, is_hex_digest

RETRY_WINDOW_S: Final = 600.0
"""How long a used-up token is still recognized, so that its last node can retry a join whose response was lost."""

_MAX_DELETIONS: Final = 50


@dataclass(frozen=True, slots=True)
class AcceptedJoinToken:
    """The role that a token grants. `row_id` is empty for the cluster's two permanent tokens."""

    role: NodeRole
    row_id: str = ""


def check_join_token(view: StoreView, cluster: Cluster, text: str, now: float) -> AcceptedJoinToken:
    """Identify a token. Its remaining uses are checked by `count_use`, which a retried join skips.

    Raises:
        SwarmError: INVALID_ARGUMENT if it is malformed, PERMISSION_DENIED if it is unknown or no longer valid.
    """
    token = parse_token(text)
    if tokens_equal(cluster.join_tokens.worker, str(token)):
        return AcceptedJoinToken(NodeRole.WORKER)
    if tokens_equal(cluster.join_tokens.manager, str(token)):
        return AcceptedJoinToken(NodeRole.MANAGER)
    row = view.get(JOIN_TOKENS, hex_digest(str(token)))
    if row is None or _is_revoked(cluster, row):
        raise _unknown_token()
    if _is_finished(row, now):
        raise _finished_token(row)
    return AcceptedJoinToken(row.role, row.id)


def count_use(tx: Transaction, token: AcceptedJoinToken, now: float) -> None:
    """Count one admitted node against a limited token. Raises PERMISSION_DENIED if it has no use left."""
    if not token.row_id:
        return
    row = tx.get(JOIN_TOKENS, token.row_id)
    if row is None:
        raise _unknown_token()
    if row.is_used_up:
        raise _finished_token(row)
    tx.update(JOIN_TOKENS, msgspec.structs.replace(row, uses=row.uses + 1, last_used_at=now))


def add_join_token(
    tx: Transaction, cluster: Cluster, sha256: str, role: NodeRole, *, ttl_s: float, uses: int, now: float
) -> None:
    """Store the hash of a limited token, and delete some that can no longer be used.

    Raises:
        SwarmError: INVALID_ARGUMENT for bad limits, FAILED_PRECONDITION if there are too many tokens.
    """
    if not is_hex_digest(sha256):
        raise invalid("the join token's hash must be a SHA-256 in lower-case hexadecimal")
    if not 0 <= ttl_s <= MAX_TTL_S or not 0 <= uses <= MAX_USES or not (ttl_s or uses):
        raise invalid(f"a limited join token needs a lifetime of at most 365 days, or 1 to {MAX_USES} uses")
    unusable = [row for row in tx.all(JOIN_TOKENS) if _is_finished(row, now) or _is_revoked(cluster, row)]
    for row in unusable[:_MAX_DELETIONS]:
        tx.delete(JOIN_TOKENS, row.id)
    if len(tx.all(JOIN_TOKENS)) >= MAX_JOIN_TOKENS:
        raise precondition(
            f"a cluster can have {MAX_JOIN_TOKENS} limited join tokens: wait until some expire, or revoke them with "
            "`swarmpy swarm join-token --rotate`"
        )
    expires_at = now + ttl_s if ttl_s else 0.0
    tx.create(JOIN_TOKENS, LimitedJoinToken(sha256, _parent(cluster, role), role, expires_at, uses))


def _parent(cluster: Cluster, role: NodeRole) -> str:
    return hex_digest(cluster.join_tokens.manager if role is NodeRole.MANAGER else cluster.join_tokens.worker)


def _is_revoked(cluster: Cluster, row: LimitedJoinToken) -> bool:
    return row.parent != _parent(cluster, row.role)


def _is_finished(row: LimitedJoinToken, now: float) -> bool:
    return row.is_expired(now) or (row.is_used_up and now >= row.last_used_at + RETRY_WINDOW_S)


def _unknown_token() -> SwarmError:
    return SwarmError(
        Code.PERMISSION_DENIED,
        "the join token is wrong or was rotated: print the current one with `swarmpy swarm join-token worker`",
    )


def _finished_token(row: LimitedJoinToken) -> SwarmError:
    problem = f"has reached its limit (--uses {row.max_uses})" if row.is_used_up else "has expired"
    return SwarmError(
        Code.PERMISSION_DENIED,
        f"the join token {problem}: create another with `swarmpy swarm join-token {row.role.name.lower()} --ttl 1h`",
    )
