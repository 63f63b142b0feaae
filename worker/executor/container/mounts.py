"""The mounts that a service asks for and those that its image declares, as sources on this node."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import MappingProxyType
from typing import Final

from swarmpy import units
from swarmpy.daemon.lines import is_listening
from swarmpy.errors import invalid, precondition
from swarmpy.model.spec import TMPFS_NUMBERS, TMPFS_SWITCHES, ContainerSpec, Mount
from swarmpy.model.states import MountType
from swarmpy.node_file import read_node_file
from swarmpy.notation import engine_places
from swarmpy.worker.oci.facts import Bind, Memory
from swarmpy.worker.volume.store import Volume, Volumes, anonymous_name

_PROPAGATIONS: Final = ("private", "rprivate", "shared", "rshared", "slave", "rslave")
_FLAGS: Final = {"ro": os.ST_RDONLY, "nosuid": os.ST_NOSUID, "nodev": os.ST_NODEV, "noexec": os.ST_NOEXEC}
_MODE: Final = re.compile(r"0?[0-7]{1,4}", re.ASCII)


@dataclass(frozen=True, slots=True)
class Fill:
    """A new volume that begins with what the image has at `target`."""

    volume: Volume
    target: str


@dataclass(frozen=True, slots=True)
class Resolved:
    """What is mounted, and which volumes are to be filled before, and which to be mounted themselves.

    `parts` are what tasks see of volumes that are not mounted as a whole, by target.
    """

    mounts: tuple[Bind | Memory, ...]
    fills: tuple[Fill, ...]
    to_mount: tuple[Volume, ...] = ()
    parts: Mapping[str, str] = field(default_factory=dict)


def resolve_mounts(
    task_id: str,
    container: ContainerSpec,
    image_volumes: Sequence[str],
    volumes: Volumes,
    expand: Callable[[str], str],
    plugged: Mapping[str, Path] = MappingProxyType({}),
) -> Resolved:
    """Make the volumes that are missing, and return all mounts of a container.

    Args:
        image_volumes: directories that the image declares; one that nothing is mounted on gets a volume of its own,
            which goes with the task.
        expand: fills in the placeholders of a source or target.
        plugged: where volumes of other drivers are mounted, by the target of each.

    Raises:
        SwarmError: FAILED_PRECONDITION, the source of a bind mount is missing; INVALID_ARGUMENT, an option makes no
            sense.
    """
    mounts: list[Bind | Memory] = []
    fills: list[Fill] = []
    to_mount: list[Volume] = []
    for mount in container.mounts:
        target = posixpath.normpath(expand(mount.target))
        match mount.type:
            case MountType.BIND:
                mounts.append(_bind(mount, _here(expand(mount.source), volumes), target))
            case MountType.TMPFS:
                mounts.append(_memory(mount, target))
            case MountType.VOLUME if mount.driver:
                mounts.append(Bind(str(plugged[target]), target, read_only=mount.read_only))
            case MountType.VOLUME:
                name = expand(mount.source)
                options = {key: expand(value) for key, value in mount.driver_options.items()}
                volume = volumes.ensure(
                    name or anonymous_name(task_id, target),
                    labels={key: expand(value) for key, value in mount.labels.items()},
                    options=options,
                    task_id="" if name else task_id,
                )
                if volume.options:
                    to_mount.append(volume)
                mounts.append(Bind(str(volumes.place(volume)), target, read_only=mount.read_only))
                if not volume.filled and begins_with_image(mount):
                    fills.append(Fill(volume, target))
    taken = {mount.target for mount in mounts}
    for target in map(volume_target, image_volumes):
        if target not in taken:
            volume = volumes.ensure(anonymous_name(task_id, target), task_id=task_id)
            mounts.append(Bind(str(volumes.data(volume.name)), target))
            if not volume.filled:
                fills.append(Fill(volume, target))
    parts = {
        posixpath.normpath(expand(mount.target)): expand(mount.options["subpath"])
        for mount in container.mounts
        if "subpath" in mount.options
    }
    return Resolved(tuple(mounts), tuple(fills), tuple(to_mount), parts)


def with_flags(mount: Bind | Memory) -> Bind | Memory:
    """Return a mount with the flags by which the node itself has mounted its source. May wait for a file server."""
    if isinstance(mount, Memory):
        return mount
    try:
        bits = os.statvfs(mount.source).f_flag
    except OSError:
        return mount  # the runtime says what is wrong with it
    return replace(mount, flags=tuple(name for name, bit in _FLAGS.items() if bits & bit))


def begins_with_image(mount: Mount) -> bool:
    """Tell whether an empty volume is given what the image has in its place: a part of one is there before."""
    return mount.options.get("nocopy", "false") != "true" and "subpath" not in mount.options


def volume_target(path: str) -> str:
    """Return where a directory that an image declares as a volume is in its containers."""
    return posixpath.normpath(f"/{path}".replace("//", "/"))


def _here(source: str, volumes: Volumes) -> str:
    """Return where this node has what Docker has of itself at a source; the source where it has no such thing.

    A socket that the node's file puts right there counts as it is: it may give less rights than the usual one.
    """
    part = engine_places.engine_part(source)
    if part is None:
        return source
    own = volumes.state_dir / part
    if part != engine_places.OWN_SOCKET:
        return str(own) if own == volumes.directory() or own.exists() else source
    named = read_node_file(volumes.state_dir).docker_sockets or ()
    is_ours = any(os.path.realpath(one.path) == os.path.realpath(source) for one in named)
    return str(own) if not is_ours and is_listening(str(own)) else source


def _bind(mount: Mount, source: str, target: str) -> Bind:
    if not source.startswith("/"):
        raise invalid(f"the source {source!r} of the mount at {target} is not an absolute path")
    if not Path(source).exists():
        raise precondition(f'invalid mount config for type "bind": bind source path does not exist: {source}')
    propagation = mount.options.get("propagation", "rprivate")
    if propagation not in _PROPAGATIONS:
        raise invalid(
            f"the propagation {propagation!r} of the mount at {target} is not one of {', '.join(_PROPAGATIONS)}"
        )
    return Bind(source, target, mount.read_only, propagation, mount.options.get("recursive", ""))


def _memory(mount: Mount, target: str) -> Memory:
    given = mount.options
    mode = given.get("mode", "")
    if mode and _MODE.fullmatch(mode) is None:
        raise invalid(f"the mode {mode!r} of the mount at {target} is not an octal number such as 1777")
    options = [name for name in TMPFS_SWITCHES if given.get(name) == "true"]
    options += [f"{name}={given[name]}" for name in TMPFS_NUMBERS if name in given]
    if size := given.get("size", ""):
        options.append(f"size={size if size.endswith('%') else units.parse_memory_bytes(size)}")
    return Memory(target, tuple(options), int(mode, 8) if mode else None)
