"""Following the progress of an operation, during which the managers may be unreachable for a while."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import TYPE_CHECKING, Any, Final, TypeVar

from swarmpy.cli.session import Session
from swarmpy.errors import Code

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.reports.operation import Operation

T = TypeVar("T")

POLL_INTERVAL_S: Final = 0.5
UNREACHABLE_TIMEOUT_S: Final = 900.0
"""How long a command waits for its manager, which may be rebooting too."""


class ProgressFollower:
    """Polls the managers for the state of an operation, and prints each line of its progress when that line changes.

    Args:
        shown: the initial lines, which are not printed.
        timeout_s: how long to keep polling while no manager responds.
    """

    def __init__(
        self, session: Session, shown: Mapping[str, str] = {}, timeout_s: float = UNREACHABLE_TIMEOUT_S
    ) -> None:
        self._session, self._shown, self._timeout_s = session, shown, timeout_s

    async def poll(self, read: Callable[[], Awaitable[T]]) -> T:
        """Sleep for one polling interval, then return the result of `read`. Retry while no manager responds."""
        from swarmpy.util.clock import SystemClock
        from swarmpy.util.retry import retry

        clock = SystemClock()
        await clock.sleep(POLL_INTERVAL_S)
        return await retry(
            read,
            clock,
            when=lambda error: error.code is not Code.PERMISSION_DENIED,
            delay_s=POLL_INTERVAL_S,
            timeout_s=self._timeout_s - POLL_INTERVAL_S,
            on_retry=lambda error: self._session.warn_once(f"Waiting for a manager: {error.message}"),
        )

    def show(self, lines: Mapping[str, str]) -> None:
        """Print the lines that have changed since the last call. A line's key names its subject, such as a node."""
        for key, line in lines.items():
            if self._shown.get(key) != line:
                self._session.echo(line)
        self._shown = lines


async def with_waits_printed(
    session: Session, client: Client, work: Coroutine[Any, Any, T], selects: Callable[[Operation], bool]
) -> T:
    """Run `work` and return its result. Meanwhile, print what blocks the selected operations whenever that changes."""
    from swarmpy.util.aio.cancellation import race

    async def print_waits() -> T:
        follower = ProgressFollower(session)
        while True:
            waiting = (
                operation
                for operation in await follower.poll(client.operations.list)
                if operation.waits_for and selects(operation)
            )
            lines = sorted(
                f"{operation.label[0].upper()}{operation.label[1:]} {operation.waits_for}" for operation in waiting
            )
            follower.show({line: line for line in lines})

    return await race(work, print_waits())


def continuing_note(subject: str, cancel: str = "operation cancel ID") -> str:
    """Return what to print if the wait for an operation is interrupted. `cancel` is the command that cancels it."""
    return f"{subject} continues on the managers: see `swarmpy operation ls`, or cancel it with `swarmpy {cancel}`."
