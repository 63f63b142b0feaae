"""Showing a deploy that the leader carries out. The managers decide its result; watchers only explain it."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.aio.exception_groups import unwrap_exception_group
from swarmpy.cli.rollout.group import RolloutGroup
from swarmpy.cli.stack.report import DeployOutcome, describe_sites
from swarmpy.client import ServiceFilter
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.deploy_report import describe_changes, describe_failure
from swarmpy.model.deploy_run import DeployEvent, DeployEventKind, DeployPhase, DeployRun
from swarmpy.model.deploys import DeployResult, StackDeploy, superseded_message
from swarmpy.model.spec import STACK_LABEL
from swarmpy.model.states import RestartCondition
from swarmpy.stack.warning_format import join_words

if TYPE_CHECKING:
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.client import Client
    from swarmpy.client.progress import Progress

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
    """Prints a deploy's events, and has a row on the board for each service.

    Args:
        data: the secrets and configs that got new data, for the report on a failure.
    """

    def __init__(
        self, board: StatusBoard, client: Client, stack: str, *, detach: bool = False, data: Sequence[str] = ()
    ) -> None:
        self._board, self._session, self._client = board, board.session, client
        self._stack, self._detach, self._data = stack, detach, data
        self._deploy: StackDeploy | None = None
        self._run = DeployRun()
        self._group = asyncio.TaskGroup()
        self._watchers: dict[str, asyncio.Task[None]] = {}
        self._results: dict[str, Progress] = {}
        self._failures: dict[str, SwarmError] = {}
        self._unreachable: set[str] = set()

    async def follow(self, run: Callable[[Show], Awaitable[StackDeploy]]) -> DeployOutcome:
        """Show the deploy that `run` follows until it returns.

        Raises:
            SwarmError: the deploy has not succeeded, or a service that it has yet to change waits for the user.
        """
        with unwrap_exception_group():
            async with self._group:
                try:
                    deploy = await run(self._show)
                    return self._leave(deploy) if self._detach else await self._finish(deploy)
                except SwarmError as error:
                    raise await self._explained(error) from error
                finally:
                    for watcher in self._watchers.values():
                        watcher.cancel()

    def _show(self, deploy: StackDeploy) -> None:
        if self._deploy is None:
            self._session.ending.interruption_notes.append(self._continuation)
        shown, self._deploy, self._run = len(self._run.events), deploy, deploy.run or DeployRun()
        warnings: defaultdict[str, list[str]] = defaultdict(list)
        for event in self._run.events[shown:]:
            if event.kind is DeployEventKind.WARNING:
                warnings[event.note].append(event.name)
            else:
                self._show_event(event)
        for warning, names in warnings.items():
            self._session.warn(f"Warning: {join_words(names)}: {warning}" if all(names) else f"Warning: {warning}")
        if self._run.waits_for and (_has_more_to_change(deploy) or not self._watchers):
            self._board.set("", "deploy", self._run.waits_for)
        else:
            self._board.remove("")

    @property
    def _continuation(self) -> str:
        return f"The managers continue the deploy: follow it with `swarmpy stack wait {self._stack}`."

    def _show_event(self, event: DeployEvent) -> None:
        name, kind = event.name, event.kind
        if kind is DeployEventKind.PRUNED:
            self._session.echo(f"Removing {event.note} {name}")
        elif kind is DeployEventKind.KEPT and event.note:
            self._session.warn(f"Warning: service {name} {event.note}")
        elif kind in _LINES:
            self._board.event(_LINES[kind].format(name=name, id=event.service_id, note=event.note))
        if kind in _WATCHED:
            self._watch(name, is_changed=True)
        elif kind in _FINAL_ROWS and (name not in self._run.failed or name not in self._watchers):
            if (watcher := self._watchers.pop(name, None)) is not None:
                watcher.cancel()
            self._board.set(name, name, _FINAL_ROWS[kind], is_done=True)

    def _watch(self, name: str, *, is_changed: bool) -> None:
        if name not in self._watchers and not self._detach:
            self._watchers[name] = self._group.create_task(self._run_watcher(name, is_changed=is_changed))

    async def _run_watcher(self, name: str, *, is_changed: bool) -> None:
        rollout = RolloutGroup(self._board, self._client)
        try:
            rollout.add((await self._client.services.get(name)).service, is_changed=is_changed)
            (self._results[name],) = await rollout.wait()
        except SwarmError as error:
            self._failures[name] = error
        else:
            self._unreachable.update(() if rollout.reachable else (name,))

    async def _await_watchers(self, names: Collection[str]) -> None:
        for name in names:
            self._watch(name, is_changed=False)
        if watchers := [self._watchers[name] for name in names if name in self._watchers]:
            await asyncio.wait(watchers, timeout=None if self._run.awaited else WATCHER_GRACE_S)

    def _leave(self, deploy: StackDeploy) -> DeployOutcome:
        if deploy.is_active and _has_more_to_change(deploy):
            self._session.warn(f"Note: the deploy {self._run.waits_for}. {self._continuation}")
        return DeployOutcome()

    async def _finish(self, deploy: StackDeploy) -> DeployOutcome:
        changed = set(self._watchers)
        await self._await_watchers([*changed, *self._run.awaited])
        for name in self._run.awaited:
            if name in self._failures:
                raise self._failures[name]
        results = list(self._results.values())
        if self._run.awaited and any(entry.name not in self._run.latest_events() for entry in deploy.services):
            action = next((progress.awaits.name.lower() for progress in results if progress.awaits), "promote")
            raise precondition(
                f"the deploy {self._run.waits_for}: run `swarmpy service {action} {self._run.awaited[0]}`, and the "
                "managers continue it"
            )
        listed = await self._client.services.list(ServiceFilter(labels={STACK_LABEL: self._stack}))
        found = {one.service.name: one for one in listed}
        deployed = [found[entry.name] for entry in deploy.services if entry.name in found]
        for one in deployed:
            service, status = one.service, one.status
            is_short = status.running < status.desired and service.spec.task.restart.condition is RestartCondition.ANY
            if is_short and service.name not in changed and not service.spec.mode.kind.is_job:
                self._session.warn(
                    f"Warning: {service.name} is unchanged, but only {status.running} of {status.desired} tasks are "
                    f"running: see `swarmpy service ps {service.name}`"
                )
        services = [one.service for one in deployed]
        reachable = [service for service in services if service.name not in self._unreachable]
        return DeployOutcome([service for service in services if service.name in changed], reachable, results)

    async def _explained(self, error: SwarmError) -> SwarmError:
        """Return the error of a deploy that has ended with the watchers' explanations and a report on its changes."""
        deploy, run = self._deploy, self._run
        if deploy is None:
            return error
        self._session.ending.interruption_notes.remove(self._continuation)
        if deploy.result is DeployResult.IN_PROGRESS:
            message = error.message if run.awaited else f"{error.message}\n{self._continuation}"
            return SwarmError(error.code, message, retryable=False, reason=error.reason)
        if deploy.result is DeployResult.SUPERSEDED:
            later = (one for one in await self._client.deploys.list(self._stack) if one.number > deploy.number)
            if (winner := next((one for one in later if one.overlaps(deploy)), None)) is not None:
                return SwarmError(Code.OUT_OF_SEQUENCE, superseded_message(winner))
        await self._await_watchers(run.failed)
        explained = [self._failures[name].message for name in run.failed if name in self._failures]
        is_refused = any(event.kind is DeployEventKind.REFUSED for event in run.events)
        lines = [*explained, *([describe_failure(deploy)] if is_refused or not explained else ())]
        discarded = (event.name for event in run.events if event.kind is DeployEventKind.DISCARDED)
        lines += (f"{name} has since been removed, with its logs." for name in discarded if name in run.failed)
        lines += await describe_sites(self._session, self._client, self._stack, run.failed if explained else ())
        return SwarmError(
            error.code, "\n".join((*lines, *describe_changes(self._stack, run, self._data))), retryable=False
        )


def _has_more_to_change(deploy: StackDeploy) -> bool:
    run = deploy.run or DeployRun()
    done = run.latest_events()
    names = (*(entry.name for entry in deploy.services), *run.pruned)
    return run.phase is DeployPhase.UNDOING or bool(run.unused) or any(name not in done for name in names)
