"""Which of a service's mounts and files a backup policy covers, and the names of their backups. Pure.

Every backup has a name that is also a valid volume name. It is the id of its status, and names its repository:

    data                                    shown as               name
    a volume                                shop_data              shop_data
    a directory on a node                   /srv/uploads           shop_host-uploads-5e0c41a7
    one of several nodes' copies of those   shop_data@node2        shop_data.at-node2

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
from typing import Final

from swarmpy.model.spec.payloads import writable_archives
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount, ServiceSpec
from swarmpy.model.storage.engines import database_mounts
from swarmpy.model.storage.image_volumes import is_image_volume, volume_name
from swarmpy.model.storage.mounts import is_system_path, local_mounts, node_directory, normalize_path, normalize_source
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


def data_mounts(spec: ServiceSpec) -> list[Mount]:
    """Return the mounts that backups can cover, judging by the spec alone: local volumes, and directories with data."""
    return [
        mount
        for mount in local_mounts(spec.task)
        if (not is_system_path(path) if (path := node_directory(mount)) else not mount.driver_options)
    ]


def has_data_to_save(spec: ServiceSpec) -> bool:
    """Return whether a backup policy could cover anything. A sent directory gets its volume only once it has data."""
    return bool(data_mounts(spec) or writable_archives(spec.task.container))


def saved_mounts(spec: ServiceSpec) -> list[Mount]:
    """Return the `data_mounts` that the service's backup policy does not exclude."""
    entries = spec.backup.exclude if spec.backup else ()
    return [mount for mount in data_mounts(spec) if not is_excluded(entries, spec, mount)]


def dumped_mounts(spec: ServiceSpec) -> list[Mount]:
    """Return the mounts that a dump would stand for: the named volume or, without one, the database's directory."""
    mounts = [mount for mount in saved_mounts(spec) if not is_image_volume(mount)]
    volumes = [mount for mount in mounts if not node_directory(mount)]
    return volumes or [mount for mount in mounts if mount in database_mounts(spec)] or mounts


def names_mount(entry: str, spec: ServiceSpec, mount: Mount) -> bool:
    """Return whether an entry is a mount's target, or its source as a stack file or a flag gives it."""
    if entry.startswith("/"):
        return normalize_path(entry) in (normalize_path(mount.target), node_directory(mount))
    stack, project_path = spec.labels.get(STACK_LABEL, ""), mount.labels.get(PROJECT_PATH_LABEL)
    is_project_path = project_path and posixpath.normpath(entry) == _joined(project_path, mount)
    return normalize_source(mount.source) in (entry, f"{stack}_{entry}") or bool(is_project_path)


def is_excluded(entries: Collection[str], spec: ServiceSpec, mount: Mount) -> bool:
    """Return whether an entry names a mount, or a directory of the container above it."""
    target = _parts(normalize_path(mount.target))
    absolute = (entry for entry in entries if entry.startswith("/") and not _names_any_source(entry, spec))
    return any(names_mount(entry, spec, mount) for entry in entries) or any(
        () in _remainders(_parts(entry), target) for entry in absolute
    )


def excluded_patterns(entries: Collection[str], spec: ServiceSpec, mount: Mount) -> tuple[str, ...]:
    """Return the patterns of the files to leave out of a mount, relative to the root of its volume or directory."""
    below, patterns = _parts(mount.options.get("subpath", "")), set[tuple[str, ...]]()
    for entry in entries:
        if any(names_mount(entry, spec, other) for other in spec.task.container.mounts):
            continue
        if entry.startswith("/"):
            roots: tuple[str, ...] = (normalize_path(mount.target), node_directory(mount))
        elif entry.startswith(("./", "../")):
            roots = (_joined(path, mount),) if (path := mount.labels.get(PROJECT_PATH_LABEL)) else ()
        else:
            patterns.add((ANY_DEPTH, *_parts(entry)))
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
    """Split a pattern or a path. A final `**` becomes `*`, which leaves out the same files but keeps the directory."""
    parts = [part for part in path.split("/") if part not in ("", ".")]
    return (*parts[:-1], "*") if parts[-1:] == [ANY_DEPTH] else tuple(parts)


def _names_any_source(entry: str, spec: ServiceSpec) -> bool:
    return any(node_directory(mount) == normalize_path(entry) for mount in spec.task.container.mounts)


def _joined(project_path: str, mount: Mount) -> str:
    return posixpath.normpath(posixpath.join(project_path, mount.options.get("subpath", "")))
