"""Container isolation keys of a Compose service: `devices`, `privileged`, `security_opt`, `shm_size`, `pid`."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from swarmpy.compose import values
from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.key_paths import node_at
from swarmpy.errors import invalid
from swarmpy.model.spec.kernel import is_namespaced
from swarmpy.model.spec.service_spec import DeviceMapping, Isolation
from swarmpy.model.states import NamespaceMode, enum_name
from swarmpy.parsing.privileges import SECURITY_FIELDS, device_mapping, parse_device, parse_security_option


def parse_isolation(keys: dict[str, YamlNode], path: str, directory: Path, diagnostics: StackDiagnostics) -> Isolation:
    """Parse a service's isolation settings.

    Args:
        directory: the base directory for a relative seccomp profile path.
    """
    found: dict[str, Any] = {
        "privileged": diagnostics.read(keys, "privileged", path, values.boolean, idle=True),
        "devices": _parse_devices(keys, path, diagnostics),
        "device_rules": diagnostics.read(keys, "device_cgroup_rules", path, values.strings),
        "runtime": diagnostics.read(keys, "runtime", path, values.text),
        "shm_bytes": diagnostics.read(keys, "shm_size", path, _memory_bytes, idle=True),
        **{
            name: diagnostics.read(keys, name, path, _parse_namespace_mode, idle=True)
            for name in ("cgroup", "ipc", "pid", "uts")
        },
    }
    if found["shm_bytes"] and found["ipc"] in (NamespaceMode.HOST, NamespaceMode.NONE):
        found["shm_bytes"] = 0
        diagnostics.warn(
            keys["shm_size"], f"{path}.shm_size", f"is ignored: the containers have ipc {enum_name(found['ipc'])}"
        )
    for key, text in diagnostics.read_each(keys, "security_opt", path, values.text):
        name = re.split("[:=]", text)[0].replace("_", "-")
        if name in SECURITY_FIELDS:
            option = {key: YamlNode(name + text[len(name) :], keys["security_opt"].location)}
            found.update(
                diagnostics.read(option, key, path, lambda node: _security_option(node, directory), idle=True) or {}
            )
        elif name != "label":  # SELinux labels are never applied
            diagnostics.warn(keys["security_opt"], f"{path}.{key}", f"is ignored: swarmpy does not support {name}")
    return Isolation(**{name: value for name, value in found.items() if value is not None})


def parse_init(keys: dict[str, YamlNode], path: str, diagnostics: StackDiagnostics) -> bool | None:
    """Parse `init`. It is ignored with a warning under `pid: host`, where the host's init is PID 1."""
    wanted = diagnostics.read(keys, "init", path, values.boolean)
    if wanted and "pid" in keys and keys["pid"].value == "host":
        diagnostics.warn(keys["init"], f"{path}.init", "is ignored: the containers share the host's PID namespace")
        return None
    return wanted


def parse_sysctls(keys: dict[str, YamlNode], path: str, diagnostics: StackDiagnostics) -> dict[str, str] | None:
    """Return the service's namespaced sysctls. Host-wide ones are ignored with a warning."""
    found = diagnostics.read(keys, "sysctls", path, values.labels)
    for name in [name for name in found or () if not is_namespaced(name)]:
        message = "is ignored: it is not namespaced, so set it on the nodes"
        diagnostics.warn(node_at(keys["sysctls"], name), f"{path}.sysctls.{name}", message)
    return found and {name: value for name, value in found.items() if is_namespaced(name)}


def _security_option(node: YamlNode, directory: Path) -> dict[str, Any]:
    return parse_security_option(values.text(node), directory)


def _parse_devices(keys: dict[str, YamlNode], path: str, diagnostics: StackDiagnostics) -> tuple[DeviceMapping, ...]:
    """Parse `devices`, keeping only the first device for each container path."""
    found: dict[str, DeviceMapping] = {}
    for key, device in diagnostics.read_each(keys, "devices", path, _device, idle=True):
        target = device.target or device.source
        if found.setdefault(target, device) is not device:
            message = f"is ignored: there is another device at {target}"
            diagnostics.warn(node_at(YamlNode(keys, keys["devices"].location), key), f"{path}.{key}", message)
    return tuple(found.values())


def _device(node: YamlNode) -> DeviceMapping:
    """Parse a device in short or long syntax."""
    if not isinstance(node.value, dict):
        return parse_device(values.text(node))
    keys = {name: values.text(child) for name, child in node.mapping.items()}
    if "source" not in keys:
        raise invalid("a device needs a source")
    if not keys["source"].startswith("/"):
        return parse_device(keys["source"])  # raises an error that explains why this is not a device path
    return device_mapping(keys["source"], keys.get("target", ""), keys.get("permissions", "rwm"))


def _memory_bytes(node: YamlNode) -> int:
    return values.memory_bytes(node) if values.text(node) else 0


def _parse_namespace_mode(node: YamlNode) -> NamespaceMode:
    if node.value == "shareable":
        return NamespaceMode.PRIVATE
    return values.choice(NamespaceMode)(node) or NamespaceMode.DEFAULT
