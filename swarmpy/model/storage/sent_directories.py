"""Sent directories: the project's files in a service, and the volume that keeps what tasks write among them. Pure.

A writable directory such as `./site` is an ordinary local volume of the stack, with claims, moves and backups. As with
image volumes, its mount is in the versions and in `effective_spec`, but never in the user's spec.

A single writable file is kept in such a volume too, but is not mounted in the versions at first, so replicas spread and
update as if they had no data. The leader adds the mount once a node reports that a task has changed the file.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Sequence
from pathlib import PurePosixPath
from typing import Final

from msgspec.structs import replace

from swarmpy.model.base import Model
from swarmpy.model.spec.backup_policy import BackupMode
from swarmpy.model.spec.payloads import archives, writable_archives
from swarmpy.model.spec.service_spec import STACK_LABEL, ContainerSpec, FileReference, Mount, ServiceSpec, TaskSpec
from swarmpy.model.states import MountType
from swarmpy.model.storage.image_volumes import SENT_VOLUME_OPTION, is_sent_volume, volume_name
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.mounts import is_single_replica, normalize_path
from swarmpy.model.storage.volume import PROJECT_PATH_LABEL

ROOT_LABEL: Final = "swarmpy.files.root"
"""The label of a secret with sent files that lie in a directory to which another mount writes. It holds that path."""
SENT_VOLUME_LABEL: Final = "swarmpy.volume.files"
"""The label of a volume that keeps a sent directory. It holds the path, such as `./site`."""
CURRENT_TREE: Final = "files"
"""The volume's directory that has the files."""


class SentDirectory(Model, frozen=True):
    """A file or directory of the project that a service mounts. Only `manager/volumes/sent_directories.py` writes it.

    Attributes:
        target: its path in the task.
        path: its path from the stack file, such as `./site/public`.
        root: the path whose volume keeps it, such as `./site`; empty if no service of the stack writes there.
        modified_at: the modification time of its files, in whole Unix seconds.
        is_held: the service mounts the volume, and so has a claim on the data in it.
        written: one of the files that tasks have written there, as a path in the task, by the id of its node.
        is_acknowledged: a user has accepted what the current issue about the directory says.
        data_volume: the volume for a data directory such as `./data`, if the spec itself mounts one at the target.
        deploy: the number of the stack's deploy that last changed these files.
        is_undone: that change has been rolled back.
        is_outdated: the volume is meant to have other files, so a task that starts does not merge these.

    The last four need feature level 14. `swarmpy.model.storage.services.project_files` explains the last three.
    """

    target: str
    path: str = ""
    root: str = ""
    read_only: bool = False
    modified_at: int = 0
    is_held: bool = False
    written: dict[str, str] = {}
    is_acknowledged: bool = False
    data_volume: str = ""
    deploy: int = 0
    is_undone: bool = False
    is_outdated: bool = False

    def volume(self, stack: str) -> str:
        """Return the volume's name, such as `shop_files-site-5e0c41a7`."""
        return self.data_volume or volume_name(stack, f"{stack}_files", self.root).replace("--", "-")

    @property
    def location(self) -> str:
        """Its path among the volume's files, such as `site/public`."""
        name = posixpath.basename(self.root)
        top = "project" if name in (".", "..") else name
        return str(top / PurePosixPath(self.path).relative_to(self.root))

    def path_in_task(self, location: str) -> str:
        """Return the path at which a task sees a path of the tree; empty if it is outside this mount.

        `location` may end with a slash, for files somewhere below that directory.
        """
        if f"{location}/".startswith(f"{self.location}/"):
            return self.target + location.removeprefix(self.location)
        return self.target if location.endswith("/") and self.location.startswith(location) else ""


def common_part_name(parts: Sequence[FileReference]) -> str:
    """Return the name that the parts of an archive have in common. It stays the same when the files change."""
    return parts[0].source.rpartition(".")[0]


def is_within(path: str, root: str) -> bool:
    """Return whether one path of a project is another, or lies below it."""
    inner, outer = PurePosixPath(path), PurePosixPath(root)
    return bool(path and root) and inner.is_relative_to(outer) and ".." not in inner.relative_to(outer).parts


def with_root(
    directory: SentDirectory, outer: str, own: Sequence[SentDirectory], stack: Iterable[SentDirectory]
) -> SentDirectory:
    """Return a directory with the path whose volume keeps it. `outer` is the writable one that the client found above.

    A path stays in the volume in which the stack has it, since another one would lack its data.

    Args:
        own, stack: the present directories of its service, and of all the stack's services.
    """
    old = next((old for old in own if old.target == directory.target), None)
    if old is not None and directory.read_only and not outer and not (old.read_only and old.root):
        return directory  # it has got `:ro`, and so may the stack's other mounts, later in this deploy
    if old is not None and old.is_held and not old.data_volume and (outer or not directory.read_only):
        return replace(directory, path=old.path, root=old.root)  # the directory or the stack file may have moved
    written = [known for known in (*own, *stack) if known.root and not known.read_only and not known.data_volume]
    for path in (directory.path, outer) if is_within(directory.path, outer) else (directory.path,):
        if root := next((known.root for known in written if known.path == path), ""):
            return replace(directory, root=root)
    root = outer if is_within(directory.path, outer) else "" if directory.read_only else directory.path
    return replace(directory, root=root)


def is_held_for_backups(spec: ServiceSpec, directory: SentDirectory) -> bool:
    """Return whether a file is data from the start, since the service's backup policy can have no other purpose.

    A restore then needs the mount before the file has been changed.
    """
    is_backed_up = (
        spec.backup is not None and spec.backup.mode is not BackupMode.DUMP and not mounts_of(spec.task).local
    )
    return is_backed_up and is_single_replica(spec) and not directory.read_only


def merged_volumes(container: ContainerSpec) -> dict[str, Mount]:
    """Return the mounts of data directories, such as `./data`, into which the project's files are merged, by target."""
    writable = (mount for mount in container.mounts if not mount.read_only)
    mounts = {normalize_path(mount.target): mount for mount in writable if PROJECT_PATH_LABEL in mount.labels}
    return {target: mounts[target] for target in writable_archives(container) if target in mounts} if mounts else {}


def with_sent_volumes(task: TaskSpec, stack: str, directories: Iterable[SentDirectory]) -> TaskSpec:
    """Return a task template that mounts the volumes of the held directories, and of no others."""
    held = [directory for directory in directories if directory.is_held and not directory.data_volume]
    mounts = (
        *(mount for mount in task.container.mounts if not is_sent_volume(mount)),
        *(_mount(stack, directory) for directory in held if directory.target in archives(task.container)),
    )
    return task if mounts == task.container.mounts else replace(task, container=replace(task.container, mounts=mounts))


def _mount(stack: str, directory: SentDirectory) -> Mount:
    return Mount(
        type=MountType.VOLUME,
        source=directory.volume(stack),
        target=directory.target,
        read_only=directory.read_only,
        options={**SENT_VOLUME_OPTION, "nocopy": "true", "subpath": f"{CURRENT_TREE}/{directory.location}"},
        labels={STACK_LABEL: stack},
    )
