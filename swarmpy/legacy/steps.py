"""Submitting the steps of a deploy's plan."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from swarmpy.client.waiting import tasks_gone
from swarmpy.errors import Code, InvalidSpecError, SwarmError, precondition
from swarmpy.model import features
from swarmpy.model.deploys import first_monitor_s
from swarmpy.spec_diff.compose_keys import with_compose_keys
from swarmpy.stack.plan import STOP_MARGIN_S, DeployAction, DeployStep, deploy_digest
from swarmpy.stack.warning_format import join_words

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.image_resolver import ServiceImageResolver
    from swarmpy.deploy.listener import DeployListener
    from swarmpy.legacy.dependencies import DependencyWaiter
    from swarmpy.legacy.rollouts import DeployRollouts
    from swarmpy.model.cluster import Cluster
    from swarmpy.model.service import Service, SourceRevision
    from swarmpy.model.spec import ServiceSpec
    from swarmpy.stack.order import StackService

_CHANGING_ACTIONS: Final = (DeployAction.CREATE, DeployAction.UPDATE, DeployAction.RETRY)


class StepRunner:
    """Submits a deploy's steps in order.

    Args:
        rollouts: the tracker to which each changed or unchanged service is added.
        sent: a list to which each step is appended once the managers have accepted it. The caller reports these steps
            after an interruption.
    """

    def __init__(
        self,
        listener: DeployListener,
        client: Client,
        cluster: Cluster,
        resolver: ServiceImageResolver,
        rollouts: DeployRollouts,
        sent: list[DeployStep],
    ) -> None:
        self._listener, self._client, self._cluster = listener, client, cluster
        self._resolver, self._rollouts = resolver, rollouts
        self._deploy_id = ""
        self._sources: dict[str, SourceRevision | None] = {}
        self._sent = sent
        self._submitted: dict[str, Service] = {}
        self._warnings: dict[str, list[str]] = {}  # maps each warning to the names of its services

    @property
    def changed(self) -> list[Service]:
        return [self._submitted[step.name] for step in self._sent if step.action in _CHANGING_ACTIONS]

    def add_dependency(self, service: Service) -> None:
        """Add a service that the deploy leaves alone, but may have to wait for."""
        self._submitted[service.name] = service
        self._rollouts.add_service(service, is_changed=False)

    async def run(
        self, services: Sequence[StackService], steps: Iterable[DeployStep], waiter: DependencyWaiter
    ) -> None:
        """Submit the steps. Ports and routes are freed only once the service that needs them may be submitted.

        Args:
            services: all services that the stack should have.
        """
        self._deploy_id = deploy_digest(services)
        self._sources = {service.spec.name: service.source for service in services}
        releases: list[DeployStep] = []
        try:
            for step in steps:
                if step.action is DeployAction.FREE_PORTS:
                    releases.append(step)
                    continue
                if step.action in _CHANGING_ACTIONS:
                    await waiter.wait(step.name, self._submitted)
                await self._submit_with_releases(step, releases)
                releases = []
        finally:
            self.flush_warnings()

    def flush_warnings(self) -> None:
        """Report the managers' warnings, merging identical warnings. They may explain why the deploy waits next."""
        warnings, self._warnings = self._warnings, {}
        for warning, names in warnings.items():
            self._listener.warn(f"Warning: {join_words(names)}: {warning}")

    async def _submit_with_releases(self, step: DeployStep, releases: Sequence[DeployStep]) -> None:
        taken = [release for release in releases if release.frees_routes]
        if taken and self._cluster.feature_level < features.ROUTE_TAKEOVER:
            taken = []
        for release in releases:
            if release not in taken:
                await self._submit(release)
        await self._submit(step, take_routes=bool(taken))
        self._sent += taken
        for release in taken:
            self._submitted[release.name] = (await self._client.services.get(release.name)).service

    async def _submit(self, step: DeployStep, *, take_routes: bool = False) -> None:
        # An earlier step may have updated the service to free a port.
        current = replace(step, service=self._submitted.get(step.name, step.service))
        service = self._submitted[step.name] = await self._execute(current, take_routes=take_routes)
        self._sent.append(step)
        if step.action is DeployAction.REMOVE:
            if step.frees_data:
                await self._wait_until_stopped(service)
            self._listener.set_row(step.name, step.name, "removed", is_done=True)
        elif step.action is not DeployAction.FREE_PORTS:
            is_changed = step.action is not DeployAction.KEEP
            self._rollouts.add_service(service, is_changed=is_changed, min_monitor_s=_min_monitor_s(step))

    async def _wait_until_stopped(self, removed: Service) -> None:
        """Wait until a removed service's tasks have stopped, so that another service can take over its data.

        The scheduler does not always wait for that by itself, for example for a file server.
        """
        self._listener.set_row(removed.name, removed.name, "stopping")
        try:
            async with asyncio.timeout(removed.spec.task.container.stop_grace_period_s + STOP_MARGIN_S):
                await tasks_gone(self._client, [removed.id])
        except TimeoutError:
            raise precondition(
                f"service {removed.name} was removed, but has not stopped, so the service that takes over its data was "
                "not created: check its node in `swarmpy node ls`, and deploy again once the removed service no "
                "longer runs there"
            ) from None

    async def _execute(self, step: DeployStep, *, take_routes: bool) -> Service:
        """Execute one step and return the resulting service or, for a removal, the removed one."""
        services, credentials, deploy_id = self._client.services, self._resolver.credentials, self._deploy_id
        source = self._sources.get(step.name)
        match step:
            case DeployStep(DeployAction.CREATE, name, _, spec) if spec is not None:
                self._listener.event(f"Creating service {name}")
                with _errors_with_compose_keys(name, spec):
                    auth = await credentials(spec)
                    written = await services.create(
                        spec, auth=auth, deploy_id=deploy_id, take_routes=take_routes, source=source
                    )
            case DeployStep(
                DeployAction.UPDATE | DeployAction.RETRY | DeployAction.FREE_PORTS, name, service, spec, reason
            ) if service and spec:
                self._listener.event(f"Updating service {name} (id: {service.id}){reason and ': '}{reason}")
                with _errors_with_compose_keys(name, spec):
                    auth = await credentials(spec)
                    written = await services.update(
                        service, spec, auth=auth, deploy_id=deploy_id, take_routes=take_routes, source=source
                    )
            case DeployStep(DeployAction.KEEP, name, service, _, reason) if service is not None:
                if reason:
                    self._listener.warn(f"Warning: service {name} {reason}")
                else:
                    self._listener.event(f"Service {name} is up to date")
                auth = await credentials(service.spec)
                return (await services.update(service, service.spec, auth=auth)).service if auth else service
            case DeployStep(DeployAction.REMOVE, name, service) if service is not None:
                self._listener.event(f"Removing service {name}")
                await services.remove(service.id, deploy_id=deploy_id)
                return service
            case _:
                raise AssertionError(f"incomplete step {step}")
        for warning in written.warnings:
            self._warnings.setdefault(warning, []).append(step.name)
        return written.service


def _min_monitor_s(step: DeployStep) -> float:
    """Return how long the tasks of a newly created service must stay up; 0 for any other step."""
    return first_monitor_s(step.spec) if step.action is DeployAction.CREATE and step.spec is not None else 0.0


@contextmanager
def _errors_with_compose_keys(name: str, spec: ServiceSpec) -> Iterator[None]:
    """Rewrite a manager's validation error to name the service and its Compose keys."""
    try:
        yield
    except SwarmError as error:
        if error.code is not Code.INVALID_ARGUMENT:
            raise
        renamed = with_compose_keys(error, spec) if isinstance(error, InvalidSpecError) else error
        raise SwarmError(error.code, f"service {name}: {renamed.message}") from error
