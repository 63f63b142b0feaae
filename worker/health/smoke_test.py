"""The smoke test of an update's first new task: one HTTP request, whose result is compared with an old task's."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from typing import Final

from swarmpy.model.endpoints import HostPort, SmokeTest
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind
from swarmpy.worker.health.probe import ProbeResult

RETRY_DELAY_S: Final = 2.0
_REFERENCE_TIMEOUT_S: Final = 3.0
_TIMEOUT_S: Final = 15.0
_BROKEN_STATUSES: Final = (500, 502, 504)
"""503 is missing, because a maintenance page has that status on purpose."""

Probe = Callable[[HealthCheckConfig], Awaitable[ProbeResult]]


async def smoke_test_failures(test: SmokeTest, port: HostPort, probe: Probe) -> AsyncIterator[str]:
    """Yield how the task on `port` fails a request that the old task handles, once per attempt, until it passes.

    Any doubt counts for the new task: the old one may not speak HTTP, may be unreachable, or may fail as well. The old
    task is asked only once, so that a later failure of it, or the loss of its node, does not let a broken version pass.
    """
    check = HealthCheckConfig(HealthCheckKind.HTTP, ports=(port,), path=test.path, host=test.host, timeout_s=_TIMEOUT_S)
    reference = HostPort(test.port, test.reference_port, address=test.reference_address)
    old = await probe(replace(check, ports=(reference,), timeout_s=_REFERENCE_TIMEOUT_S))
    if not 0 < old.http_status < 500:
        return
    while (new := await probe(check)).http_status in _BROKEN_STATUSES or new.is_unanswered:
        yield f"{new.output}, but the previous version responds with {old.http_status}"
