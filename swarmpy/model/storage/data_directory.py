"""The checks that PostgreSQL will find its data, whose path changed with version 18. Pure.

    image       data directory (PGDATA)         VOLUME
    up to 17    /var/lib/postgresql/data        /var/lib/postgresql/data
    from 18     /var/lib/postgresql/18/docker   /var/lib/postgresql

Version 18 exits if anything is mounted at the old path. It also exits if it finds the files of version 17 at the top of
its `VOLUME`. The checks allow this second case, because it is a step of an upgrade: a restore then replaces those
files.
"""

from __future__ import annotations

import posixpath
import re
from typing import Final, NamedTuple

from swarmpy.model.spec.service_spec import Mount, ServiceSpec, TaskSpec
from swarmpy.model.storage.engines import POSTGRES, POSTGRES_HOME, POSTGRES_OLD_DATA
from swarmpy.model.storage.image_volumes import is_image_volume
from swarmpy.model.storage.mounts import normalize_path

_VERSIONED: Final = r"\d+/docker"
_UPGRADE: Final = "a new major version also needs its data as a dump: see `Updating an application` in the guide"


class DataDirectory(NamedTuple):
    """A PostgreSQL server's data directory. `default` is the image's PGDATA; `mounts` has the task's mounts by path."""

    path: str
    default: str
    mounts: dict[str, Mount]

    @property
    def is_versioned(self) -> bool:
        return re.fullmatch(f"{POSTGRES_HOME}/{_VERSIONED}", self.path) is not None

    @property
    def location(self) -> tuple[str, str]:
        """The named volume or host directory that holds the data (or else ""), and the data's path within it."""
        own_volume = [POSTGRES_OLD_DATA] if self.default == POSTGRES_OLD_DATA else []
        around = (target for target in (*self.mounts, *own_volume) if f"{self.path}/".startswith(f"{target}/"))
        target = max(around, key=len, default="/")
        return self.mounts[target].source if target in self.mounts else "", posixpath.relpath(self.path, target)


def may_move_data(old: ServiceSpec | None, new: ServiceSpec) -> bool:
    """Return whether a service with a PostgreSQL mount or PGDATA is new, or changes its mounts, PGDATA or image."""

    def settings(spec: ServiceSpec) -> set[str]:
        container = spec.task.container
        mounts = (f"{normalize_path(mount.target)}:{mount.source}" for mount in container.mounts)
        return {container.image, *mounts, *(entry for entry in container.env if entry.startswith("PGDATA="))}

    before, after = settings(old) if old else set(), settings(new)
    return before != after and any(entry.startswith((POSTGRES_HOME, "PGDATA=")) for entry in before | after)


def find_data_directory(task: TaskSpec, base: str) -> DataDirectory | None:
    """Return the data directory of a task that runs a PostgreSQL server; None for any other task.

    `base` summarizes the image's database settings, such as `CMD=postgres PGDATA=/var/lib/postgresql/data`.
    """
    container = task.container
    image, own = (dict(entry.partition("=")[::2] for entry in env) for env in (base.split(), container.env))
    program = posixpath.basename(container.args[0]) if container.args else image.get("CMD", "")
    if container.command or "PGDATA" not in image or not (program == POSTGRES.server or program.startswith("-")):
        return None
    mounts = {normalize_path(mount.target): mount for mount in container.mounts}
    return DataDirectory(normalize_path(own.get("PGDATA") or image["PGDATA"]), image["PGDATA"], mounts)


def find_problem(name: str, old: DataDirectory | None, new: DataDirectory) -> str:
    """Return why a deploy must be refused because PostgreSQL would not find its data, or an empty string.

    A mount at the old data path is accepted if the service already has it and its data directory is unchanged.
    """
    if old is None:
        return find_old_mount(new)
    is_known = find_old_mount(old) and old.path == new.path
    return ("" if is_known else find_old_mount(new)) or _find_missed_data(name, old, new)


def find_old_mount(directory: DataDirectory) -> str:
    """Return an error with the fix if a mount at the old data path would make PostgreSQL exit; otherwise ""."""
    mount = directory.mounts.get(POSTGRES_OLD_DATA)
    if mount is None or not directory.is_versioned:
        return ""
    problem = f"this PostgreSQL keeps its data in {directory.path}, and exits if {POSTGRES_OLD_DATA} is a mount"
    if not is_image_volume(mount):
        return f"{problem}: change the mount's target from {POSTGRES_OLD_DATA} to {POSTGRES_HOME}; {_UPGRADE}"
    return (
        f"{problem}, as the earlier image's volume {mount.source} is. First deploy the earlier image with only the "
        f"mount `data:{POSTGRES_OLD_DATA}`, and `data: {{name: {mount.source}}}` under `volumes`. Then change the "
        f"image, and that mount's target to {POSTGRES_HOME}; {_UPGRADE}"
    )


def find_unused_data(directory: DataDirectory, found: str) -> str:
    """Return an error with the fix if PostgreSQL would start empty and ignore the data in `found`; otherwise "".

    Args:
        found: a data directory in the volume at `POSTGRES_HOME`, as a path relative to the volume.
    """
    if directory.is_versioned and re.fullmatch(rf"\.|data|{_VERSIONED}", found):  # the server exits by itself
        return ""
    path = posixpath.normpath(f"{POSTGRES_HOME}/{found}")
    return (
        f"this PostgreSQL would start empty in {directory.path}, and miss the data in {path} of volume "
        f"{directory.mounts[POSTGRES_HOME].source}: use the image and the mount that wrote it, or set PGDATA to one of "
        "these two paths"
    )


def _find_missed_data(name: str, old: DataDirectory, new: DataDirectory) -> str:
    """Return an error with the fix if PostgreSQL would start empty although its data is still mounted; otherwise ""."""
    (source, old_part), (new_source, new_part) = old.location, new.location
    targets = [target for target, mount in new.mounts.items() if source and mount.source == source]
    # A major upgrade between the two standard layouts is allowed: the server then exits, instead of starting empty,
    # until a restore has replaced its files.
    was_standard, is_standard = (re.fullmatch(rf"\.|{_VERSIONED}", part) for part in (old_part, new_part))
    is_major_change = was_standard and old.default != new.default
    if not targets or (source == new_source and (old_part == new_part or (is_major_change and is_standard))):
        return ""
    fix = f"set PGDATA to {posixpath.normpath(f'{targets[0]}/{old_part}')}"
    if is_major_change and new.path == new.default and not is_image_volume(new.mounts[targets[0]]):
        fix = f"change the mount's target from {targets[0]} to {POSTGRES_HOME if new.is_versioned else new.path}"
    return (
        f"this PostgreSQL would look in {new.path}, and miss its data in {source}: {fix}; if you have moved the data "
        f"yourself, run `swarmpy service rm {name}` first"
    )
