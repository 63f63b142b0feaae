"""The syntax of autoscaling settings, shared by the service flags and the `x-swarmpy.autoscaling` key."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from swarmpy.errors import invalid
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.util import units

PolicyFields = dict[str, Any]
"""Values for some fields of an `AutoscalingPolicy`."""

NO_TARGETS: Final[PolicyFields] = {"cpu_ratio": 0.0, "requests_per_s": 0.0, "connections": 0}
_MAX_NUMBER: Final = 10**9


def _parse_count(text: str) -> int:
    if not units.is_whole_number(text) or not 0 < int(text) <= _MAX_NUMBER:
        raise invalid(f"use a whole number from 1 to {_MAX_NUMBER}")
    return int(text)


def _parse_minimum(text: str) -> int:
    if text == "0":
        raise invalid("use 1 or more; to scale to zero when idle, set --idle-after (idle_after in a stack file)")
    return _parse_count(text)


def _parse_cpu(text: str) -> float:
    if (ratio := units.parse_percentage(text)) < 0.01:
        raise invalid("use a percentage of at least 1%, such as 70%")
    return ratio


def _parse_rate(text: str) -> float:
    if not units.is_whole_number(text.replace(".", "", 1)) or not float(text):
        raise invalid("use a number of requests per second above 0, such as 50")
    return float(text)


def _parse_idle_s(text: str) -> float:
    if text == "none":
        return 0.0
    if not (seconds := units.parse_duration_s(text)):
        raise invalid("use a duration longer than 0s, or none")
    return seconds


TARGETS: Final[Mapping[str, Callable[[str], PolicyFields]]] = {
    "cpu": lambda text: {"cpu_ratio": _parse_cpu(text)},
    "requests": lambda text: {"requests_per_s": _parse_rate(text)},
    "connections": lambda text: {"connections": _parse_count(text)},
}
SETTINGS: Final[Mapping[str, Callable[[str], PolicyFields]]] = {
    "min": lambda text: {"min_replicas": _parse_minimum(text)},
    "max": lambda text: {"max_replicas": _parse_count(text)},
    **TARGETS,
    "scale_down_after": lambda text: {"scale_down_after_s": units.parse_duration_s(text)},
    "idle_after": lambda text: {"idle_after_s": _parse_idle_s(text)},
}
"""The parser of each setting, by its stack file key."""


def parse_targets(text: str) -> PolicyFields:
    """Parse comma-separated targets such as `cpu=70%,requests=50`. The word `none` has no targets."""
    fields: PolicyFields = {}
    for item in () if text == "none" else text.split(","):
        name, equals, value = item.partition("=")
        if not equals or name not in TARGETS:
            raise invalid("use cpu=PERCENT, requests=NUMBER, connections=NUMBER, or none")
        fields |= TARGETS[name](value)
    return fields


def format_settings(policy: AutoscalingPolicy) -> dict[str, str]:
    """Return the autoscaling settings that are in effect, in the syntax of a stack file."""
    settings = {
        "min": policy.min_replicas,
        "max": policy.max_replicas,
        "cpu": policy.cpu_ratio and units.format_percentage(policy.cpu_ratio),
        "requests": policy.requests_per_s and f"{policy.requests_per_s:.10g}",
        "connections": policy.connections,
        "scale_down_after": policy.has_targets and units.format_duration(policy.scale_down_after_s),
        "idle_after": policy.idle_after_s and units.format_duration(policy.idle_after_s),
    }
    return {name: str(value) for name, value in settings.items() if value}
