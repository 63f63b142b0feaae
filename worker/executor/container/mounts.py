"""Resolution of a container's mounts and its image's volumes to sources on this node."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from msgspec.structs import replace as replace_fields

from swarmpy.daemon.node_file import read_node_file
from swarmpy.errors import invalid, precondition
from swarmpy.linux.json_lines import is_listening
from swarmpy.model.spec.service_spec import TMPFS_BOOLEAN_OPTIONS, TMPFS_NUMERIC_OPTIONS, ContainerSpec, Mount
from swarmpy.model.states import MountType
from swarmpy.model.storage.image_volumes import is_sent_volume
from swarmpy.parsing import engine_paths
from swarmpy.util import units
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.oci.inputs import BindMountSpec, TmpfsMountSpec
from swarmpy.worker.volume.mount_syscalls import is_shared
from swarmpy.worker.volume.store import Volume, VolumeStore, anonymous_name

_PROPAGATIONS: Final = ("private", "rprivate", "shared", "rshared", "slave", "rslave")
_FLAGS: Final = {"ro": os.ST_RDONLY, "nosuid": os.ST_NOSUID, "nodev": os.ST_NODEV, "noexec": os.ST_NOEXEC}
_MOUNTINFO: Final = Path("/proc/self/mountinfo")
_MODE: Final = re.compile(r"0?[0-7]{1,4}", re.ASCII)


@dataclass(frozen=True, slots=True)
class VolumeMount:
    """A container's volume mount. An empty volume is populated from the image at `target`, unless `nocopy` is set."""

    volume: Volume
    target: str
    read_only: bool = False
    nocopy: bool = False
    subpath: str = ""


def with_image_volumes(mounts: Iterable[Mount], image_volumes: Iterable[str]) -> tuple[Mount, ...]:
    """Return the mounts, and an anonymous volume for each VOLUME of the image on which nothing is mounted."""
    found = {_normalize_path(mount.target): mount for mount in mounts}
    for target in map(_normalize_path, image_volumes):
        found.setdefault(target, Mount(type=MountType.VOLUME, target=target))
    return tuple(found.values())


def volume_mounts(task: Assignment, image_volumes: Sequence[str], expand: Callable[[str], str]) -> list[VolumeMount]:
    """Return the volume mounts that a container and its image declare.

    Args:
        expand: expands template placeholders.
    """
    requested = [replace_fields(mount, target=expand(mount.target)) for mount in task.version.task.container.mounts]
    found = []
    for mount in with_image_volumes(requested, image_volumes):
        if mount.type is not MountType.VOLUME or is_sent_volume(mount):  # see `sent_files.py`
            continue
        name, target = expand(mount.source), _normalize_path(mount.target)
        volume = Volume(
            name=name or anonymous_name(task.id, target),
            labels={key: expand(value) for key, value in mount.labels.items()},
            options={key: expand(value) for key, value in mount.driver_options.items()},
            driver=mount.driver,
            task_id="" if name else task.id,
            shared=task.local and not name,
        )
        nocopy, subpath = mount.options.get("nocopy") == "true", expand(mount.options.get("subpath", ""))
        found.append(VolumeMount(volume, target, mount.read_only, nocopy, subpath))
    return found


def bind_and_tmpfs_mounts(
    container: ContainerSpec, volumes: VolumeStore, expand: Callable[[str], str]
) -> list[BindMountSpec | TmpfsMountSpec]:
    """Return a container's bind and tmpfs mounts. May block on a file server.

    Raises:
        SwarmError: FAILED_PRECONDITION if a bind source is missing; INVALID_ARGUMENT for an invalid option.
    """
    mounts: list[BindMountSpec | TmpfsMountSpec] = []
    for mount in container.mounts:
        target = _normalize_path(expand(mount.target))
        if mount.type is MountType.BIND:
            mounts.append(_bind_mount(mount, _remap_docker_path(expand(mount.source), volumes), target))
        elif mount.type is MountType.TMPFS:
            mounts.append(_tmpfs_mount(mount, target))
    return mounts


def with_host_flags(mount: BindMountSpec | TmpfsMountSpec) -> BindMountSpec | TmpfsMountSpec:
    """Add the flags (ro, nosuid, nodev, noexec) of a bind source's host mount, and whether it may have submounts.

    May block on a file server.
    """
    if isinstance(mount, TmpfsMountSpec):
        return mount
    try:
        bits = os.statvfs(mount.source).f_flag
    except OSError:
        return mount  # the runtime reports the error
    flags = tuple(name for name, bit in _FLAGS.items() if bits & bit)
    return replace(mount, flags=flags, may_have_submounts=Path(mount.source).is_dir())


def named_mounts(container_id: str, mounts: Iterable[Mount], image_volumes: Iterable[str]) -> tuple[Mount, ...]:
    """Return all mounts of a container, including the image's volumes, with anonymous volumes named."""
    return tuple(
        replace_fields(mount, source=anonymous_name(container_id, _normalize_path(mount.target)))
        if mount.type is MountType.VOLUME and not mount.source
        else mount
        for mount in with_image_volumes(mounts, image_volumes)
    )


def _normalize_path(path: str) -> str:
    return posixpath.normpath(f"/{path.lstrip('/')}")


def _remap_docker_path(source: str, volumes: VolumeStore) -> str:
    """Map a Docker-owned source path, such as its socket, to this node's equivalent. Return others unchanged.

    If the node's config file defines a socket at that path, the path is not remapped. That socket may grant fewer
    permissions than the node's main socket.
    """
    part = engine_paths.map_engine_path(source)
    if part is None:
        return source
    local_path = volumes.state_dir / part
    if part != engine_paths.NODE_DOCKER_SOCKET:
        return str(local_path) if local_path == volumes.directory() or local_path.exists() else source
    configured = read_node_file(volumes.state_dir).docker_sockets or ()
    is_configured = any(os.path.realpath(allowed.path) == os.path.realpath(source) for allowed in configured)
    return str(local_path) if not is_configured and is_listening(str(local_path)) else source


def _bind_mount(mount: Mount, source: str, target: str) -> BindMountSpec:
    if not source.startswith("/"):
        raise invalid(f"the source {source!r} of the mount at {target} is not an absolute path")
    if not Path(source).exists():
        raise precondition(f'invalid mount config for type "bind": bind source path does not exist: {source}')
    propagation = mount.options.get("propagation", "rprivate")
    if propagation not in _PROPAGATIONS:
        raise invalid(
            f"the propagation {propagation!r} of the mount at {target} is not one of {', '.join(_PROPAGATIONS)}"
        )
    if propagation.endswith("shared") and not is_shared(os.path.realpath(source), _MOUNTINFO.read_text()):
        raise precondition(
            f"the mount at {target} asks for the propagation {propagation}, but {source} is not on a shared mount of"
            " this node: run `mount --make-shared` on its mount point"
        )
    return BindMountSpec(source, target, mount.read_only, propagation, mount.options.get("recursive", ""))


def _tmpfs_mount(mount: Mount, target: str) -> TmpfsMountSpec:
    given = mount.options
    mode = given.get("mode", "")
    if mode and _MODE.fullmatch(mode) is None:
        raise invalid(f"the mode {mode!r} of the mount at {target} is not an octal number such as 1777")
    options = [name for name in TMPFS_BOOLEAN_OPTIONS if given.get(name) == "true"]
    options += [f"{name}={given[name]}" for name in TMPFS_NUMERIC_OPTIONS if name in given]
    if size := given.get("size", ""):
        options.append(f"size={size if size.endswith('%') else units.parse_memory_bytes(size)}")
    return TmpfsMountSpec(target, tuple(options), int(mode, 8) if mode else None)
