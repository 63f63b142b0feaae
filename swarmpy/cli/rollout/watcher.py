"""Waiting for one service, with its row on the board, notices of its problems, and an explanation if it fails."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NoReturn

from swarmpy.aio.cancellation import race
from swarmpy.cli.rollout.failure import find_culprit, next_step, quote_task, recall_cause
from swarmpy.cli.rollout.notices import NoticeTracker
from swarmpy.cli.rollout.status import describe_availability, describe_progress, format_seconds, unserved_ports_problem
from swarmpy.cli.rollout.urls import find_urls
from swarmpy.client.convergence import Convergence
from swarmpy.client.waiting import follow
from swarmpy.errors import Code, SwarmError
from swarmpy.model.hook import HookState
from swarmpy.model.release_progress import is_update_open
from swarmpy.model.states import TaskState

if TYPE_CHECKING:
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.client import Client
    from swarmpy.client.progress import Progress
    from swarmpy.client.rollout import Rollout
    from swarmpy.model.service import Service

_REFRESH_INTERVAL_S: Final = 0.25
_ROLLOUT_FAILURES: Final = (Code.FAILED_PRECONDITION, Code.DEADLINE_EXCEEDED)


class RolloutWatcher:
    """Waits for the service that a mutation has returned. A wait may be cancelled and resumed, unless it `has_failed`.

    Args:
        show: called with each change in progress.
        is_changed: False for a service that a deploy has left as it was.
    """

    def __init__(
        self,
        board: StatusBoard,
        client: Client,
        service: Service,
        *,
        monitor_s: float,
        show: Callable[[Progress], None],
        rollback: bool = False,
        is_changed: bool = True,
    ) -> None:
        self._board, self._client = board, client
        self.name, self.is_changed = service.name, is_changed
        # Managers below feature level 10 complete a new service's release right after its hook, without monitoring it.
        min_uptime_s = monitor_s if service.created_at == service.updated_at else 0.0
        self.state = Convergence(service, rollback=rollback, now=board.session.now(), min_uptime_s=min_uptime_s)
        self._monitor_s, self._show = monitor_s, show
        self._verb = _choose_verb(service, rollback=rollback)
        self._unreported_hook = service.spec_version if service.hook_state is not HookState.SUCCEEDED else 0
        self._notices: NoticeTracker | None = None
        self._has_ended = self.has_failed = False

    async def wait(self, until: Callable[[Progress], bool] | None = None) -> Progress:
        """Wait until the service has converged or needs the user, or else until `until` is true.

        Raises:
            SwarmError: the rollout has failed, and any automatic rollback has ended. The message explains both.
        """
        self._has_ended = False
        return await race(self._follow(until), self._keep_reporting())

    async def _follow(self, until: Callable[[Progress], bool] | None) -> Progress:
        try:
            progress = await follow(
                self._client,
                self.state,
                monitor_s=self._monitor_s,
                show=self._on_progress,
                until=until or (lambda progress: False),
            )
            if until is None:
                self._finish(self.state.rollout())
        except SwarmError as error:
            self.has_failed = True
            has_state = self._notices is not None or self.state.is_rolled_back  # a finished rollback shows no progress
            if error.retryable or error.code not in _ROLLOUT_FAILURES or self.state.is_overtaken or not has_state:
                self._end_row("interrupted")
                raise
            message = "\n".join((error.message, *await self._explain()))
            raise SwarmError(error.code, message, retryable=False, reason=error.reason) from error
        return progress

    def _on_progress(self, progress: Progress) -> None:
        self._notices = self._notices or NoticeTracker()
        self._report_hook(self.state.service)
        self._show(progress)

    def _report_hook(self, service: Service) -> None:
        run = service.hook_run
        if run is not None and run.spec_version == self._unreported_hook and run.state is HookState.SUCCEEDED:
            self._unreported_hook = 0
            outcome = f"the before-update command succeeded in {format_seconds(run.ended_at - run.started_at)}"
            self._board.note(": ".join(filter(None, (self.name, outcome, *run.last_lines[-1:]))))

    def _finish(self, rollout: Rollout) -> None:
        progress = rollout.progress
        if not progress.awaits and (problem := unserved_ports_problem(rollout)):
            self._board.session.warn(f"Warning: {problem}")
        text = f"{progress.done}/{progress.wanted} {self._verb}"
        if progress.awaits:
            self._end_row(f"{text}; not finished")
        elif not progress.run and {slot.state for slot in progress.slots} == {TaskState.COMPLETE}:
            if self.is_changed:
                self._board.note(f"{self.name}: exited with code 0, and is not restarted")
            self._end_row("completed" if self.is_changed else "unchanged")
        elif progress.run or not rollout.service.spec.mode.kind.is_job:
            self._end_row(text if self.is_changed else "unchanged")
        else:
            self._end_row("scheduled" if self.is_changed else "unchanged")

    async def _explain(self) -> list[str]:
        """Return the lines that follow the error. They are about the state after any automatic rollback."""
        culprit, is_rolled_back = find_culprit(self.state.rollout()), self.state.is_rolled_back
        lines = await recall_cause(self._client, self.state.rollout()) if is_rolled_back else []
        lines += await quote_task(self._client, self.name, culprit) if culprit else []
        if is_rolled_back:
            lines += await self._wait_for_rollback()
        rollout = self.state.rollout()
        self._end_row("failed, rolled back" if is_rolled_back and rollout.progress.converged else "failed")
        if not rollout.service.spec.mode.kind.is_job:
            urls: list[str] = []
            with suppress(SwarmError):  # the rollout's own error is the one to report
                urls = await find_urls(self._board.session, self._client, [rollout.service])
            lines.append(describe_availability(rollout, next(iter(urls), "")))
        verdict = rollout.service.current_verdict
        has_next_step = verdict is not None and verdict.message and rollout.progress.failure.endswith(verdict.message)
        return lines if has_next_step else [*lines, next_step(rollout)]

    async def _wait_for_rollback(self) -> list[str]:
        """Wait for the automatic rollback, and return a line on its failure, if any."""
        self.state.follow_rollback()
        self._verb = "rolled back"
        monitor_s = self.state.service.rollback_policy.monitor_s if self.state.is_rolling_out else 0.0
        try:
            await follow(self._client, self.state, monitor_s=monitor_s, show=lambda progress: None)
        except SwarmError as error:
            return [f"During the rollback: {error.message}"]
        return []

    async def _keep_reporting(self) -> NoReturn:
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(_REFRESH_INTERVAL_S)
            if self._notices is None or self._board.is_quiet:
                continue
            rollout = self.state.rollout()
            notices = self._notices.update(rollout, loop.time())
            if not self._has_ended:
                self._board.set(self.name, self.name, describe_progress(rollout, self._verb, self._notices.problem))
            for notice in notices:
                quote = await quote_task(self._client, self.name, notice.quoted) if notice.quoted else []
                self._board.note("\n".join((*notice.lines, *quote)))

    def _end_row(self, text: str) -> None:
        self._has_ended = True
        self._board.set(self.name, self.name, text, is_done=True)


def _choose_verb(service: Service, *, rollback: bool) -> str:
    if service.spec.mode.kind.is_job:
        return "completed"
    return "rolled back" if rollback else "updated" if is_update_open(service) else "ready"
