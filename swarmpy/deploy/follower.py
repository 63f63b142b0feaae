"""Follows a deploy that the leader runs. The managers decide its result; the watchers here only show its progress."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.client import ServiceFilter, TaskFilter
from swarmpy.client.service_wait import ServiceWait
from swarmpy.compose.warning_format import join_words
from swarmpy.deploy.failure import explain_failure
from swarmpy.deploy.report import DeployOutcome
from swarmpy.deploy.rollout.group import report_converged
from swarmpy.deploy.rollout.status import format_count, unserved_ports_problem
from swarmpy.deploy.rollout.watcher import RolloutWatcher
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.deploys.deploy_report import continuation_note, group_changes
from swarmpy.model.deploys.deploy_run import DeployEvent, DeployEventKind, DeployPhase, DeployRun
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy, superseded_message
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import TaskState
from swarmpy.util.aio.exception_groups import unwrap_exception_group

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.progress import Progress
    from swarmpy.client.service_results import ListedService
    from swarmpy.deploy.listener import DeployListener

WATCHER_GRACE_S: Final = 15.0
"""How long the watchers get to print their last lines once the deploy has its result."""

_WATCHED: Final = (DeployEventKind.CREATED, DeployEventKind.UPDATED, DeployEventKind.RETRIED)
_LINES: Final = {
    DeployEventKind.KEPT: "Service {name} is up to date",
    DeployEventKind.PROTECTED: "Turning on the backups of service {name}",
    DeployEventKind.BACKED_UP: "Backed up volume {name}: {note}",
    DeployEventKind.CREATED: "Creating service {name}",
    DeployEventKind.UPDATED: "Updating service {name} (id: {id})",
    DeployEventKind.RETRIED: "Updating service {name} (id: {id}): {note}",
    DeployEventKind.RELEASED: "Updating service {name} (id: {id}): {note}",
    DeployEventKind.REMOVED: "Removing service {name}",
    DeployEventKind.ROLLED_BACK: "Rolling back service {name}",
    DeployEventKind.DISCARDED: "Removing service {name}",
    DeployEventKind.RECREATED: "Creating service {name}",
    DeployEventKind.REAPPLIED: "Updating service {name} (id: {id}): its old version failed too",
}
_FINAL_ROWS: Final = {
    DeployEventKind.KEPT: "unchanged",
    DeployEventKind.REMOVED: "removed",
    DeployEventKind.ROLLED_BACK: "rolled back",
    DeployEventKind.DISCARDED: "removed again",
    DeployEventKind.RECREATED: "created again",
    DeployEventKind.REAPPLIED: "deployed again",
}

Show = Callable[[StackDeploy], None]


class DeployFollower:
    """Reports a deploy's events, with a progress row for each service.

    Args:
        data: the secrets and configs that got new data, for the report on a failure.
    """

    def __init__(
        self,
        listener: DeployListener,
        client: Client,
        stack: str,
        *,
        detach: bool = False,
        data: Sequence[str] = (),
    ) -> None:
        self._listener, self._client = listener, client
        self._stack, self._detach, self._data = stack, detach, data
        self._deploy: StackDeploy | None = None
        self._run = DeployRun()
        self._group = asyncio.TaskGroup()
        self._waits: dict[str, asyncio.Task[None]] = {}
        self._watchers: dict[str, RolloutWatcher] = {}
        self._results: dict[str, Progress] = {}
        self._failures: dict[str, SwarmError] = {}

    async def follow(self, run: Callable[[Show], Awaitable[StackDeploy]]) -> DeployOutcome:
        """Call `run`, which follows a deploy and reports its changes to a callback, and show the deploy's progress.

        Raises:
            SwarmError: the deploy has not succeeded, or a service that it has yet to change waits for the user.
        """
        with unwrap_exception_group():
            async with self._group:
                try:
                    deploy = await run(self._show)
                    return self._leave(deploy) if self._detach else await self._finish(deploy)
                except SwarmError as error:
                    self._cancel_waits()
                    raise await self._explained(error) from error
                finally:
                    self._cancel_waits()

    def _show(self, deploy: StackDeploy) -> None:
        if self._deploy is None:
            self._listener.console.add_interruption_note(self._continuation)
        shown, self._deploy, self._run = len(self._run.events), deploy, deploy.run or DeployRun()
        warnings: defaultdict[str, list[str]] = defaultdict(list)
        for event in self._run.events[shown:]:
            if event.kind is DeployEventKind.WARNING:
                warnings[event.note].append(event.name)
            else:
                self._show_event(event)
        for warning, names in warnings.items():
            self._listener.warn(f"Warning: {join_words(names)}: {warning}" if all(names) else f"Warning: {warning}")
        self._listener.activity = f"the deploy {self._run.waits_for or 'waits for the managers'}"
        if self._run.waits_for and (_has_more_to_change(deploy) or not self._waits):
            self._listener.set_row("", "deploy", self._run.waits_for)
        else:
            self._listener.remove_row("")

    @property
    def _continuation(self) -> str:
        return continuation_note(self._stack)

    def _show_event(self, event: DeployEvent) -> None:
        name, kind = event.name, event.kind
        if kind is DeployEventKind.PRUNED:
            self._listener.echo(f"Removing {event.note} {name}")
        elif kind is DeployEventKind.KEPT and event.note:
            self._listener.warn(f"Warning: service {name} {event.note}")
        elif kind in _LINES:
            self._listener.event(_LINES[kind].format(name=name, id=event.service_id, note=event.note))
        if kind in _WATCHED:
            self._watch(name, is_changed=True)
        elif kind in _FINAL_ROWS:
            if (wait := self._waits.pop(name, None)) is not None:
                wait.cancel()
            self._listener.set_row(name, name, _FINAL_ROWS[kind], is_done=True)

    def _watch(self, name: str, *, is_changed: bool) -> None:
        if name not in self._waits and not self._detach:
            self._waits[name] = self._group.create_task(self._run_watcher(name, is_changed=is_changed))

    async def _run_watcher(self, name: str, *, is_changed: bool) -> None:
        try:
            service = (await self._client.services.get(name)).service
            wait = ServiceWait(self._client, service, now=self._listener.console.now())
            self._watchers[name] = RolloutWatcher(self._listener, self._client, wait, is_changed=is_changed)
            self._results[name] = await self._watchers[name].wait()
        except SwarmError as error:
            self._failures[name] = error

    def _cancel_waits(self) -> None:
        for wait in self._waits.values():
            wait.cancel()

    def _leave(self, deploy: StackDeploy) -> DeployOutcome:
        if deploy.is_active and _has_more_to_change(deploy):
            self._listener.warn(f"Note: the deploy {self._run.waits_for}. {self._continuation}")
        return DeployOutcome()

    async def _finish(self, deploy: StackDeploy) -> DeployOutcome:
        changed = list(self._waits)
        for name in self._run.awaited:
            self._watch(name, is_changed=False)
        if self._waits:
            await asyncio.wait(self._waits.values(), timeout=None if self._run.awaited else WATCHER_GRACE_S)
        for name in self._run.awaited:
            if name in self._failures:
                raise self._failures[name]
        results = list(self._results.values())
        if self._run.awaited and any(entry.name not in self._run.latest_events() for entry in deploy.services):
            action = next((progress.awaits.name.lower() for progress in results if progress.awaits), "promote")
            raise precondition(
                f"the deploy {self._run.waits_for}: run `swarmpy service {action} {self._run.awaited[0]}`, and the "
                "managers continue the deploy"
            )
        # Report convergence only now, since a service whose tasks have all started may still fail the deploy.
        report_converged(self._listener, (self._results[name] for name in changed if name in self._results))
        listed = await self._client.services.list(ServiceFilter(labels={STACK_LABEL: self._stack}))
        found = {entry.service.name: entry for entry in listed}
        deployed = [found[entry.name] for entry in deploy.services if entry.name in found]
        for entry in deployed:
            await self._warn_if_short(entry)
        services = [row.service for row in deployed]
        unserved = {name for name in self._results if unserved_ports_problem(self._watchers[name].state.rollout())}
        reachable = [service for service in services if service.name not in unserved]
        return DeployOutcome([service for service in services if service.name in changed], reachable, results)

    async def _warn_if_short(self, entry: ListedService) -> None:
        """Name a service that lacks tasks. It may be unchanged, or have lost them since its version was found good."""
        service, status = entry.service, entry.status
        if status.running >= status.desired or service.spec.mode.kind.is_job:
            return
        tasks = await self._client.tasks.list(TaskFilter(service_ids=(service.id,)))
        newest = {task.slot_id: task for task in sorted(tasks, key=lambda task: task.created_at)}
        finished = sum(task.state is TaskState.COMPLETE for task in newest.values())
        if status.running + finished < status.desired:
            self._listener.warn(
                f"Warning: {service.name} runs only {status.running} of {format_count(status.desired, 'task')}: see "
                f"`swarmpy service ps {service.name}`"
            )

    async def _explained(self, error: SwarmError) -> SwarmError:
        """Return `error`, extended with the outcome of the deploy."""
        deploy, run = self._deploy, self._run
        if deploy is None:
            return error
        self._listener.console.remove_interruption_note(self._continuation)
        if deploy.result is DeployResult.IN_PROGRESS:
            message = error.message if run.awaited else f"{error.message}\n{self._continuation}"
            return SwarmError(error.code, message, retryable=False, reason=error.reason)
        if deploy.result is DeployResult.SUPERSEDED:
            later = (other for other in await self._client.deploys.list(self._stack) if other.number > deploy.number)
            if (winner := next((other for other in later if other.overlaps(deploy)), None)) is not None:
                return SwarmError(Code.OUT_OF_SEQUENCE, superseded_message(winner))
        for name in run.failed:
            is_back = name in group_changes(run)["Rolled back"]
            self._listener.set_row(name, name, "failed, rolled back" if is_back else "failed", is_done=True)
        logs = {name: watcher.first_log for name, watcher in self._watchers.items()}
        message = await explain_failure(self._listener.console, self._client, deploy, self._data, logs)
        hints = (line for name in run.failed if name in self._watchers for line in self._watchers[name].exit_hint())
        return SwarmError(error.code, "\n".join((message, *hints)), retryable=False)


def _has_more_to_change(deploy: StackDeploy) -> bool:
    run = deploy.run or DeployRun()
    done = run.latest_events()
    names = (*(entry.name for entry in deploy.services), *run.pruned)
    return run.phase is DeployPhase.UNDOING or bool(run.unused) or any(name not in done for name in names)
