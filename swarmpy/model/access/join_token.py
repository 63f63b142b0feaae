"""Join tokens that expire, or that admit only a given number of nodes."""

from typing import Final

from swarmpy.model.base import Model
from swarmpy.model.states import NodeRole

MAX_JOIN_TOKENS: Final = 1000
MAX_USES: Final = 10_000
MAX_TTL_S: Final = 365 * 86400.0


class LimitedJoinToken(Model, frozen=True):
    """A stored join token. `id` is the SHA-256 of its text, which is not stored.

    `parent` is the SHA-256 of the permanent token of the same role, so rotating that token revokes this one.
    `expires_at` is a Unix time; 0 is never. `max_uses` 0 is unlimited. The API creates and deletes rows, and the CA
    counts `uses` in the transaction that admits a node.
    """

    id: str
    parent: str
    role: NodeRole = NodeRole.WORKER
    expires_at: float = 0.0
    max_uses: int = 0
    uses: int = 0
    last_used_at: float = 0.0
    version: int = 0

    def is_expired(self, now: float) -> bool:
        return 0 < self.expires_at <= now

    @property
    def is_used_up(self) -> bool:
        return 0 < self.max_uses <= self.uses
