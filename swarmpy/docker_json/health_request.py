"""Parsing of health checks in Engine API requests."""

from __future__ import annotations

from typing import Final

from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.plain_fields import with_plain_json
from swarmpy.errors import invalid
from swarmpy.model.spec.service_spec import HEALTHCHECK_TYPES, Healthcheck

_MIN_DURATION_S: Final = 0.001


def parse_healthcheck(check: JsonObject) -> Healthcheck | None:
    """Parse a health check. Return None if none is set, so that the image's applies."""
    if not check:
        return None
    for name in ("Interval", "Timeout", "StartPeriod", "StartInterval"):
        if check.has(name) and check.get_seconds(name) != 0 and check.get_seconds(name) < _MIN_DURATION_S:
            raise invalid(f"{name} in Healthcheck cannot be less than 1ms")
    return with_plain_json(Healthcheck(test=_normalize_test(check.get_strings("Test"))), check)


def health_warnings(check: JsonObject) -> list[str]:
    """Return a warning if the test has an unknown type, so that nothing is checked."""
    test = check.get_strings("Test")
    if not test or test[0] in HEALTHCHECK_TYPES:
        return []
    return [f"the health check is disabled: its test must start with CMD or CMD-SHELL, not {test[0]!r}"]


def _normalize_test(test: tuple[str, ...]) -> tuple[str, ...]:
    """Normalize a test as Docker does: an unknown type disables the check instead of being an error."""
    if test and test[0] not in HEALTHCHECK_TYPES:
        return ("NONE",)
    return test[:2] if test[:1] == ("CMD-SHELL",) else test  # a shell would treat the rest as $0, $1, ...
