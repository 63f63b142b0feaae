"""Files that a service task has written outside any lasting volume, and that look like data."""

import posixpath
from collections.abc import Collection, Iterable
from typing import Annotated, Final

import msgspec

from swarmpy.model.base import Model

MAX_PATHS: Final = 8
MAX_PATH_LENGTH: Final = 200
MAX_REPORTED: Final = 200
"""The maximum number of tasks whose unsaved files a node reports."""
MAX_ACKNOWLEDGED: Final = 100
"""The maximum number of paths per service at which a user has accepted that files are not saved in a volume."""
MAX_RESCUED_BYTES: Final = 1 << 30
MAX_RESCUES: Final = 100
"""A service's deploys are refused once its unacknowledged rescues reach this number, or `MAX_RESCUED_BYTES`."""
MAX_ACKNOWLEDGED_RESCUES: Final = 400
"""The maximum number of acknowledgements of rescues that a service's row holds. A node records those that it gets."""

_Text = Annotated[str, msgspec.Meta(max_length=255, pattern=r"^[^\x00-\x1f\x7f-\x9f]*\Z")]
_Path = Annotated[str, msgspec.Meta(max_length=MAX_PATH_LENGTH, pattern=r"^/[^\x00-\x1f\x7f-\x9f]*\Z")]
_Paths = Annotated[tuple[_Path, ...], msgspec.Meta(max_length=MAX_PATHS)]


class UnsavedFiles(Model, frozen=True):
    """The data files that one task has written outside any lasting volume.

    Paths are those in the container. A path that ends with `/` is a directory.

    Attributes:
        service: the service's name, which, unlike its id, survives a removal and a new deploy.
        databases: the database files, wherever they are.
        changed: the other files that count as data.
        volume: where the node keeps the files; empty while the task is running.
        size_bytes: the size of the files in `volume`.
        is_displaced: no update has asked for fresh files. The replica has moved, or a project's file has taken a
            file's place. Such a rescue is an issue even if its paths are acknowledged.
        is_acknowledged: the node has recorded that it may delete `volume`.
    """

    service: _Text
    task_id: _Text
    databases: _Paths = ()
    changed: _Paths = ()
    volume: _Text = ""
    size_bytes: Annotated[int, msgspec.Meta(ge=0)] = 0
    is_displaced: bool = False
    is_acknowledged: bool = False

    @property
    def rescue_id(self) -> str:
        """The part of `volume` that identifies it within the service."""
        return self.volume.rpartition("_rescued-")[2]

    @property
    def paths(self) -> tuple[str, ...]:
        return (*self.databases, *self.changed)

    @property
    def directory(self) -> str:
        """The innermost directory that has all the files. It is the root of `volume`."""
        return posixpath.commonpath([posixpath.dirname(path) for path in self.paths])

    def is_covered_by(self, acknowledged: Collection[str]) -> bool:
        """Return whether a list of rescue IDs and paths has this rescue, or all of its paths."""
        return self.rescue_id in acknowledged or not self.unacknowledged(acknowledged)

    def unacknowledged(self, acknowledged: Collection[str]) -> list[str]:
        """Return the paths of the unsaved files that the user has not acknowledged.

        Acknowledging a directory covers the files below it, except for databases.
        """
        databases = (path for path in self.databases if path not in acknowledged)
        return [*databases, *(path for path in self.changed if not _is_covered(path, acknowledged))]


class UnsavedDatabase(Model, frozen=True):
    """A database that a service has written outside any volume, and that no user has acknowledged.

    `volume` is where a node keeps the copy of a stopped task. It is empty while the task is running.
    """

    service: str
    path: str
    volume: str = ""


def with_path(paths: Collection[str], path: str) -> Collection[str]:
    """Return `paths` with `path` added, summarized to at most `MAX_PATHS` entries.

    A path that is too long or unprintable is replaced by a parent directory. If there are too many paths, the deepest
    ones are replaced by their parents.
    """
    if _is_covered(path, paths):
        return paths
    while len(path) > MAX_PATH_LENGTH or not path.isprintable() or "`" in path:
        path = _parent(path)
    merged = _outermost({*paths, path})
    while len(merged) > MAX_PATHS:
        depth = max(map(_depth, merged))
        merged = _outermost({_parent(path) if _depth(path) == depth else path for path in merged})
    return merged


def _is_covered(path: str, others: Iterable[str]) -> bool:
    return any(path == other or (other.endswith("/") and path.startswith(other)) for other in others)


def _outermost(paths: set[str]) -> list[str]:
    return sorted(path for path in paths if not _is_covered(path, paths - {path}))


def _parent(path: str) -> str:
    return path.rstrip("/").rpartition("/")[0] + "/"


def _depth(path: str) -> int:
    return path.rstrip("/").count("/")
