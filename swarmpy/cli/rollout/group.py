"""Waiting for several services at once, so that one which is stuck does not hide the failure of another."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from swarmpy.aio.exception_groups import unwrap_exception_group
from swarmpy.cli.rollout.status import unserved_ports_problem
from swarmpy.cli.rollout.watcher import RolloutWatcher
from swarmpy.client import TaskFilter
from swarmpy.client.progress import Progress
from swarmpy.errors import SwarmError, precondition

if TYPE_CHECKING:
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.client import Client
    from swarmpy.model.service import Service

FAILURE_GRACE_S: Final = 1.0
"""How long to keep waiting after a failure, so that services which end at the same time are reported together."""
WATCH_OTHERS_AFTER_S: Final = 2.0
"""How long a wait for one service lasts before it also watches the others. Most end sooner, and watches are costly."""

Condition = Callable[[Progress], bool]


class RolloutGroup:
    """The services that one command has submitted. They are watched only during the calls that wait."""

    def __init__(self, board: StatusBoard, client: Client, *, rollback: bool = False) -> None:
        self._board, self._client, self._rollback = board, client, rollback
        self._watchers: dict[str, RolloutWatcher] = {}
        self._finished: dict[str, Progress] = {}
        self._failures: list[str] = []
        self._printed: set[str] = set()

    def add(self, service: Service, *, is_changed: bool = True, min_monitor_s: float = 0.0) -> None:
        """Add a service as the managers returned it. An unchanged one skips the monitor period."""
        policy = service.rollback_policy if self._rollback else service.update_policy
        self._watchers[service.name] = RolloutWatcher(
            self._board,
            self._client,
            service,
            monitor_s=max(policy.monitor_s, min_monitor_s) if is_changed else 0.0,
            show=partial(self._show_release, service),
            rollback=self._rollback,
            is_changed=is_changed,
        )
        if is_changed:
            self._board.set(service.name, service.name, "submitted")

    @property
    def reachable(self) -> list[Service]:
        """The services as they were last seen, except those that serve none of their ports."""
        return [one.state.service for one in self._watchers.values() if not unserved_ports_problem(one.state.rollout())]

    @property
    def failed(self) -> list[str]:
        return [name for name, watcher in self._watchers.items() if watcher.has_failed]

    async def wait_until(self, name: str, is_met: Condition | None, *, watch_others: bool) -> Progress:
        """Wait until a service meets a condition, if there is one, has converged or needs the user.

        Raises:
            SwarmError: it has failed or, with `watch_others`, another changed service has.
        """
        others = [key for key, one in self._watchers.items() if one.is_changed and key not in (name, *self._finished)]
        if name not in self._finished:
            await self._watch({name: is_met}, others if watch_others else ())
        return self._watchers[name].state.progress()

    async def wait(self) -> list[Progress]:
        """Wait until all services have converged or need the user, and return their last progress.

        Raises:
            SwarmError: FAILED_PRECONDITION with each failure, and the names of the services that had not finished.
        """
        for name, watcher in self._watchers.items():
            if not watcher.is_changed:
                self._board.set(name, name, "unchanged", is_done=True)
        await self._watch({name: None for name in self._watchers if name not in self._finished})
        if len(self._watchers) > 1:  # one that converged early may have crashed while the others were awaited
            tasks = await self._client.tasks.list(
                TaskFilter(service_ids=tuple(one.state.service.id for one in self._watchers.values()))
            )
            await self._watch({name: None for name, one in self._watchers.items() if one.state.record_exits(tasks)})
        return list(self._finished.values())

    async def _watch(self, awaited: Mapping[str, Condition | None], others: Collection[str] = ()) -> None:
        """Run watchers until the `awaited` ones have ended, or any has failed and explained its failure."""
        with unwrap_exception_group():
            async with asyncio.TaskGroup() as group:
                pending = {group.create_task(self._run(name, until)): name for name, until in awaited.items()}
                pending |= {group.create_task(self._run(name, None, WATCH_OTHERS_AFTER_S)): name for name in others}
                await self._wait_while(pending, lambda name: name in awaited and not self._failures)
                if self._failures and pending:
                    await asyncio.wait(pending, timeout=FAILURE_GRACE_S)
                    await self._wait_while(pending, lambda name: False)
                for task in pending:
                    task.cancel()
        if self._failures:
            unfinished = sorted(name for name in pending.values() if self._watchers[name].is_changed or name in awaited)
            note = [f"Still in progress: {', '.join(unfinished)}; see `swarmpy service ls`"] if unfinished else []
            raise precondition("\n".join((*sorted(self._failures), *note)))

    async def _wait_while(self, pending: dict[asyncio.Task[None], str], is_awaited: Callable[[str], bool]) -> None:
        """Remove tasks from `pending` as they end, while any is awaited or is explaining a failure."""
        while True:
            for task in [task for task in pending if task.done()]:
                del pending[task]
            if not any(is_awaited(name) or self._watchers[name].has_failed for name in pending.values()):
                return
            await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)

    async def _run(self, name: str, until: Condition | None, delay_s: float = 0.0) -> None:
        await asyncio.sleep(delay_s)
        watcher = self._watchers[name]
        try:
            progress = await watcher.wait(until)
        except SwarmError as error:
            self._failures.append(error.message)
            return
        if until is None:
            self._finished[name] = progress
            if watcher.is_changed and not progress.awaits and not self._board.is_quiet:
                self._board.event(f"{name}: converged")

    def _show_release(self, service: Service, progress: Progress) -> None:
        """Print the stages and the verdict of a release. A before-update command alone is not worth these lines."""
        policy = service.spec.release
        for text in progress.release if policy.has_canary or policy.has_limits else ():
            if (line := f"{service.name}: {text}") not in self._printed:
                self._printed.add(line)
                self._board.note(line)
