"""Volumes in a Compose file: top-level declarations and per-service mounts."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Collection, Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Final, NamedTuple

import msgspec

from swarmpy.compose import values
from swarmpy.compose.diagnostics import StackDiagnostics, did_you_mean
from swarmpy.compose.files.merge import as_list
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.key_paths import node_at
from swarmpy.errors import invalid
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount
from swarmpy.model.states import MountType
from swarmpy.model.storage.volume import LOCAL, find_option_error
from swarmpy.parsing.mounts import PROPAGATIONS, VOLUME_OPTIONS, WINDOWS_PATH, build_mount, parse_tmpfs, parse_volume
from swarmpy.parsing.normalization import normalize_volume_options

Keys = dict[str, YamlNode]

_MOUNT_OPTIONS: Final = {
    "bind": {"propagation": "bind-propagation", "recursive": "bind-recursive"},
    "volume": {"nocopy": "volume-nocopy", "subpath": "volume-subpath"},
    "tmpfs": {"size": "tmpfs-size", "mode": "tmpfs-mode"},
}
"""Maps long-syntax volume keys to `--mount` options. Other keys have no effect."""
_KINDS: Final = {name: kind for kind, keys in _MOUNT_OPTIONS.items() for name in keys}


_HOST_PATH_PREFIXES: Final = ("/", ".", "~")
"""Prefixes that mark a short-syntax source as a host path rather than a volume name."""


class StackVolume(NamedTuple):
    """A volume's name on the nodes, plus the driver (empty for `local`), options and labels to create it with."""

    name: str
    driver: str = ""
    options: Mapping[str, str] = MappingProxyType({})
    labels: Mapping[str, str] = MappingProxyType({})


class StackVolumes(NamedTuple):
    """A stack's declared volumes, keyed by their names in the Compose file."""

    stack: str
    declared: Mapping[str, StackVolume]

    def lookup(self, short: str) -> StackVolume | None:
        """Look up a volume. A name with a `{{...}}` placeholder needs no declaration, as it expands to many volumes."""
        if short not in self.declared and "{{" in short:
            return StackVolume(f"{self.stack}_{short}", labels={STACK_LABEL: self.stack})
        return self.declared.get(short)


def parse_stack_volumes(document: YamlNode, stack: str, diagnostics: StackDiagnostics) -> StackVolumes:
    """Parse the top-level volumes. Each is named `<stack>_<name>` unless it is external or sets `name`."""
    node = document.mapping.get("volumes")
    found = {}
    for name, child in (node.mapping if node is not None else {}).items():
        keys = child.mapping
        path = f"volumes.{name}"
        driver = diagnostics.read(keys, "driver", path, values.text) or ""
        external = diagnostics.read(keys, "external", path, values.external)
        given = diagnostics.read(keys, "name", path, values.text)
        options = diagnostics.read(keys, "driver_opts", path, values.labels) or {}
        labels = diagnostics.read(keys, "labels", path, values.labels) or {}
        if external is not None:
            for key in sorted({"driver_opts", "labels"} & set(keys)):
                diagnostics.warn(keys[key], f"{path}.{key}", "is ignored: the volume is external and already exists")
            found[name] = StackVolume(external or given or name)
            continue
        driver = "" if driver == LOCAL else driver
        if not driver:
            options = _local_options(options, keys, path, diagnostics)
        found[name] = StackVolume(given or f"{stack}_{name}", driver, options, {**labels, STACK_LABEL: stack})
    return StackVolumes(stack, found)


def _local_options(options: dict[str, str], keys: Keys, path: str, diagnostics: StackDiagnostics) -> dict[str, str]:
    """Normalize and validate the options of the `local` driver. `size` is ignored because there are no quotas."""
    if "size" in options:
        node = node_at(keys["driver_opts"], "size")
        diagnostics.warn(node, f"{path}.driver_opts.size", "is ignored: local volumes have no quota")
    options = normalize_volume_options(options)
    if problem := find_option_error(options):
        if options.get("device", "").startswith("."):
            problem += "; to keep the data in an ordinary volume, remove `driver_opts`"
        diagnostics.error(keys["driver_opts"], f"{path}.driver_opts", problem)
    return options


def parse_mounts(
    keys: Keys,
    path: str,
    volumes: StackVolumes,
    directory: Path,
    source_keys: dict[str, str],
    diagnostics: StackDiagnostics,
) -> tuple[Mount, ...] | None:
    """Parse a service's `volumes` and `tmpfs` keys. Return None if there are no mounts.

    Args:
        volumes: the result of `parse_stack_volumes`.
        directory: the base directory for relative paths.
        source_keys: receives each mount's Compose key.
    """
    found: list[tuple[str, Mount]] = []
    for key, (node, flags) in diagnostics.read_each(keys, "volumes", path, _ignored_options):
        diagnostics.warn(node, f"{path}.{key}", f"ignores {', '.join(flags)}: it has no effect")
    for key, mount in diagnostics.read_each(
        keys, "volumes", path, lambda node: _parse_mount(node, directory, volumes.declared)
    ):
        if mount.type is not MountType.VOLUME or not mount.source:
            found.append((key, mount))
        elif (volume := volumes.lookup(mount.source)) is not None:
            found.append((key, _with_volume(mount, volume)))
        else:
            message = f'the volume "{mount.source}" is not declared: add it to the top-level volumes'
            if os.path.lexists(directory / mount.source):
                message += f"; to mount the project's own, write `./{mount.source}`"
            message += did_you_mean(mount.source, volumes.declared)
            diagnostics.error(node_at(YamlNode(keys, keys["volumes"].location), key), f"{path}.{key}", message)
    last = {posixpath.normpath(mount.target): (key, mount) for key, mount in found}  # as in Compose
    for key, mount in found:
        if last[posixpath.normpath(mount.target)][1] != mount:
            node = node_at(YamlNode(keys, keys["volumes"].location), key)
            diagnostics.warn(node, f"{path}.{key}", f"is ignored: a later line also mounts {mount.target}")
    found = list(last.values())
    tmpfs = {"tmpfs": as_list(keys["tmpfs"])} if "tmpfs" in keys else {}
    targets = set(last)
    for key, mount in diagnostics.read_each(
        tmpfs, "tmpfs", path, lambda node: parse_tmpfs(values.text(node)), idle=True
    ):
        if posixpath.normpath(mount.target) in targets:
            diagnostics.warn(keys["tmpfs"], f"{path}.{key}", f"is ignored: there is another mount at {mount.target}")
        else:
            targets.add(posixpath.normpath(mount.target))
            found.append((key, mount))
    for number, (key, mount) in enumerate(found):
        at = f"task.container.mounts[{number}]"
        source_keys.update(
            (f"{at}.options[{name!r}]", f"{key}.{_KINDS[name]}.{name}") for name in mount.options if name in _KINDS
        )
        source_keys[at] = key
    return tuple(mount for _, mount in found) or None


def _with_volume(mount: Mount, volume: StackVolume) -> Mount:
    return msgspec.structs.replace(
        mount,
        source=volume.name,
        driver=volume.driver,
        driver_options=dict(volume.options),
        labels=dict(volume.labels),
    )


def _ignored_options(node: YamlNode) -> tuple[YamlNode, tuple[str, ...]] | None:
    """Return the node and its ignored short-syntax options: unknown ones, and bind options on a named volume."""
    if not isinstance(node.value, str) or len(parts := node.value.split(":")) != 3:
        return None
    known = (*VOLUME_OPTIONS, *(PROPAGATIONS if parts[0].startswith(_HOST_PATH_PREFIXES) else ()))
    flags = tuple(word for word in parts[2].split(",") if word not in known)
    return (node, flags) if flags else None


def _clean_short_syntax(node: YamlNode) -> str:
    """Return a short-syntax volume spec with `~` expanded and ignored options removed."""
    text = values.expand_home(values.text(node))
    idle = _ignored_options(node)
    if idle is None:
        return text
    paths, _, flags = text.rpartition(":")
    return ":".join((paths, *filter(None, [",".join(word for word in flags.split(",") if word not in idle[1])])))


def _parse_mount(node: YamlNode, directory: Path, declared: Collection[str]) -> Mount:
    """Parse a `volumes` entry in short or long syntax."""
    if not isinstance(node.value, dict):
        if (name := values.text(node)) in declared:
            raise invalid(f"a container path is required, as in {name}:/data")
        return parse_volume(_clean_short_syntax(node), directory)
    keys = node.mapping
    if "target" not in keys:
        raise invalid("has no target: set the path in the container")
    items = [f"{name}={values.text(keys[name])}" for name in ("type", "target") if name in keys]
    if "source" in keys and keys["source"].value is not None:
        source = values.text(keys["source"])
        is_path = "type" in keys and keys["type"].value == "bind"
        if is_path and WINDOWS_PATH.match(f"{source}:/"):
            raise invalid(f"{source} is a Windows path, but nodes run Linux: use a path on the nodes")
        items.append(f"source={posixpath.normpath(directory / values.expand_home(source)) if is_path else source}")
    if "read_only" in keys and values.boolean(keys["read_only"]):
        items.append("readonly")
    for name, known in _MOUNT_OPTIONS.items():
        for key, child in (keys[name].mapping if name in keys else {}).items():
            if key in known and child.value not in (None, 0, "0"):
                items.append(f"{known[key]}={values.text(child)}")
    return build_mount(items, values.text(keys["target"]), directory)
