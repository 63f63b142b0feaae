"""Sent directories: the project's files in a service, and the volume that keeps what tasks write among them. Pure.

Each node keeps a writable directory such as `./site` in a local volume of the stack. The volume is in no spec at first,
so replicas spread and update as if they had no data:

    a task        saves an upload
    its node      reports the file with its volumes
    the leader    records that in `Service.sent_directories` and, if the service runs only there, mounts the volume

From then on it is an ordinary local volume, with claims, moves and backups. As with image volumes, the mount is in the
versions and in `effective_spec`, but never in the user's spec.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable
from pathlib import PurePosixPath
from typing import Final

from msgspec.structs import replace

from swarmpy.model.base import Model
from swarmpy.model.spec.payloads import archives
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount, TaskSpec
from swarmpy.model.states import MountType, VolumeAffinity
from swarmpy.model.storage.image_volumes import SENT_VOLUME_OPTION, is_sent_volume, volume_name

ROOT_LABEL: Final = "swarmpy.files.root"
"""The label of a secret with sent files that lie in a directory to which another mount writes. It holds that path."""
SENT_VOLUME_LABEL: Final = "swarmpy.volume.files"
"""The label of a volume that keeps a sent directory. It holds the path, such as `./site`."""
CURRENT_TREE: Final = "files"
"""The volume's directory for the files of the newest version."""


class SentDirectory(Model, frozen=True):
    """A file or directory of the project that a service mounts. Only `manager/volumes/sent_directories.py` writes it.

    Attributes:
        target: its path in the task.
        path: its path from the stack file, such as `./site/public`.
        root: the path whose volume keeps it, such as `./site`; empty if no service of the stack writes there.
        modified_at: the modification time of its files, in whole Unix seconds.
        is_held: the service mounts the volume, and so has a claim on the data in it.
        written: one of the data files that tasks have written there, as a path in the task, by the id of its node.
        is_acknowledged: a user has accepted what the current issue about the directory says.
    """

    target: str
    path: str = ""
    root: str = ""
    read_only: bool = False
    modified_at: int = 0
    is_held: bool = False
    written: dict[str, str] = {}
    is_acknowledged: bool = False

    def volume(self, stack: str) -> str:
        """Return the volume's name, such as `shop_files-site-5e0c41a7`."""
        return volume_name(stack, f"{stack}_files", self.root).replace("--", "-")

    @property
    def location(self) -> str:
        """Its path in a tree of the volume, such as `site/public`."""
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


def is_within(path: str, root: str) -> bool:
    """Return whether one path of a project is another, or lies below it."""
    inner, outer = PurePosixPath(path), PurePosixPath(root)
    return bool(path and root) and inner.is_relative_to(outer) and ".." not in inner.relative_to(outer).parts


def with_sent_volumes(task: TaskSpec, stack: str, directories: Iterable[SentDirectory]) -> TaskSpec:
    """Return a task template that mounts the volumes of the held directories, and of no others."""
    held = [directory for directory in directories if directory.is_held]
    if task.placement.volume_affinity is VolumeAffinity.NONE:
        held = []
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
