"""Which of a service's mounts and files a backup policy covers, and the names of their backups. Pure.

Every backup has a name that is also a valid volume name. It is the id of its status, and names its repository:

    data                                    shown as               name
    a volume                                shop_data              shop_data
    a directory on a node                   /srv/uploads           shop_host-uploads-5e0c41a7
    one of several nodes' copies of those   shop_data@node2        shop_data.at-node2
    the dump of the cluster `shop_db`       shop_db                shop_db

An entry of `exclude` names a mount, or is a pattern. For a volume that is mounted at `/data`:

    entry             result
    /data             the mount is left out, as with its source
    /data/cache       the pattern `cache`, which is relative to the volume
    *.log             the pattern `**/*.log`, which matches at any depth
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterator, Sequence
from fnmatch import fnmatchcase
from itertools import zip_longest
from typing import Final

from swarmpy.model.spec.backup_policy import BackupMode
from swarmpy.model.spec.payloads import writable_archives
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.storage.image_volumes import volume_name
from swarmpy.model.storage.mount_records import MountRecord, Origin, Sharing, database_mounts, mounts_of
from swarmpy.model.storage.mounts import is_system_path, normalize_path
from swarmpy.model.storage.volume import PROJECT_PATH_LABEL

ANY_DEPTH: Final = "**"
_MAX_NAME_LENGTH: Final = 170
_MAX_NODE_NAME_LENGTH: Final = 63


def directory_backup_name(stack: str, path: str) -> str:
    """Return the name of a directory's backups. Each stack has its own, since unrelated stacks use the same paths."""
    return volume_name(stack, f"{stack}_host" if stack else "host", path)


def copy_backup_name(name: str, node: str) -> str:
    """Return the name of the backups of one node's copy of a volume or directory."""
    return f"{name[:_MAX_NAME_LENGTH]}.at-{re.sub(r'[^A-Za-z0-9_.-]', '-', node)[:_MAX_NODE_NAME_LENGTH]}"


def is_copy_of(name: str, volume: str) -> bool:
    """Return whether a backup's name is that of one node's copy of a volume."""
    return name.startswith(copy_backup_name(volume, ""))


def overlaps(mounted: str, directory: str) -> bool:
    """Return whether a mounted path of the node has some of a directory's files. A system path such as `/` has none."""
    is_above = f"{directory}/".startswith(f"{mounted}/") and not is_system_path(mounted)
    return is_above or mounted.startswith(f"{directory}/")


def has_data_to_save(spec: ServiceSpec) -> bool:
    """Return whether a backup policy could cover anything. A sent directory gets its volume only once it has data."""
    return bool(mounts_of(spec.task).backed_up or writable_archives(spec.task.container))


def saved_mounts(spec: ServiceSpec) -> list[MountRecord]:
    """Return the mounts that backups can cover, and that the service's backup policy does not exclude."""
    entries = spec.backup.exclude if spec.backup else ()
    return [record for record in mounts_of(spec.task).backed_up if not is_excluded(entries, spec, record)]


def dumped_mounts(spec: ServiceSpec) -> list[MountRecord]:
    """Return the mounts that a dump would stand for: the named volume or, without one, the database's directory."""
    declared = [record for record in saved_mounts(spec) if record.origin in (Origin.VOLUME, Origin.NODE)]
    volumes, databases = [record for record in declared if not record.path], database_mounts(mounts_of(spec.task).local)
    return volumes or [record for record in declared if record in databases] or declared


def is_dumped_cluster(spec: ServiceSpec) -> bool:
    """Return whether each replica has a copy of one database, so that one dump of the primary stands for them all."""
    mounts = dumped_mounts(spec) if _is_dumped(spec) and spec.task.container.has_primary_check else []
    return any(record.sharing is Sharing.SLOT and not record.path for record in mounts)


def moves_as_dump(before: ServiceSpec, spec: ServiceSpec) -> bool:
    """Return whether an update turns a single database into a cluster with other volumes, or the reverse."""
    if is_dumped_cluster(before) == is_dumped_cluster(spec) or not (_is_dumped(before) and _is_dumped(spec)):
        return False
    return {record.source for record in dumped_mounts(before)}.isdisjoint(new.source for new in dumped_mounts(spec))


def _is_dumped(spec: ServiceSpec) -> bool:
    return spec.backup is not None and spec.backup.mode is BackupMode.DUMP


def unnamed_directories(spec: ServiceSpec) -> set[str]:
    """Return the paths on a node that a spec's backups cover only up to a size, since `include` does not name them."""
    if (policy := spec.backup) is None:
        return set()
    dumped = dumped_mounts(spec) if _is_dumped(spec) else []
    files = (record for record in saved_mounts(spec) if record.path and record not in dumped)
    return {record.path for record in files if not any(names_mount(entry, spec, record) for entry in policy.include)}


def names_mount(entry: str, spec: ServiceSpec, record: MountRecord) -> bool:
    """Return whether an entry is a mount's target, or its source as a stack file or a flag gives it."""
    if entry.startswith("/"):
        return normalize_path(entry) in (record.target, record.path)
    stack, project_path = spec.labels.get(STACK_LABEL, ""), record.mount.labels.get(PROJECT_PATH_LABEL)
    is_project_path = project_path and posixpath.normpath(entry) == _joined(project_path, record)
    return record.source in (entry, f"{stack}_{entry}") or bool(is_project_path)


def is_excluded(entries: Collection[str], spec: ServiceSpec, record: MountRecord) -> bool:
    """Return whether an entry names a mount, or a directory of the container above it."""
    target = _parts(record.target)
    absolute = (entry for entry in entries if entry.startswith("/") and not _names_any_source(entry, spec))
    return any(names_mount(entry, spec, record) for entry in entries) or any(
        () in _remainders(_parts(entry), target) for entry in absolute
    )


def excluded_patterns(entries: Collection[str], spec: ServiceSpec, record: MountRecord) -> tuple[str, ...]:
    """Return the patterns of the files to leave out of a mount, relative to the root of its volume or directory."""
    below, patterns = _parts(record.mount.options.get("subpath", "")), set[tuple[str, ...]]()
    for entry in entries:
        if any(names_mount(entry, spec, other) for other in mounts_of(spec.task).all):
            continue
        if entry.startswith("/"):
            roots: tuple[str, ...] = (record.target, record.path)
        elif entry.startswith(("./", "../")):
            roots = (_joined(path, record),) if (path := record.mount.labels.get(PROJECT_PATH_LABEL)) else ()
        else:
            patterns.add(_parts(f"{ANY_DEPTH}/{entry}"))
            continue
        patterns.update(rest for root in roots if root for rest in _remainders(_parts(entry), _parts(root)) if rest)
    return tuple(sorted("/".join((*below, *pattern)) for pattern in patterns))


def matches(pattern: Sequence[str], path: Sequence[str]) -> bool:
    """Return whether a pattern matches a path or a directory above it. Both are split at their slashes."""
    return () in _remainders(tuple(pattern), path)


def _remainders(pattern: tuple[str, ...], path: Sequence[str]) -> set[tuple[str, ...]]:
    """Return what can be left of a pattern after it has matched a path. An empty rest stands for a complete match."""
    rests = {pattern}
    for name in path:
        if not (rests := {after for rest in rests for after in _advance(rest, name)}):
            break
    return rests


def _advance(pattern: tuple[str, ...], name: str) -> Iterator[tuple[str, ...]]:
    if not pattern:
        yield ()
    elif pattern[0] == ANY_DEPTH:
        yield pattern
        yield from _advance(pattern[1:], name)
    elif fnmatchcase(name, pattern[0]):
        yield pattern[1:]


def _parts(path: str) -> tuple[str, ...]:
    """Split a pattern or a path.

    A final `**` becomes `*`, which leaves out the same files but keeps the directory. `**/**` becomes `**`, since
    restic cannot match both to nothing.
    """
    names = [name for name in path.split("/") if name not in ("", ".")]
    parts = [name for name, after in zip_longest(names, names[1:]) if not name == after == ANY_DEPTH]
    return (*parts[:-1], "*") if parts[-1:] == [ANY_DEPTH] else tuple(parts)


def _names_any_source(entry: str, spec: ServiceSpec) -> bool:
    return any(record.path == normalize_path(entry) for record in mounts_of(spec.task).all)


def _joined(project_path: str, record: MountRecord) -> str:
    return posixpath.normpath(posixpath.join(project_path, record.mount.options.get("subpath", "")))
