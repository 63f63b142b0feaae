"""Container isolation flags (namespaces, devices, security options) of `run`, `service create` and `update`."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import msgspec

from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.model.spec.service_spec import DeviceMapping, Isolation
from swarmpy.model.states import NamespaceMode
from swarmpy.parsing.privileges import SECURITY_FIELDS, parse_device, parse_security_option

SCALAR_FLAGS: Final = (
    Flag("cgroupns", "private|host", "Cgroup namespace to use (default: host; private with cgroup v2)"),
    Flag("ipc", "private|host|none", "IPC namespace to use (default: private)"),
    Flag("pid", "private|host", "PID namespace to use (default: private)"),
    Flag("privileged", "", "Grant all capabilities and devices, if the node allows it"),
    Flag(
        "runtime",
        "NAME",
        "Container runtime, which must be configured on the node (default: the node's default runtime)",
    ),
    Flag("shm-size", "BYTES", "Size of /dev/shm (default: 64m)"),
    Flag("uts", "private|host", "UTS namespace to use (default: private)"),
)
LIST_FLAGS: Final = (
    Flag("device", "SOURCE[:TARGET][:rwm]", "Host device, if the node allows it", many=True),
    Flag("device-cgroup-rule", "RULE", "Rule for the cgroup's allowed devices, such as 'c 10:229 rwm'", many=True),
    Flag(
        "security-opt",
        "OPTION",
        "Security option: no-new-privileges, seccomp=FILE|unconfined or apparmor=PROFILE",
        many=True,
    ),
)


def apply_isolation_flags(current: Isolation, flags: FlagValues, *, added: str = "", removed: str = "") -> Isolation:
    """Return `current` with the isolation flags applied.

    Args:
        added, removed: name suffixes of the list flags, such as `-add` and `-rm`. If `removed` is empty, nothing is
            removed.
    """
    if flags.any("no-privileged") and flags.enabled("privileged"):
        raise usage_error("--privileged conflicts with --no-privileged")
    scalars = {
        "privileged": flags.enabled("privileged") or (False if flags.any("no-privileged") else None),
        "shm_bytes": flags.memory_bytes("shm-size"),
        "pid": flags.choice("pid", NamespaceMode),
        "ipc": flags.choice("ipc", NamespaceMode),
        "uts": flags.choice("uts", NamespaceMode),
        "cgroup": flags.choice("cgroupns", NamespaceMode),
        "runtime": flags.text("runtime"),
    }
    changes: dict[str, Any] = {name: value for name, value in scalars.items() if value is not None}
    to_remove = {name: flags.items(f"{name}{removed}") if removed else () for name in ("device", "device-cgroup-rule")}
    devices = flags.parse_items(f"device{added}", parse_device)
    replaced = {*to_remove["device"], *map(_container_path, devices)}
    changes["devices"] = (*(device for device in current.devices if _container_path(device) not in replaced), *devices)
    rules = [rule for rule in current.device_rules if rule not in to_remove["device-cgroup-rule"]]
    changes["device_rules"] = tuple(dict.fromkeys((*rules, *flags.items(f"device-cgroup-rule{added}"))))
    for field in flags.parse_items(f"security-opt{removed}", _security_field) if removed else ():
        changes[field] = getattr(Isolation(), field)
    for fields in flags.parse_items(f"security-opt{added}", lambda text: parse_security_option(text, Path())):
        changes.update(fields)
    return msgspec.structs.replace(current, **changes)


def _security_field(name: str) -> str:
    if name not in SECURITY_FIELDS:
        raise ValueError(f"use one of {', '.join(SECURITY_FIELDS)}")
    return SECURITY_FIELDS[name]


def _container_path(device: DeviceMapping) -> str:
    """Return a device's path inside the container, which identifies it."""
    return device.target or device.source
