"""Waiting for several services at once, so that one which is stuck does not hide the failure of another."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING, Final

from swarmpy.client import TaskFilter
from swarmpy.client.progress import Progress
from swarmpy.deploy.rollout.watcher import RolloutWatcher
from swarmpy.errors import SwarmError, precondition
from swarmpy.util.aio.exception_groups import unwrap_exception_group

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.listener import DeployListener

FAILURE_GRACE_S: Final = 1.0
"""How long to keep waiting after a failure, so that services which end at the same time are reported together."""


class RolloutGroup:
    """Watches the rollouts of the services that one command has submitted. Watchers run only while a method waits."""

    def __init__(self, listener: DeployListener, client: Client) -> None:
        self._listener, self._client = listener, client
        self._watchers: dict[str, RolloutWatcher] = {}
        self._finished: dict[str, Progress] = {}
        self._failures: list[str] = []

    def add(self, watcher: RolloutWatcher) -> None:
        self._watchers[watcher.name] = watcher

    async def wait(self) -> list[Progress]:
        """Wait until all services have converged or need the user, and return their last progress.

        Raises:
            SwarmError: FAILED_PRECONDITION with each failure, and the names of the services that had not finished.
        """
        await self._watch(list(self._watchers))
        if len(self._watchers) > 1:  # a service that converged early may have crashed while the others were awaited
            tasks = await self._client.tasks.list(
                TaskFilter(service_ids=tuple(watcher.state.service.id for watcher in self._watchers.values()))
            )
            await self._watch([name for name, watcher in self._watchers.items() if watcher.state.record_exits(tasks)])
        return list(self._finished.values())

    async def _watch(self, names: Collection[str]) -> None:
        """Run watchers until those of these services have ended, or until a watcher has reported a failure."""
        with unwrap_exception_group():
            async with asyncio.TaskGroup() as group:
                pending = {group.create_task(self._run(name)): name for name in names}
                await self._wait_while(pending, lambda: not self._failures)
                if self._failures and pending:
                    await asyncio.wait(pending, timeout=FAILURE_GRACE_S)
                    await self._wait_while(pending, lambda: False)
                for task in pending:
                    task.cancel()
        if self._failures:
            unfinished = sorted(pending.values())
            note = [f"Still in progress: {', '.join(unfinished)}; see `swarmpy service ls`"] if unfinished else []
            raise precondition("\n".join((*sorted(self._failures), *note)))

    async def _wait_while(self, pending: dict[asyncio.Task[None], str], is_waiting: Callable[[], bool]) -> None:
        """Wait for the watchers while `is_waiting` is true, and for any that is still explaining a failure.

        Remove ended tasks from `pending`.
        """
        while True:
            for task in [task for task in pending if task.done()]:
                del pending[task]
            if not any(is_waiting() or self._watchers[name].has_failed for name in pending.values()):
                return
            await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)

    async def _run(self, name: str) -> None:
        watcher = self._watchers[name]
        try:
            progress = self._finished[name] = await watcher.wait()
        except SwarmError as error:
            self._failures.append(error.message)
        else:
            report_converged(self._listener, [progress])


def report_converged(listener: DeployListener, results: Iterable[Progress]) -> None:
    for progress in results:
        if not progress.awaits and not listener.is_quiet:
            listener.event(f"{progress.name}: converged")
