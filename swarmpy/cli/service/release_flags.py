"""The service flags for the release policy: canaries, error limits, the deadline and the hook."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.service.scalar_flags import split_command
from swarmpy.model.release import UpdateHook
from swarmpy.model.spec import ServiceSpec
from swarmpy.parsing.release import SETTINGS, ReleaseFields

RELEASE_FLAGS: Final = (
    Flag("before-update", "COMMAND", "Command to run once in a new version before it is rolled out; empty for none"),
    Flag("before-update-timeout", "DURATION", "Maximum time for the --before-update command (default: 5m)"),
    Flag("update-canary", "NUMBER|PERCENT|all|none", "Tasks that try a new version first; all is blue-green"),
    Flag(
        "update-canary-weight", "PERCENT|auto", "Share of the traffic for the canaries (default: auto, by task count)"
    ),
    Flag("update-promote", "DURATION|manual", "When to promote the canaries (default: manual)"),
    Flag("update-max-errors", "PERCENT|none", "Roll back if a larger share of the new version's HTTP requests fails"),
    Flag("update-max-latency", "DURATION|none", "Roll back if the new version's HTTP responses take longer"),
    Flag("update-deadline", "DURATION", "Time without progress after which an update fails (default: 10m)"),
)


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
