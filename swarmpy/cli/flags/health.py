"""The health check flags that containers and services share."""

from __future__ import annotations

from typing import Final

from swarmpy.cli.flags.flag import Flag

COMMAND_FLAG: Final = Flag("health-cmd", "COMMAND", "Shell command to run as the health check")
TIMING_FLAGS: Final = (
    Flag("health-interval", "DURATION", "Time between health checks (default: 30s)"),
    Flag("health-retries", "NUMBER", "Consecutive failures needed to report unhealthy (default: 3)"),
    Flag("health-start-interval", "DURATION", "Time between health checks until the first passes (default: 2s)"),
    Flag(
        "health-start-period", "DURATION", "Start period during which failed health checks do not count (default: 0s)"
    ),
    Flag("health-timeout", "DURATION", "Timeout for one health check (default: 30s)"),
)
TIMING_NAMES: Final = tuple(flag.name for flag in TIMING_FLAGS)
