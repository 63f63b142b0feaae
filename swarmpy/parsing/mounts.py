"""Mount syntax: `-v SOURCE:TARGET[:ro]`, `--mount type=...,source=...,target=...` and `--tmpfs TARGET`."""

from __future__ import annotations

import csv
import posixpath
import re
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import invalid
from swarmpy.model.spec.service_spec import TMPFS_BOOLEAN_OPTIONS, TMPFS_NUMERIC_OPTIONS, Mount, TaskSpec
from swarmpy.model.states import MountType
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.volume import LOCAL, find_option_error
from swarmpy.parsing.choices import parse_bool
from swarmpy.parsing.engine_paths import is_literal_path
from swarmpy.parsing.pairs import parse_labels

_TYPES: Final = {"bind": MountType.BIND, "volume": MountType.VOLUME, "tmpfs": MountType.TMPFS}
_SOURCE_KEYS: Final = ("source", "src")
_TARGET_KEYS: Final = ("target", "destination", "dst")
_READ_ONLY_KEYS: Final = ("readonly", "ro")
_BOOLEAN_KEYS: Final = (*_READ_ONLY_KEYS, "volume-nocopy", "bind-nonrecursive")
"""Boolean `--mount` options, which are true if given without a value."""

_OPTIONS: Final[Mapping[str, tuple[MountType, str, Callable[[str], str]]]] = {
    "bind-propagation": (MountType.BIND, "propagation", str),
    "bind-recursive": (MountType.BIND, "recursive", lambda text: "" if text == "enabled" else text),
    "bind-nonrecursive": (MountType.BIND, "recursive", lambda text: "disabled" if parse_bool(text) else ""),
    "volume-nocopy": (MountType.VOLUME, "nocopy", lambda text: str(parse_bool(text)).lower()),
    "volume-subpath": (MountType.VOLUME, "subpath", str),
    "tmpfs-size": (MountType.TMPFS, "size", str),
    "tmpfs-mode": (MountType.TMPFS, "mode", lambda text: text.removeprefix("0o")),
}
PROPAGATIONS: Final = ("private", "rprivate", "shared", "rshared", "slave", "rslave")
"""Short-syntax propagation options, valid only for bind mounts."""
VOLUME_OPTIONS: Final = ("ro", "nocopy", "rw", "z", "Z", "cached", "consistent", "delegated")
"""The other short-syntax options. All but `ro` and `nocopy` have no effect."""

WINDOWS_PATH: Final = re.compile(r"[A-Za-z]:(?:\\[^:]*|/[^:]*(?=:/))")
r"""Matches a Windows path: `C:\data`, or `c:/data` if a target follows, since `c` alone may be a volume name."""

_CONSISTENCIES: Final = ("default", "consistent", "cached", "delegated")

_TMPFS_VALUE_OPTIONS: Final = ("size", "mode", *TMPFS_NUMERIC_OPTIONS)
_NEGATED_TMPFS_OPTIONS: Final = {f"no{switch}": switch for switch in TMPFS_BOOLEAN_OPTIONS}
_IGNORED_TMPFS_OPTIONS: Final = (
    "defaults",
    "async",
    "atime",
    "noatime",
    "nodiratime",
    "relatime",
    "strictatime",
    "sync",
)
"""tmpfs options that are accepted and ignored, because they have no visible effect."""


def parse_volume(text: str, base_dir: Path) -> Mount:
    """Parse `[SOURCE:]TARGET[:OPTION,...]`. A source with a slash is a host path; any other is a volume name.

    Args:
        base_dir: the base directory for `./` and `../`.
    """
    if match := WINDOWS_PATH.match(text):
        raise invalid(
            f'invalid volume "{text}": {match[0]} is a Windows path, but nodes run Linux: use a path on the node'
        )
    parts = text.split(":")
    if len(parts) > 3 or not all(parts):
        raise invalid(f'invalid volume "{text}": use [SOURCE:]TARGET[:ro]')
    source, target = ("", parts[0]) if len(parts) == 1 else parts[:2]
    if source.startswith("<") and source.endswith(">"):
        raise invalid(f'invalid volume "{text}": {source} is a placeholder: replace it with a path or a volume name')
    _check_target(target, text)
    options: dict[str, str] = {}
    read_only = False
    for option in parts[2].split(",") if len(parts) == 3 else ():
        if option == "ro":
            read_only = True
        elif option in PROPAGATIONS:
            options["propagation"] = option
        elif option == "nocopy":
            options["nocopy"] = "true"
        elif option not in VOLUME_OPTIONS:
            raise invalid(f'invalid volume "{text}": unknown option "{option}"')
    source = _resolve_source(base_dir, source)
    kind = MountType.BIND if "/" in source else MountType.VOLUME
    if kind is MountType.BIND and not source.startswith("/"):
        raise invalid(
            f'invalid volume "{text}": {source} is neither an absolute path nor a volume name; use ./{source}'
        )
    return Mount(type=kind, source=source, target=target, read_only=read_only, options=options)


def with_driver(mount: Mount, driver: str) -> Mount:
    """Apply `--volume-driver` to a mount of `-v`; a bind mount has no driver."""
    return replace(mount, driver=driver) if mount.type is MountType.VOLUME else mount


def parse_mount(text: str, base_dir: Path) -> Mount:
    """Parse `type=bind|volume|tmpfs,source=...,target=...[,readonly]`. The default type is volume.

    The text is CSV, so an item that contains a comma is quoted: `type=volume,"volume-opt=o=addr=10.0.0.9,rw"`.

    Args:
        base_dir: the base directory for `./` and `../`.
    """
    return build_mount(_split_items(text), text, base_dir)


def build_mount(items: Iterable[str], text: str, base_dir: Path) -> Mount:
    """Build a mount from already split `--mount` items; see `parse_mount`.

    Args:
        text: how error messages refer to the mount.
    """
    kind, source, target, driver, read_only = MountType.VOLUME, "", "", "", False
    options: dict[str, str] = {}
    repeated: dict[str, list[str]] = {"volume-opt": [], "volume-label": []}
    required_types: list[tuple[str, MountType]] = []
    for item in items:
        key, equals, value = item.partition("=")
        key = key.lower()
        if not equals and key in _BOOLEAN_KEYS:
            value = "true"
        if key == "type":
            if value not in _TYPES:
                raise invalid(f'invalid mount type "{value}": use one of {", ".join(_TYPES)}')
            kind = _TYPES[value]
        elif key in _SOURCE_KEYS:
            source = value
        elif key in _TARGET_KEYS:
            target = value
        elif key in _READ_ONLY_KEYS:
            read_only = parse_bool(value)
        elif key == "consistency" and value in _CONSISTENCIES:
            continue  # only relevant to macOS file sharing
        elif key in repeated:
            required_types.append((key, MountType.VOLUME))
            repeated[key].append(value)
        elif key == "volume-driver":
            required_types.append((key, MountType.VOLUME))
            driver = "" if value == LOCAL else value
        elif key in _OPTIONS:
            needed, name, read = _OPTIONS[key]
            required_types.append((key, needed))
            options[name] = read(value)
        else:
            raise invalid(f'invalid mount "{text}": unknown option "{key}"')
    for key, needed in required_types:
        if needed is not kind:
            raise invalid(f'invalid mount "{text}": {key} is not valid for this mount type')
    if not target:
        raise invalid(f'invalid mount "{text}": it has no target; set target to the path in the container')
    _check_target(target, text)
    if kind is MountType.BIND:
        source = _resolve_source(base_dir, source)
        if not source.startswith("/"):
            raise invalid(f'invalid mount "{text}": the source of a bind mount must start with / or ./')
    return Mount(
        type=kind,
        source=source,
        target=target,
        read_only=read_only,
        options={name: value for name, value in options.items() if value or name != "recursive"},
        driver_options=parse_driver_options(repeated["volume-opt"], driver),
        labels=parse_labels(repeated["volume-label"]),
        driver=driver,
    )


def _split_items(text: str) -> list[str]:
    try:
        return next(csv.reader([text], strict=True), [])
    except csv.Error as error:
        raise invalid(f'invalid mount "{text}": quote a whole item, as in "volume-opt=o=addr=10.0.0.9,rw"') from error


def parse_driver_options(items: Iterable[str], driver: str = "") -> dict[str, str]:
    """Parse volume driver options such as `type=nfs`, `device=:/export` and `o=addr=10.0.0.9,rw`.

    Args:
        driver: the volume driver. Empty means `local`, whose options are validated.
    """
    options = {name: value for name, _, value in (item.partition("=") for item in items)}
    if not driver and (problem := find_option_error(options)):
        raise invalid(f"invalid volume options: {problem}")
    return options


def parse_tmpfs(text: str) -> Mount:
    """Parse a `--tmpfs` value: `TARGET[:size=64m,mode=1777,uid=1000,exec,ro]`."""
    target, _, option_list = text.partition(":")
    _check_target(target, text)
    options: dict[str, str] = {}
    read_only = False
    for option in option_list.split(",") if option_list else ():
        key, equals, value = option.partition("=")
        if equals and key in _TMPFS_VALUE_OPTIONS:
            options[key] = value
        elif option in TMPFS_BOOLEAN_OPTIONS:
            options[option] = "true"
        elif option in _NEGATED_TMPFS_OPTIONS:
            options.pop(_NEGATED_TMPFS_OPTIONS[option], None)
        elif option in ("ro", "rw"):
            read_only = option == "ro"
        elif option not in _IGNORED_TMPFS_OPTIONS:
            known = ", ".join((*_TMPFS_VALUE_OPTIONS, *TMPFS_BOOLEAN_OPTIONS, "ro"))
            raise invalid(f'invalid tmpfs "{text}": unknown option "{option}"; valid options are {known}')
    return Mount(type=MountType.TMPFS, target=target, read_only=read_only, options=options)


def _resolve_source(base_dir: Path, source: str) -> str:
    """Make a source that starts with `./` or `../` absolute, and return any other unchanged.

    Symlinks are not resolved, because their target at task start is what counts.
    """
    is_relative = source.startswith(("./", "../")) or source in (".", "..")
    return posixpath.normpath(base_dir / source) if is_relative else source


def _check_target(target: str, text: str) -> None:
    if target in ("ro", "rw"):
        raise invalid(f'invalid mount "{text}": {target} is an option: put the container path before it')
    if target.lstrip().startswith("/") and target != target.lstrip():
        raise invalid(f'invalid mount "{text}": remove the space before {target.lstrip()}')
    if not target.startswith("/"):
        raise invalid(f'invalid mount "{text}": the path in the container, {target}, is not absolute')


def written_directories(task: TaskSpec) -> list[str]:
    """Return the nodes' paths in which a task may keep data, apart from those that each node resolves itself."""
    return [record.path for record in mounts_of(task).backed_up if record.path and is_literal_path(record.path)]
