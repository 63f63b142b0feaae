"""The service flags for the release policy: canaries, error limits, the deadline and the hook."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.service.scalar_flags import split_command
from swarmpy.model.release import UpdateHook
from swarmpy.model.spec import ServiceSpec
from swarmpy.parsing.release import SETTINGS, ReleaseFields


def apply_release_flags(spec: ServiceSpec, flags: FlagValues) -> ServiceSpec:
    """Return `spec` with its release policy changed. Removing the canary also removes its weight and timer."""
    fields: ReleaseFields = {"before_update": _apply_hook_flags(spec.release.before_update, flags)}
    for name, parse in SETTINGS.items():
        fields |= flags.parse(f"update-{name.replace('_', '-')}", parse) or {}
    if not replace(spec.release, **fields).has_canary:
        fields = {"canary_weight": 0.0, "promote_after_s": 0.0} | fields
    return replace(spec, release=replace(spec.release, **fields))


def _apply_hook_flags(hook: UpdateHook | None, flags: FlagValues) -> UpdateHook | None:
    if (command := flags.parse("before-update", split_command)) is not None:
        hook = replace(hook or UpdateHook(), command=command) if command else None
    if (timeout_s := flags.duration_s("before-update-timeout")) is None:
        return hook
    if hook is None:
        raise usage_error("--before-update-timeout requires --before-update")
    return replace(hook, timeout_s=timeout_s)
