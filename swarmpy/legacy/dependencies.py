"""Waiting during a deploy for the services that another one depends on."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING

from swarmpy.errors import precondition
from swarmpy.model.rollout_progress import awaits_hook
from swarmpy.model.rollout_status import RolloutAction
from swarmpy.model.states import UpdateOrder, enum_name
from swarmpy.stack.order import all_dependencies, hook_dependencies
from swarmpy.stack.plan import RESTART_TIMEOUT_S, DeployAction, DeployStep
from swarmpy.stack.warning_format import join_words

if TYPE_CHECKING:
    from swarmpy.client.progress import Progress
    from swarmpy.client.service_wait import Condition
    from swarmpy.deploy.listener import DeployListener
    from swarmpy.legacy.rollouts import DeployRollouts
    from swarmpy.model.service import Service
    from swarmpy.stack.order import StackService


class DependencyWaiter:
    """Holds a service back until its dependencies have run their before-update commands and met its conditions.

    If a service has `has_safe_defaults` set, its update also waits for the dependencies that the deploy starts or
    restarts. A good version that cannot reach its database would otherwise exit, and be rolled back.

    Args:
        rollouts: tracks each service that the deploy has submitted or left unchanged so far.
        before_wait: called before each wait.
    """

    def __init__(
        self,
        listener: DeployListener,
        rollouts: DeployRollouts,
        services: Sequence[StackService],
        steps: Sequence[DeployStep],
        before_wait: Callable[[], None],
        *,
        detach: bool,
    ) -> None:
        names, hooks = {service.short: service.spec.name for service in services}, hook_dependencies(services)
        self._hooks = {service.spec.name: [names[short] for short in hooks[service.short]] for service in services}
        self._conditions = {
            service.spec.name: [names[short] for short in service.after_healthy] for service in services
        }
        self._dependencies = {
            names[short]: [names[key] for key in found] for short, found in all_dependencies(services).items()
        }
        self._actions = {step.name: step.action for step in steps if step.action is not DeployAction.FREE_PORTS}
        self._safely_updated = {step.name for step in steps if step.service and step.service.has_safe_defaults}
        self._listener, self._rollouts = listener, rollouts
        self._before_wait = before_wait
        self._detach = detach
        self._passed_hooks: set[str] = set()

    def awaited_by(self, names: Collection[str]) -> set[str]:
        """Return the services that the services in `names` may have to wait for, except those in `names` themselves."""
        return {
            dependency for name in names for dependency in (*self._hooks[name], *self._conditions[name])
        }.difference(names)

    async def wait(self, name: str, submitted: Mapping[str, Service]) -> None:
        """Wait until service `name` may be submitted.

        A detached deploy only warns about `depends_on` conditions, but it does wait for before-update commands (hooks):
        a service that ran ahead of a migration could damage data.

        Args:
            submitted: the current state of the services that the deploy has handled so far, by name.

        Raises:
            SwarmError: a dependency has failed or waits for the user, or another changed service has failed.
        """
        for dependency in self._hooks[name]:
            if dependency not in self._passed_hooks and awaits_hook(submitted[dependency]):
                self._listener.event(f"Waiting for the before-update command of {dependency}, which {name} depends on")
                await self._wait_until(lambda progress: not progress.awaits_hook, name, dependency)
                self._passed_hooks.add(dependency)
        dependencies = self._conditions[name]
        if dependencies and self._detach:
            ready = f"{join_words(dependencies)} {'is' if len(dependencies) == 1 else 'are'} ready"
            self._listener.warn(f"Warning: {name} does not wait until {ready}: omit -d to wait")
            return
        for dependency in dependencies:
            await self._wait_until(lambda progress: progress.converged, name, dependency)
        if name in self._safely_updated and not self._detach:
            others = (
                submitted[dependency]
                for dependency in self._dependencies[name]
                if dependency in submitted and dependency not in dependencies
            )
            await self._wait_for_restarts(name, [service.name for service in others if self._is_restarting(service)])

    def _is_restarting(self, service: Service) -> bool:
        """Return whether the deploy may have left a service without a running task for now."""
        action, is_stop_first = self._actions.get(service.name), service.update_policy.order is UpdateOrder.STOP_FIRST
        is_interrupted = action is DeployAction.CREATE or (action is DeployAction.UPDATE and is_stop_first)
        return is_interrupted and not service.spec.mode.kind.is_job

    async def _wait_for_restarts(self, name: str, dependencies: Sequence[str]) -> None:
        try:
            async with asyncio.timeout(RESTART_TIMEOUT_S):
                for dependency in dependencies:
                    await self._watch(None, name, dependency)
        except TimeoutError:
            self._listener.note(f"{name}: no longer waiting for {join_words(dependencies)}")

    async def _watch(self, is_met: Condition | None, name: str, dependency: str) -> Progress:
        self._before_wait()
        self._listener.set_row(name, name, f"waiting for {dependency}")
        try:
            return await self._rollouts.wait_until(dependency, is_met, watch_others=not self._detach)
        finally:
            self._listener.remove_row(name)

    async def _wait_until(self, is_met: Condition, name: str, dependency: str) -> None:
        progress = await self._watch(is_met, name, dependency)
        if progress.awaits and not is_met(progress):
            state = "waits for promotion" if progress.awaits is RolloutAction.PROMOTE else "has a paused update"
            raise precondition(
                f"service {name} is held back because {progress.name}, which it depends on, {state}: run `swarmpy "
                f"service {enum_name(progress.awaits)} {progress.name}`, and deploy again"
            )
