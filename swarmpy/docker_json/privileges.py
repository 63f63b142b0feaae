"""Conversion of a service's `ContainerSpec.Privileges`: no-new-privileges, seccomp and AppArmor.

Docker's format is less expressive than ours: AppArmor can only be the default profile or disabled.
"""

from __future__ import annotations

import base64
from typing import Any, Final

from msgspec.structs import replace

from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.fragments import Document
from swarmpy.errors import invalid
from swarmpy.model.spec.seccomp import UNCONFINED
from swarmpy.model.spec.service_spec import DEFAULT_ISOLATION, Isolation
from swarmpy.util.template.optional_fields import OmitEmptyDocument

_DEFAULT, _CUSTOM, _DISABLED = "default", "custom", "disabled"
_KNOWN: Final = ("NoNewPrivileges", "Seccomp", "AppArmor")
_FIELDS: Final = ("no_new_privileges", "seccomp", "apparmor")


def privileges_document(isolation: Isolation) -> Document | None:
    """Return the `Privileges` document, or None if all its settings are at their defaults."""
    if all(getattr(isolation, name) == getattr(DEFAULT_ISOLATION, name) for name in _FIELDS):
        return None
    profile = isolation.seccomp
    seccomp = {"Mode": _CUSTOM, "Profile": base64.b64encode(profile.encode()).decode()} if profile else None
    return OmitEmptyDocument(
        {"NoNewPrivileges": isolation.no_new_privileges},
        Seccomp={"Mode": UNCONFINED} if profile == UNCONFINED else seccomp,
        AppArmor={"Mode": _DISABLED} if isolation.apparmor == UNCONFINED else None,
    )


def with_privileges(isolation: Isolation, container: JsonObject) -> Isolation:
    """Return `isolation` with the `Privileges` of a `ContainerSpec` applied.

    Raises:
        SwarmError: INVALID_ARGUMENT, a mode is unknown or a profile is not base64.
    """
    privileges = container.get_object("Privileges")
    overrides: dict[str, Any] = {}
    if privileges.has("NoNewPrivileges"):
        overrides["no_new_privileges"] = privileges.get_bool("NoNewPrivileges")
    if privileges.has("Seccomp"):
        overrides["seccomp"] = _parse_seccomp(privileges.get_object("Seccomp"))
    if privileges.has("AppArmor"):
        mode = _parse_mode(privileges.get_object("AppArmor"), "AppArmor", (_DEFAULT, _DISABLED))
        overrides["apparmor"] = UNCONFINED if mode == _DISABLED else ""
    return replace(isolation, **overrides)


def merge_privileges(previous: Isolation, container: JsonObject) -> Isolation:
    """Return a service's isolation settings after an update.

    Older clients send `Privileges` back without the fields known here, which means no change.
    """
    privileges = container.get_object("Privileges")
    if container.has("Privileges") and not any(map(privileges.has, _KNOWN)):
        return previous
    defaults = {name: getattr(DEFAULT_ISOLATION, name) for name in _FIELDS}
    if container.has("Privileges") and previous.apparmor != UNCONFINED:
        defaults["apparmor"] = previous.apparmor  # keep a named profile, which Docker clients cannot express
    return with_privileges(replace(previous, **defaults), container)


def ignored_privileges(container: JsonObject) -> list[str]:
    """Return the names of the requested privileges that have no effect."""
    privileges = container.get_object("Privileges")
    found = [name for name, value in privileges.document.items() if value and name.casefold() not in _FOLDED]
    seccomp = privileges.get_object("Seccomp")
    if seccomp.get_str("Profile") and seccomp.get_str("Mode") != _CUSTOM:
        found.append("Seccomp.Profile")  # used only in custom mode
    return [f"Privileges.{name}" for name in found]


_FOLDED: Final = frozenset(map(str.casefold, _KNOWN))


def _parse_seccomp(fields: JsonObject) -> str:
    """Return a custom profile's JSON, `unconfined`, or an empty string for the default profile."""
    mode = _parse_mode(fields, "Seccomp", (_DEFAULT, UNCONFINED, _CUSTOM))
    if mode != _CUSTOM:
        return UNCONFINED if mode == UNCONFINED else ""
    try:
        profile = base64.b64decode(fields.get_str("Profile"), validate=True).decode()
    except ValueError as error:
        raise invalid("Privileges.Seccomp.Profile is not base64-encoded JSON") from error
    if not profile:
        raise invalid("Privileges.Seccomp.Profile is empty: custom mode requires a profile")
    return profile


def _parse_mode(fields: JsonObject, name: str, known: tuple[str, ...]) -> str:
    mode = fields.get_str("Mode") or _DEFAULT
    if mode not in known:
        raise invalid(f"Privileges.{name}.Mode: {mode!r} is not one of {', '.join(known)}")
    return mode
