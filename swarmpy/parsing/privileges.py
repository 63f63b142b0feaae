"""Syntax of device mappings (`/dev/fuse:/dev/fuse:rw`) and security options (`seccomp=profile.json`)."""

from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final

from swarmpy.errors import invalid, not_supported
from swarmpy.model.spec.seccomp import UNCONFINED
from swarmpy.model.spec.service_spec import DeviceMapping
from swarmpy.util import lenient_json
from swarmpy.util.encodings import decode_text

SECURITY_FIELDS: Final[Mapping[str, str]] = MappingProxyType(
    {"no-new-privileges": "no_new_privileges", "seccomp": "seccomp", "apparmor": "apparmor"}
)
"""Options of `--security-opt`, and the field of `Isolation` that each sets."""

_OPTION: Final = re.compile(r"([a-z-]+)(?:[=:](.*))?", re.DOTALL)
_ACCESS: Final = re.compile(r"[rwm]+")
_UNSUPPORTED_OPTIONS: Final = ("label", "systempaths", "writable-cgroups")


def parse_device(text: str) -> DeviceMapping:
    """Parse a device mapping: `SOURCE[:TARGET][:ACCESS]`.

    Raises:
        SwarmError: INVALID_ARGUMENT for invalid syntax; NOT_SUPPORTED for a CDI device name.
    """
    source, *rest = text.split(":")
    if not source.startswith("/"):
        if "=" in source:
            raise not_supported(f"the CDI device {source!r}")
        raise invalid(f'invalid device "{text}": it must start with an absolute path such as /dev/fuse')
    access = rest.pop() if rest and _ACCESS.fullmatch(rest[-1]) else "rwm"
    if len(rest) > 1 or (rest and not rest[0].startswith("/")):
        raise invalid(
            f'invalid device "{text}": use SOURCE[:TARGET][:ACCESS], where ACCESS is a combination of r, w and m'
        )
    return device_mapping(source, rest[0] if rest else "", access)


def device_mapping(source: str, target: str, access: str) -> DeviceMapping:
    """Build a `DeviceMapping` with normalized paths. The target is left empty if it equals the source."""
    source, target = posixpath.normpath(source), posixpath.normpath(target) if target else ""
    return DeviceMapping(source=source, target="" if target == source else target, access=access)


def parse_security_option(text: str, directory: Path) -> dict[str, Any]:
    """Parse a security option such as `no-new-privileges` or `seccomp=profile.json` into `Isolation` fields.

    Args:
        directory: the base directory for a relative profile path.

    Raises:
        SwarmError: INVALID_ARGUMENT for an invalid option or unreadable profile; NOT_SUPPORTED for an unimplemented
            one.
    """
    match = _OPTION.fullmatch(text)
    name, value = match.groups() if match is not None else ("", None)
    if text in ("label=disable", "label:disable"):
        return {}  # SELinux labels are never applied anyway
    if name in _UNSUPPORTED_OPTIONS:
        raise not_supported(f"the security option {name}")
    if name not in SECURITY_FIELDS or (not value and name != "no-new-privileges"):
        raise invalid(f'invalid security option "{text}": use no-new-privileges, seccomp=PROFILE or apparmor=PROFILE')
    if name == "no-new-privileges":
        if value not in (None, "true", "false"):
            raise invalid(f'invalid security option "{text}": no-new-privileges must be true or false')
        return {SECURITY_FIELDS[name]: value != "false"}
    if name == "seccomp" and value != UNCONFINED:
        value = "" if value == "builtin" else _read_profile(directory / str(value))
    return {SECURITY_FIELDS[name]: value}


def _read_profile(path: Path) -> str:
    """Read a seccomp profile as compact JSON. Its content is validated later, with the spec."""
    try:
        return json.dumps(lenient_json.parse(decode_text(path.read_bytes())), separators=(",", ":"))
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else f"it is not JSON ({error})"
        raise invalid(f"cannot read the seccomp profile {path}: {reason}") from error
