"""The syntax of rollout settings, shared by the `--update-*` flags and the `x-swarmpy.update` key."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from swarmpy.errors import SwarmError, invalid
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.util import units

RolloutFields = dict[str, Any]
"""Values for some fields of a `RolloutPolicy`."""


def _parse_canary(text: str) -> RolloutFields:
    tasks, ratio = 0, 0.0
    if text == "all":
        ratio = 1.0
    elif text.endswith("%"):
        ratio = units.parse_percentage(text)
    elif units.is_whole_number(text):
        tasks = int(text)
    elif text != "none":
        raise invalid("use a number of tasks, a share of the replicas such as 10%, all, or none")
    if ratio > 1:
        raise invalid("a canary has at most 100% of the replicas")
    return {"canary_tasks": tasks, "canary_ratio": ratio}


def _parse_share(text: str, unset: str) -> float:
    """Parse a percentage. The keyword that is passed in `unset` turns the setting off, and yields 0.

    `0%` is refused, because a stored 0 means that the setting is off, which is not what the user asked for.
    """
    if text == unset:
        return 0.0
    ratio = units.parse_percentage(text)
    if not 0 < ratio < 1:
        raise invalid(f"use a percentage above 0% and below 100%, or {unset}")
    return ratio


def _parse_time_s(text: str, unset: str) -> float:
    """Parse a duration. The keyword that is passed in `unset` yields 0.

    `0s` is refused, because a stored 0 means that the setting is not set.
    """
    if text == unset:
        return 0.0
    try:
        seconds = units.parse_duration_s(text)
    except SwarmError as error:
        raise invalid(f"{error.message.removesuffix('?')}, or {unset}") from error
    if not seconds:
        raise invalid(f"use a duration longer than 0s, or {unset}")
    return seconds


SETTINGS: Final[Mapping[str, Callable[[str], RolloutFields]]] = {
    "canary": _parse_canary,
    "canary_weight": lambda text: {"canary_weight": _parse_share(text, "auto")},
    "promote": lambda text: {"promote_after_s": _parse_time_s(text, "manual")},
    "max_errors": lambda text: {"max_error_ratio": _parse_share(text, "none")},
    "max_latency": lambda text: {"max_latency_s": _parse_time_s(text, "none")},
    "deadline": lambda text: {"deadline_s": _parse_time_s(text, "default")},
}
"""The parser of each setting, by its stack file key."""


def format_settings(policy: RolloutPolicy) -> dict[str, str]:
    """Return the rollout settings that differ from their defaults, in the syntax of a stack file."""
    share = "all" if policy.is_blue_green else policy.canary_ratio and units.format_percentage(policy.canary_ratio)
    settings = {
        "canary": policy.canary_tasks or share,
        "canary_weight": policy.canary_weight and units.format_percentage(policy.canary_weight),
        "promote": policy.promote_after_s and units.format_duration(policy.promote_after_s),
        "max_errors": policy.max_error_ratio and units.format_percentage(policy.max_error_ratio),
        "max_latency": policy.max_latency_s and units.format_duration(policy.max_latency_s),
        "deadline": policy.deadline_s and units.format_duration(policy.deadline_s),
    }
    return {name: str(value) for name, value in settings.items() if value}
