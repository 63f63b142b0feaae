"""Builds the HTTP request of a smoke test, and the message for its failure. No I/O.

`swarmpy.model.smoke_test` compares the HTTP statuses.
"""

from __future__ import annotations

from typing import Final

from swarmpy.model.endpoints import HostPort, SmokeTest
from swarmpy.model.smoke_test import NO_RESPONSE, describe_previous
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind
from swarmpy.worker.health.probe import ProbeResult

RETRY_DELAY_S: Final = 2.0
_TIMEOUT_S: Final = 15.0
_SHORT_TIMEOUT_S: Final = 5.0
"""The timeout for a port that has not responded before, and so may not speak HTTP."""


def smoke_test_request(test: SmokeTest, port: HostPort, previous: int = 0) -> HealthCheckConfig:
    """Return a smoke test's request as an HTTP check.

    `previous` is the HTTP status with which the service's previous version responded to that request.
    """
    timeout_s = _TIMEOUT_S if previous > 0 else _SHORT_TIMEOUT_S
    return HealthCheckConfig(
        HealthCheckKind.HTTP, ports=(port,), path=test.path, headers=tuple(test.headers.items()), timeout_s=timeout_s
    )


def status_of(result: ProbeResult) -> int:
    return NO_RESPONSE if result.is_unanswered else result.http_status


def describe_failure(test: SmokeTest, previous: int, result: ProbeResult) -> str:
    return f"{result.output}{describe_previous(previous, status_of(result))} (host {test.host})"
