"""Volume claims: the stored record of which node holds the data that a service's replica has written."""

from enum import Enum, auto
from typing import Final

from swarmpy.model.base import Model
from swarmpy.model.storage.volume_copy import VolumeCopy

ANY_SLOT: Final = 0
"""The slot number in a claim that belongs to no service yet.

Such a claim is for a volume that a move, import or restore has filled before any replica used it.
"""


class DataState(Enum):
    """The state of a claim's data, derived from the claim's flags.

    If several states apply, the first one listed wins.
    """

    GONE = auto()  # void or superseded
    RELEASED = auto()
    MISSING = auto()
    UNCHECKED = auto()
    PRESENT = auto()


class OtherCopy(Model, frozen=True):
    """A volume on another node with the same name as a claim's missing volume. A user could choose it instead.

    `is_newer` means that this copy is known to have replaced the missing data. For example, the volume was moved, and
    the swarm was then restored from a backup that predates the move.
    """

    node_id: str
    is_newer: bool = False


class VolumeClaim(Model, frozen=True):
    """A record that a slot of a service has written to a local volume or directory on one node.

    A claim names its service by name, so that it outlives the service. Only `manager/volumes/` writes it.

    Attributes:
        service: the service's name, case-folded.
        source: the volume's name, or the absolute path of a bind mount, with placeholders filled in.
        node_name: kept for messages about a node that was removed.
        task_id: the slot's latest task that ran there.
        used_at: when that task was created, in wall seconds. It orders a slot's claims.
        is_void: the node has no local volume of this name: a user removed it, or it is on a file server or plugin.
        is_released: the user allows the slot's next task to start on another node.
        left_at: when a task of the slot started on another node, without this data, in wall seconds; 0 if none did, or
            once a user has acknowledged it.
        is_pinned: the slot's next task waits for this node, whatever its volume affinity.
        is_superseded: this copy no longer counts, because a transfer has put the slot's data on another node, or
            because another slot that shares the volume has left it behind.
        copy: the identity of the data, as its node last reported it; None until it has.
        is_missing: the node no longer has that copy, although no user has removed it; or a restored swarm has found
            a later one.
        other_copy: only while the copy is missing.
        is_unchecked: the swarm was restored from a snapshot, and some nodes have yet to report whether they have a
            later copy.
        hostname: the name that the replica keeps; empty if its task had the default one.
        image: the image of the slot's latest task, for a deploy after the service was removed; empty if unknown.
        is_local: whether `source` is a directory on the node's own disk, rather than a file, a device or a path on a
            file server; None until the node has reported it. Only `is_node_data` holds a replica by default.
        is_outdated: `other_copy` was newer when an admin accepted older state. The copy stays missing until a user
            chooses, since the restored managers may have run the replica on it, which makes it look recent.
        is_local_file: the node has reported that `source` is a regular file on its own disk.
        has_database: the node has found a database's files in the directory.
    """

    id: str
    service: str
    slot: int
    source: str
    node_id: str
    node_name: str = ""
    task_id: str = ""
    used_at: float = 0.0
    is_void: bool = False
    is_released: bool = False
    version: int = 0
    left_at: float = 0.0
    is_pinned: bool = False
    is_superseded: bool = False
    copy: VolumeCopy | None = None
    is_missing: bool = False
    other_copy: OtherCopy | None = None
    is_unchecked: bool = False
    hostname: str = ""
    image: str = ""
    is_local: bool | None = None
    is_outdated: bool = False
    is_local_file: bool = False
    has_database: bool = False

    @property
    def owner(self) -> tuple[str, int]:
        return self.service, self.slot

    @property
    def replica(self) -> str:
        """Such as `db.1`."""
        return f"{self.service}.{self.slot}"

    @property
    def state(self) -> DataState:
        flags = (not self.has_data, self.is_released, self.is_missing, self.is_unchecked, True)
        return next(state for state, applies in zip(DataState, flags, strict=True) if applies)

    @property
    def has_data(self) -> bool:
        """Whether this copy of the volume still counts as the slot's data. That is so even if the copy is missing."""
        return not self.is_void and not self.is_superseded

    @property
    def is_directory(self) -> bool:
        return self.source.startswith("/")

    @property
    def is_node_data(self) -> bool:
        """Whether the node has reported that the path is a directory or a regular file on its own disk."""
        return bool(self.is_local) or self.is_local_file

    @property
    def is_known_remote(self) -> bool:
        """Whether the node has reported that the path has no data on its own disk, as with an NFS mount."""
        return self.is_directory and self.is_local is False and not self.is_local_file

    @property
    def label(self) -> str:
        """`volume db`, `directory /srv/db` or `file /srv/app.db`, for messages."""
        return f"file {self.source}" if self.is_local_file else source_label(self.source)

    @property
    def location(self) -> str:
        """`volume db on node node2`, for messages."""
        return f"{self.label} on node {self.node_name}"

    @property
    def is_left_behind(self) -> bool:
        """Whether the replica now runs without this data, which still exists, and no user has acknowledged that."""
        return bool(self.left_at) and not self.is_void and not self.is_missing


def source_label(source: str) -> str:
    """Return `volume db` or `directory /srv/db`, for messages."""
    return f"{'directory' if source.startswith('/') else 'volume'} {source}"


def slot_key(name: str, slot: int) -> str:
    """Return the index key for a slot's volume claims. `name` is the service's name or the mount's source."""
    return f"{name}/{slot}"


def claim_id(service: str, slot: int, node_id: str, source: str) -> str:
    return f"{slot_key(service, slot)}/{node_id}/{source}"
