"""Waiting for one service, with its progress row, notices of its problems, and an explanation if it fails."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NoReturn

from swarmpy.deploy.rollout.failure import describe_serving, find_culprit, next_step, quote_task, recall_cause
from swarmpy.deploy.rollout.notices import NoticeTracker
from swarmpy.deploy.rollout.status import describe_progress, format_seconds, one_off_hint, unserved_ports_problem
from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import TaskState
from swarmpy.model.storage.services.shared_volumes import shared_files_hint
from swarmpy.model.workload.hook import HookState
from swarmpy.model.workload.rollout_progress import is_update_open
from swarmpy.util.aio.cancellation import race

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.progress import Progress
    from swarmpy.client.rollout import Rollout
    from swarmpy.client.service_wait import ServiceWait
    from swarmpy.deploy.listener import DeployListener
    from swarmpy.model.workload.service import Service

_REFRESH_INTERVAL_S: Final = 0.25
_ROLLOUT_FAILURES: Final = (Code.FAILED_PRECONDITION, Code.DEADLINE_EXCEEDED)


class RolloutWatcher:
    """Waits for one service and shows its progress. A wait may be cancelled and resumed, unless `has_failed` is set.

    Args:
        show: called with each change in progress. By default, the stages of a rollout are printed.
        is_changed: False for a service that a deploy has left as it was.

    Attributes:
        first_log: the last lines of the first task that failed. An undo may remove a new service, with its logs.
    """

    def __init__(
        self,
        listener: DeployListener,
        client: Client,
        wait: ServiceWait,
        *,
        show: Callable[[Progress], None] | None = None,
        rollback: bool = False,
        is_changed: bool = True,
    ) -> None:
        self._listener, self._client, self._wait = listener, client, wait
        self.state, service = wait.state, wait.state.service
        self.name, self.is_changed = service.name, is_changed
        self.first_log: list[str] = []
        self._spec, self._has_exits = service.spec, False
        self._show, self._stage_lines = show or self._show_stage, set[str]()
        self._verb = _choose_verb(service, rollback=rollback)
        self._unreported_hook = service.spec_version if service.hook_state is not HookState.SUCCEEDED else 0
        self._notices: NoticeTracker | None = None
        self._has_ended = self.has_failed = False
        if is_changed:
            listener.set_row(self.name, self.name, "submitted")

    async def wait(self) -> Progress:
        """Wait until the service has converged or needs the user.

        Raises:
            SwarmError: the rollout has failed, and any automatic rollback has ended. The message explains both.
        """
        self._has_ended = False
        return await race(self._follow(), self._keep_reporting())

    async def _follow(self) -> Progress:
        try:
            progress = await self._wait.follow(self._on_progress)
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

    def _show_stage(self, progress: Progress) -> None:
        """Report the stages and the verdict of a rollout, but only if it has a canary or error limits."""
        policy = self.state.service.spec.release
        for text in progress.release if policy.has_canary or policy.has_limits else ():
            if text not in self._stage_lines:
                self._stage_lines.add(text)
                self._listener.note(f"{self.name}: {text}")

    def _report_hook(self, service: Service) -> None:
        run = service.hook_run
        if run is not None and run.spec_version == self._unreported_hook and run.state is HookState.SUCCEEDED:
            self._unreported_hook = 0
            outcome = f"the before-update command succeeded in {format_seconds(run.ended_at - run.started_at)}"
            self._listener.note(": ".join(filter(None, (self.name, outcome, *run.last_lines[-1:]))))

    def _finish(self, rollout: Rollout) -> None:
        progress = rollout.progress
        if not progress.awaits and (problem := unserved_ports_problem(rollout)):
            self._listener.warn(f"Warning: {problem}")
        text = f"{progress.done}/{progress.wanted} {self._verb}"
        if progress.awaits:
            self._end_row(f"{text}; not finished")
        elif not progress.run and {slot.state for slot in progress.slots} == {TaskState.COMPLETE}:
            if self.is_changed:
                self._listener.note(f"{self.name}: exited with code 0, and is not restarted")
            self._end_row("completed" if self.is_changed else "unchanged")
        elif progress.run or not rollout.service.spec.mode.kind.is_job:
            self._end_row(text if self.is_changed else "unchanged")
        else:
            self._end_row("scheduled" if self.is_changed else "unchanged")

    async def _explain(self) -> list[str]:
        """Return the lines to print after the rollout's error. They describe the state after any automatic rollback."""
        self._has_exits |= bool(self.state.rollout().last_exits)
        culprit, is_rolled_back = find_culprit(self.state.rollout()), self.state.is_rolled_back
        lines = await recall_cause(self._client, self.state.rollout()) if is_rolled_back else []
        log = await quote_task(self._client, self.name, culprit) if culprit else []
        lines, self.first_log = lines + log, self.first_log or log
        if is_rolled_back:
            lines += await self._wait_for_rollback()
        rollout = self.state.rollout()
        self._end_row("failed, rolled back" if is_rolled_back and rollout.progress.converged else "failed")
        if not rollout.service.spec.mode.kind.is_job:
            lines.append(await describe_serving(self._listener.console, self._client, rollout))
        verdict = rollout.service.current_verdict
        has_next_step = verdict is not None and verdict.message and rollout.progress.failure.endswith(verdict.message)
        return [*lines, *([] if has_next_step else [next_step(rollout)]), *one_off_hint(rollout), *self.exit_hint()]

    def exit_hint(self) -> list[str]:
        """Return a line with the edit if replicas of the watched spec have exited, and share their files."""
        hint = shared_files_hint(self._spec) if self._has_exits or self.state.rollout().last_exits else ""
        return [f"Note: {hint}."] if hint else []

    async def _wait_for_rollback(self) -> list[str]:
        """Wait for the automatic rollback, and return a line on its failure, if any."""
        self._verb = "rolled back"
        try:
            await self._wait.follow_rollback()
        except SwarmError as error:
            return [f"During the rollback: {error.message}"]
        return []

    async def _keep_reporting(self) -> NoReturn:
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(_REFRESH_INTERVAL_S)
            if self._notices is None:
                continue
            rollout = self.state.rollout()
            if rollout.version == 1 and rollout.last_exits and not self.first_log:
                self.first_log = await quote_task(self._client, self.name, rollout.last_exits[-1])
            if self._listener.is_quiet:
                continue
            notices = self._notices.update(rollout, loop.time())
            if not self._has_ended:
                # Show the problem only on a terminal, where the row is overwritten later. A pipe keeps every line, so a
                # failure's cause would appear twice.
                problem = self._notices.problem if self._listener.is_live else ""
                self._listener.set_row(self.name, self.name, describe_progress(rollout, self._verb, problem))
            for notice in notices:
                quote = await quote_task(self._client, self.name, notice.quoted) if notice.quoted else []
                self._listener.note("\n".join((*notice.lines, *quote)))

    def _end_row(self, text: str) -> None:
        self._has_ended = True
        self._listener.set_row(self.name, self.name, text, is_done=True)


def _choose_verb(service: Service, *, rollback: bool) -> str:
    if service.spec.mode.kind.is_job:
        return "completed"
    return "rolled back" if rollback else "updated" if is_update_open(service) else "ready"
