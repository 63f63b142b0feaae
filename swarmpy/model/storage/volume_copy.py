"""The identity of a local volume's data. The name is not enough, since a node re-creates a missing volume empty."""

from typing import Final

import msgspec

from swarmpy.model.base import Model

MAX_REMOVALS: Final = 500
"""How many of its latest volume removals a node remembers."""
MAX_DIRECTORY_WRITERS: Final = 500


class VolumeCopy(Model, frozen=True):
    """One node's copy of a named volume, as identified by the node's record beside the volume's files.

    Attributes:
        created_at: when the node created the volume, in Unix time. It tells the volume from others of the same name.
        used_at: when the node last gave the volume to a replica for writing. While the replica runs, it grows by the
            smallest possible steps, so it still orders the starts on different nodes. It falls if the disk is rolled
            back, and is 0 for a directory that the data has left.
        used_by: that replica, as the `slot_key` of its service's name.
        inode: the inode of the data directory, which may be the mount point of another disk; 0 if there is no
            directory.
        is_empty: the data directory has no entries, apart from the `lost+found` of a new file system.
        transfer_id: the transfer that has filled the volume, if any.
        file_system_id: the data directory's file system. It is needed because the roots of two disks have the same
            inode.
        written: for the volume of a sent directory, one of the files that tasks have written in it.
    """

    created_at: float = 0.0
    used_at: float = 0.0
    used_by: str = ""
    inode: int = 0
    is_empty: bool = False
    transfer_id: str = ""
    file_system_id: int = 0
    written: tuple[str, ...] = ()

    @property
    def is_known(self) -> bool:
        """False if only the volume's name is known."""
        return bool(self.created_at)

    def continues(self, earlier: "VolumeCopy") -> bool:
        """Return whether this copy holds the data of `earlier`, plus everything that was written since.

        The directory may have another inode or file system, provided that it is not empty. This lets users copy a
        node's state to a larger disk. If the data has been moved out of the directory, the node reports a `used_at` of
        0, so the result is False.
        """
        has_directory = (self.file_system_id, self.inode) == (
            earlier.file_system_id,
            earlier.inode,
        ) or not self.is_empty
        return self.created_at == earlier.created_at and self.used_at >= earlier.used_at and has_directory

    def removal_key(self, name: str) -> str:
        """Return the entry in `VolumeReport.removed` that stands for this copy."""
        return f"{name}@{self.created_at!r}"


class DirectoryWriter(Model, frozen=True):
    """The latest task of a replica, such as `db.1`, that a node has given one of its directories for writing."""

    path: str = ""
    replica: str = ""
    task_id: str = ""


class VolumeReport(Model, frozen=True):
    """The named volumes that have their data on a node.

    Attributes:
        copies: the identity of each volume's data, by volume name.
        removed: the `removal_key` of each copy that a user has recently removed by name.
        directories: for each bind mount source that a replica writes to, whether it is a directory on the node's own
            disk. A path that is absent is unknown.
        files: those of these paths that are regular files on the node's own disk, such as an SQLite database.
        writers: the replicas that have written to the node's directories, also those that have left the node.
        databases: the local directories in which the node has found a database.
    """

    copies: dict[str, VolumeCopy] = msgspec.field(default_factory=dict)
    removed: frozenset[str] = frozenset()
    directories: dict[str, bool] = msgspec.field(default_factory=dict)
    files: frozenset[str] = frozenset()
    writers: tuple[DirectoryWriter, ...] = ()
    databases: frozenset[str] = frozenset()
