"""Parsing of mounts in Engine API requests, for containers (`Binds`, `Volumes`, `Tmpfs`, `Mounts`) and services."""

from __future__ import annotations

import posixpath
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from swarmpy.docker.fields import Fields
from swarmpy.docker.parts import RECURSIVE
from swarmpy.errors import invalid
from swarmpy.model.spec import Mount
from swarmpy.model.states import MountType
from swarmpy.model.volume import LOCAL
from swarmpy.notation.engine_places import engine_part
from swarmpy.notation.mounts import parse_tmpfs, parse_volume, with_driver

_TYPES: Final = {"bind": MountType.BIND, "volume": MountType.VOLUME, "tmpfs": MountType.TMPFS}


class RequestedMounts(NamedTuple):
    """The parsed mounts of a container, one per target.

    `make` lists the bind sources to create if they are missing, and `there` those that must exist. Neither includes
    Docker engine paths, which the node resolves when the container starts. `declared` lists the paths that appear only
    in `Volumes`. `driver` is `VolumeDriver`, empty for local.
    """

    mounts: tuple[Mount, ...]
    make: tuple[str, ...]
    there: tuple[str, ...]
    declared: tuple[str, ...] = ()
    driver: str = ""


def asked_mounts(body: Fields, host: Fields, *, is_old: bool = False) -> RequestedMounts:
    """Parse `Binds`, `Mounts`, `Tmpfs` and `Volumes`. As in Docker, missing sources of `Binds` are to be created.

    Args:
        is_old: whether the client's API version is before 1.44, where read-only is not recursive.
    """
    driver = "" if host.text("VolumeDriver") == LOCAL else host.text("VolumeDriver")
    bound = [with_driver(parse_volume(text, Path("/")), driver) for text in host.texts("Binds")]
    rows = [(asked_mount(row), row.fields("BindOptions").flag("CreateMountpoint")) for row in host.rows("Mounts")]
    found = {mount.target: mount for mount, _ in rows}
    for target, options in host.pairs("Tmpfs").items():
        found[target] = parse_tmpfs(f"{target}:{options}" if options else target)
    for mount in bound:
        if mount.target in found:
            raise invalid(f"Duplicate mount point: {mount.target}")
        found[mount.target] = mount
    taken = {posixpath.normpath(target) for target in found}
    declared = {posixpath.normpath(target): target for target in body.named("Volumes")}
    declared = {path: target for path, target in declared.items() if path not in taken}
    found.update({target: Mount(type=MountType.VOLUME, target=target, driver=driver) for target in declared.values()})
    binds = [
        (mount.source, makes)
        for mount, makes in (*((mount, True) for mount in bound), *rows)
        if mount.type is MountType.BIND and engine_part(mount.source) is None
    ]
    return RequestedMounts(
        mounts=tuple(map(_writable_below, found.values()) if is_old else found.values()),
        make=tuple(source for source, makes in binds if makes),
        there=tuple(source for source, makes in binds if not makes),
        declared=tuple(declared.values()),
        driver=driver,
    )


def _writable_below(mount: Mount) -> Mount:
    if mount.type is not MountType.BIND or not mount.read_only:
        return mount
    return replace(mount, options={"recursive": "writable", **mount.options})


def asked_mount(row: Fields) -> Mount:
    """Parse one entry of `Mounts`, for a container or a service.

    Raises:
        SwarmError: INVALID_ARGUMENT, the type is unknown or a path is not absolute.
    """
    word = row.text("Type") or "volume"
    if word not in _TYPES:
        raise invalid(f"invalid mount type {word!r}: use one of {', '.join(_TYPES)}")
    kind, source, target = _TYPES[word], row.text("Source"), row.text("Target") or row.text("Destination")
    if not target.startswith("/"):
        raise invalid(f"invalid mount config: the mount path {target!r} must be absolute")
    if kind is MountType.BIND and not source.startswith(("/", "{{")):
        raise invalid(f'invalid mount config for type "bind": the source path {source!r} must be absolute')
    bind, volume, tmpfs = (row.fields(f"{name}Options") for name in ("Bind", "Volume", "Tmpfs"))
    driver = volume.fields("DriverConfig")
    name = driver.text("Name")
    options = {
        "propagation": bind.text("Propagation"),
        "recursive": next((value for value, flag in RECURSIVE.items() if bind.flag(flag)), ""),
        "nocopy": "true" if volume.flag("NoCopy") else "",
        "subpath": volume.text("Subpath"),
        "size": str(tmpfs.whole("SizeBytes") or ""),
        "mode": f"{tmpfs.whole('Mode'):o}" if tmpfs.whole("Mode") else "",
        **{name: value or "true" for name, value in map(_pair, tmpfs.items("Options"))},
    }
    return Mount(
        type=kind,
        source=source,
        target=target,
        read_only=row.flag("ReadOnly"),
        options={name: value for name, value in options.items() if value},
        driver="" if name == LOCAL else name,
        driver_options=driver.pairs("Options"),
        labels=volume.pairs("Labels"),
    )


def _pair(option: object) -> tuple[str, str]:
    """Parse a tmpfs option, such as `["exec"]` or `["uid", "5"]`, into (name, value)."""
    match option:
        case [str(name)]:
            return name, ""
        case [str(name), str(value)]:
            return name, value
    raise invalid(f"invalid mount config: TmpfsOptions.Options holds {option!r}, which is not [NAME] or [NAME, VALUE]")
