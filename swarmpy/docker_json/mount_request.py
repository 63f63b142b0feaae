"""Parsing of mounts in Engine API requests, for containers (`Binds`, `Volumes`, `Tmpfs`, `Mounts`) and
services.
"""

from __future__ import annotations

import posixpath
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.fragments import RECURSIVE_BIND_FLAGS
from swarmpy.errors import invalid
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import MountType
from swarmpy.model.storage.volume import LOCAL
from swarmpy.parsing.engine_paths import map_engine_path
from swarmpy.parsing.mounts import parse_tmpfs, parse_volume, with_driver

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


def parse_request_mounts(body: JsonObject, host: JsonObject, *, is_old: bool = False) -> RequestedMounts:
    """Parse `Binds`, `Mounts`, `Tmpfs` and `Volumes`. As in Docker, missing sources of `Binds` are to be
    created.

    Args:
        is_old: whether the client's API version is before 1.44, where read-only is not recursive.
    """
    driver = "" if host.get_str("VolumeDriver") == LOCAL else host.get_str("VolumeDriver")
    bound = [with_driver(parse_volume(text, Path("/")), driver) for text in host.get_strings("Binds")]
    rows = [
        (parse_mount_entry(row), row.get_object("BindOptions").get_bool("CreateMountpoint"))
        for row in host.get_objects("Mounts")
    ]
    found = {mount.target: mount for mount, _ in rows}
    for target, options in host.get_string_map("Tmpfs").items():
        found[target] = parse_tmpfs(f"{target}:{options}" if options else target)
    for mount in bound:
        if mount.target in found:
            raise invalid(f"Duplicate mount point: {mount.target}")
        found[mount.target] = mount
    taken = {posixpath.normpath(target) for target in found}
    declared = {posixpath.normpath(target): target for target in body.get_object_map("Volumes")}
    declared = {path: target for path, target in declared.items() if path not in taken}
    found.update({target: Mount(type=MountType.VOLUME, target=target, driver=driver) for target in declared.values()})
    binds = [
        (mount.source, create)
        for mount, create in (*((mount, True) for mount in bound), *rows)
        if mount.type is MountType.BIND and map_engine_path(mount.source) is None
    ]
    return RequestedMounts(
        mounts=tuple(map(_with_writable_submounts, found.values()) if is_old else found.values()),
        make=tuple(source for source, create in binds if create),
        there=tuple(source for source, create in binds if not create),
        declared=tuple(declared.values()),
        driver=driver,
    )


def _with_writable_submounts(mount: Mount) -> Mount:
    if mount.type is not MountType.BIND or not mount.read_only:
        return mount
    return replace(mount, options={"recursive": "writable", **mount.options})


def parse_mount_entry(row: JsonObject) -> Mount:
    """Parse one entry of `Mounts`, for a container or a service.

    Raises:
        SwarmError: INVALID_ARGUMENT, the type is unknown or a path is not absolute.
    """
    word = row.get_str("Type") or "volume"
    if word not in _TYPES:
        raise invalid(f"invalid mount type {word!r}: use one of {', '.join(_TYPES)}")
    kind, source, target = _TYPES[word], row.get_str("Source"), row.get_str("Target") or row.get_str("Destination")
    if not target.startswith("/"):
        raise invalid(f"invalid mount config: the mount path {target!r} must be absolute")
    if kind is MountType.BIND and not source.startswith(("/", "{{")):
        raise invalid(f'invalid mount config for type "bind": the source path {source!r} must be absolute')
    bind, volume, tmpfs = (row.get_object(f"{name}Options") for name in ("Bind", "Volume", "Tmpfs"))
    driver = volume.get_object("DriverConfig")
    name = driver.get_str("Name")
    options = {
        "propagation": bind.get_str("Propagation"),
        "recursive": next((value for value, flag in RECURSIVE_BIND_FLAGS.items() if bind.get_bool(flag)), ""),
        "nocopy": "true" if volume.get_bool("NoCopy") else "",
        "subpath": volume.get_str("Subpath"),
        "size": str(tmpfs.get_int("SizeBytes") or ""),
        "mode": f"{tmpfs.get_int('Mode'):o}" if tmpfs.get_int("Mode") else "",
        **{name: value or "true" for name, value in map(_parse_tmpfs_option, tmpfs.get_list("Options"))},
    }
    return Mount(
        type=kind,
        source=source,
        target=target,
        read_only=row.get_bool("ReadOnly"),
        options={name: value for name, value in options.items() if value},
        driver="" if name == LOCAL else name,
        driver_options=driver.get_string_map("Options"),
        labels=volume.get_string_map("Labels"),
    )


def _parse_tmpfs_option(option: object) -> tuple[str, str]:
    """Parse a tmpfs option, such as `["exec"]` or `["uid", "5"]`, into (name, value)."""
    match option:
        case [str(name)]:
            return name, ""
        case [str(name), str(value)]:
            return name, value
    raise invalid(f"invalid mount config: TmpfsOptions.Options holds {option!r}, which is not [NAME] or [NAME, VALUE]")
