"""The smoke test of a new task: its HTTP response is compared with that of the task that it replaces."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from swarmpy.model.networking.endpoints import HostPort, SmokeTest
from swarmpy.model.workload.smoke_test import (
    NO_RESPONSE,
    SmokeTestResult,
    compare_statuses,
    is_server_error,
    is_working,
)
from swarmpy.util.clock import Clock
from swarmpy.worker.health import smoke_test
from swarmpy.worker.task.operations import TaskOperations
from swarmpy.worker.task.task_prober import TaskProber
from swarmpy.worker.task.tracked_task import TrackedTask


class SmokeTester:
    """Runs smoke tests. `publish` reports a task's readiness after its `TaskHealth` has changed."""

    def __init__(
        self, operations: TaskOperations, prober: TaskProber, clock: Clock, publish: Callable[[TrackedTask], None]
    ) -> None:
        self._operations, self._prober, self._clock, self._publish = operations, prober, clock, publish

    async def run(self, tracked: TrackedTask, test: SmokeTest, port: HostPort, *, has_check: bool) -> None:
        """Return once the task passes its smoke test. Until then, report why it fails."""
        probed = tracked.status.previous_http_status
        # The old task may have stopped, or been too busy to respond.
        previous = probed if probed > 0 else test.previous_status or probed
        request = smoke_test.smoke_test_request(test, port, previous)
        has_worked = is_working(tracked.previous_final_status) or bool(test.redirects and test.redirects.has_worked)
        send, first_timeout_s = partial(self._prober.probe, tracked), smoke_test.first_response_timeout_s(test)
        while test.is_http or previous > 0:
            result = await send(request)
            failure = smoke_test.describe_failure(test, previous, result)
            final = await smoke_test.follow_redirects(test, request, result, send) if has_worked else result
            if final is not result and is_server_error(final.http_status):
                result, failure = final, smoke_test.describe_failed_redirect(test, final)
            status = smoke_test.status_of(result)
            self._operations.publish(tracked, save=False, http_status=status, previous_http_status=previous)
            only_warns = (tracked.assignment.smoke_test or test).only_warns
            # Only a route's port is known to speak HTTP. Even there, a server may close the connection on purpose, as
            # nginx does for `return 444`, and some gRPC and WebSocket servers do for a plain request.
            must_respond = bool(test.scheme) and not result.is_closed
            outcome = compare_statuses(previous, status, has_check=has_check, must_respond=must_respond)
            if not previous and status == NO_RESPONSE and request.timeout_s < first_timeout_s:
                request, outcome = replace(request, timeout_s=first_timeout_s), SmokeTestResult.FAIL
            if only_warns or outcome is not SmokeTestResult.FAIL:
                break
            tracked.health.smoke_test_failure = failure
            self._publish(tracked)
            await self._clock.sleep(smoke_test.RETRY_DELAY_S)
        tracked.health.smoke_test, tracked.health.smoke_test_failure = None, ""
