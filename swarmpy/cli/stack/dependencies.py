"""Waiting during a deploy for the services that another one depends on."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NoReturn

from swarmpy.aio.cancellation import race
from swarmpy.cli.service.wait_many import ProgressLines
from swarmpy.client.waiting import converge
from swarmpy.errors import precondition
from swarmpy.model.release_progress import awaits_hook
from swarmpy.model.release_status import ReleaseAction
from swarmpy.model.states import enum_name
from swarmpy.stack.order import hook_dependencies
from swarmpy.stack.warning_format import join_words

if TYPE_CHECKING:
    from swarmpy.cli.session import Session
    from swarmpy.client import Client
    from swarmpy.client.progress import Progress
    from swarmpy.model.service import Service
    from swarmpy.stack.order import StackService

WATCH_OTHERS_AFTER_S: Final = 2.0
"""How long a wait lasts before it also watches the other changed services. Most end sooner, and watches are costly."""


class DependencyWaiter:
    """Holds a service back until its dependencies have run their before-update commands and met its conditions.

    Args:
        before_wait: called before each wait.
    """

    def __init__(
        self,
        session: Session,
        client: Client,
        services: Sequence[StackService],
        before_wait: Callable[[], None],
        *,
        detach: bool,
        quiet: bool,
    ) -> None:
        names, hooks = {one.short: one.spec.name for one in services}, hook_dependencies(services)
        self._hooks = {one.spec.name: [names[short] for short in hooks[one.short]] for one in services}
        self._conditions = {one.spec.name: [names[short] for short in one.after_healthy] for one in services}
        self._session, self._client = session, client
        self._before_wait = before_wait
        self._detach, self._quiet = detach, quiet
        self._passed_hooks: set[str] = set()

    async def wait(self, name: str, submitted: Mapping[str, Service], changed: Sequence[Service]) -> None:
        """Wait until service `name` may be submitted.

        A detached deploy warns of conditions instead, but does wait for hooks: a service that ran ahead of a migration
        could damage data.

        Args:
            submitted: the services as the deploy has left them so far.
            changed: those of them that it has changed.

        Raises:
            SwarmError: a dependency has failed or waits for the user, or another changed service has failed.
        """
        for dependency in self._hooks[name]:
            if dependency not in self._passed_hooks and awaits_hook(submitted[dependency]):
                self._session.echo(f"Waiting for the before-update command of {dependency}, which {name} depends on")
                await self._wait_until(lambda one: not one.awaits_hook, name, submitted[dependency], changed)
                self._passed_hooks.add(dependency)
        dependencies = self._conditions[name]
        if dependencies and self._detach:
            ready = f"{join_words(dependencies)} {'is' if len(dependencies) == 1 else 'are'} ready"
            self._session.warn(f"Warning: {name} does not wait until {ready}: omit -d to wait")
            return
        for dependency in dependencies:
            await self._wait_until(lambda one: one.converged, name, submitted[dependency], changed)

    async def _wait_until(
        self, is_met: Callable[[Progress], bool], name: str, dependency: Service, changed: Sequence[Service]
    ) -> None:
        self._before_wait()
        self._session.out.flush()
        show = ProgressLines(self._session, quiet=self._quiet).show
        progress = await race(
            converge(self._client, dependency, monitor_s=0.0, show=show, until=is_met),
            *(self._raise_failure_of(other) for other in changed if other.id != dependency.id and not self._detach),
        )
        if progress.awaits and not is_met(progress):
            state = "waits for promotion" if progress.awaits is ReleaseAction.PROMOTE else "has a paused update"
            raise precondition(
                f"service {name} is held back because {progress.name}, which it depends on, {state}: run `swarmpy "
                f"service {enum_name(progress.awaits)} {progress.name}`, and deploy again"
            )

    async def _raise_failure_of(self, service: Service) -> NoReturn:
        """Raise the error of a service's update if it fails, and otherwise wait until cancelled."""
        await asyncio.sleep(WATCH_OTHERS_AFTER_S)
        await converge(self._client, service, monitor_s=service.spec.update.monitor_s, show=lambda progress: None)
        while True:
            await asyncio.Event().wait()
