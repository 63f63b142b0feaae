"""The identity of the swarm's history, by which a restored manager learns that a node has seen newer state.

A revision is not enough, since a restored manager soon writes the same revisions again, with other contents. So each
leader begins an epoch with a random id, and gives nodes a mark of the epoch and the revision that they are sent:

    the managers' epochs                a node's mark     the node has seen
    A from 10, B from 50                A at 40           state that the managers have
    A from 10, C from 30 (restored)     A at 40           newer state: their A has ended at 29
    A from 10, C from 30 (restored)     B at 60           newer state: they do not know B

A mark is signed with a key that only managers have, so a node cannot claim state that it was never sent.
"""

from __future__ import annotations

import hashlib
import hmac
from typing import Final

import msgspec

from swarmpy.model.base import Model

HISTORY_ID: Final = "history"
MAX_EPOCHS: Final = 256
_SIGNATURE_BYTES: Final = hashlib.sha256().digest_size


class Epoch(Model, frozen=True):
    """The revisions from `revision` up to the next epoch, which one leader has written."""

    id: str
    revision: int


class StateMark(Model, frozen=True):
    """A point in a history. `recovered_at` is that of the cluster at this point."""

    epoch: str
    revision: int
    recovered_at: float = 0.0


class StateHistory(Model, frozen=True):
    """The stored history, a single row: the key that signs marks, and the latest epochs, oldest first."""

    id: str
    key: bytes
    epochs: tuple[Epoch, ...] = ()
    version: int = 0

    def with_epoch(self, epoch: Epoch) -> StateHistory:
        return msgspec.structs.replace(self, epochs=(*self.epochs, epoch)[-MAX_EPOCHS:])

    def contains(self, mark: StateMark, revision: int) -> bool:
        """Return whether a mark is in this history, which ends at `revision`. One that is too old to tell counts."""
        for epoch in reversed(self.epochs):
            if epoch.id == mark.epoch:
                return mark.revision <= revision
            revision = epoch.revision - 1
        return mark.revision <= revision

    def sign(self, mark: StateMark, node_id: str) -> bytes:
        data = msgspec.msgpack.encode(mark)
        return self._signature(data, node_id) + data

    def verify(self, signed: bytes, node_id: str) -> StateMark | None:
        """Return the mark that `sign` has encoded for this node; None for anything else."""
        signature, data = signed[:_SIGNATURE_BYTES], signed[_SIGNATURE_BYTES:]
        is_valid = hmac.compare_digest(signature, self._signature(data, node_id))
        return msgspec.msgpack.decode(data, type=StateMark) if is_valid else None

    def _signature(self, data: bytes, node_id: str) -> bytes:
        return hmac.digest(self.key, node_id.encode() + b"\0" + data, "sha256")


class NewerState(Model, frozen=True):
    """A record that the node `id` has seen newer state than the managers have. The swarm is halted while any exists.

    Attributes:
        name: the node's name. The managers have no row of a node that has joined since their state was saved.
        since: when the node first reported this, in Unix time.
        tasks: the node's running tasks that the managers do not expect there, such as `db.1`.
        volumes: the node's volumes with writes that the managers do not know about. Each has the slot of the replica
            that has written it, or `ANY_SLOT` if only a transfer has.
        directories: by path, the replicas that write to a local directory there, but have their claim on another node.
        has_newer_root: the node trusts a later root CA, so these managers can never give it a session.
    """

    id: str
    name: str
    mark: StateMark
    since: float = 0.0
    tasks: tuple[str, ...] = ()
    volumes: dict[str, int] = {}
    directories: dict[str, tuple[str, ...]] = {}
    has_newer_root: bool = False
    version: int = 0
