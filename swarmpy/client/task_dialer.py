"""Choice of a task for each new connection to a service, with retries while its tasks are being replaced."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.errors import Code, SwarmError
from swarmpy.reasons import Reason
from swarmpy.util.clock import Clock
from swarmpy.util.retry import retry

if TYPE_CHECKING:
    from swarmpy.client.running_tasks import RunningTask
    from swarmpy.client.task_access import TaskConnection

CLOSED_PORT_WAIT_S: Final = 3.0
"""How long to retry a refused connection. A new task without a readiness check may not be listening yet."""
RETRY_DELAY_S: Final = 0.1


async def dial_any(
    find: Callable[[], Awaitable[Sequence[RunningTask]]],
    dial: Callable[[RunningTask], Awaitable[TaskConnection]],
    clock: Clock,
    wait_s: float,
) -> TaskConnection:
    """Connect to one of the tasks that `find` returns, retrying for `wait_s` seconds; then raise the last error."""
    first_refusal_s: dict[str, float] = {}
    attempts: Counter[str] = Counter()
    task_id = ""

    async def attempt() -> TaskConnection:
        nonlocal task_id
        target = min(await find(), key=lambda candidate: attempts[candidate.task.id])
        task_id = target.task.id
        attempts[task_id] += 1
        return await dial(target)

    def may_retry(error: SwarmError) -> bool:
        if error.reason is Reason.PORT_CLOSED:
            now_s = clock.monotonic()
            return now_s < first_refusal_s.setdefault(task_id, now_s) + CLOSED_PORT_WAIT_S
        # Connecting has no side effects, so it is safe to retry after errors where other calls must not be.
        return error.code is Code.UNAVAILABLE or error.reason is Reason.NO_RUNNING_TASK

    return await retry(attempt, clock, when=may_retry, delay_s=RETRY_DELAY_S, timeout_s=wait_s)
