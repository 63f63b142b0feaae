"""Stack deployment and removal."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from hashlib import sha256
from typing import TYPE_CHECKING, Final

import click
import msgspec

from swarmpy.cli.service.wait import print_next_step, print_warnings
from swarmpy.cli.stack.admission import admit_stack
from swarmpy.cli.stack.data import (
    apply_data,
    fetch_existing_data,
    list_stack_data,
    remove_data,
    unused_data,
    with_payloads,
)
from swarmpy.cli.stack.images import resolve_images
from swarmpy.cli.stack.networks import create_networks, list_stack_networks, remove_networks, unused_networks
from swarmpy.cli.stack.permissions import drop_disallowed_settings
from swarmpy.cli.stack.volumes import check_volumes
from swarmpy.client.waiting import converge, tasks_gone
from swarmpy.errors import Code, InvalidSpecError, SwarmError, precondition
from swarmpy.model.spec import STACK_LABEL
from swarmpy.spec_diff.compose_keys import with_compose_keys
from swarmpy.stack.configs_secrets import load_data
from swarmpy.stack.plan import DeployAction, DeployStep, plan_deploy
from swarmpy.stack.warning_format import join_words

if TYPE_CHECKING:
    from swarmpy.cli.service.images import ServiceImageResolver
    from swarmpy.cli.session import Session
    from swarmpy.client import Client
    from swarmpy.client.progress import Progress
    from swarmpy.model.network import Network
    from swarmpy.model.service import Service
    from swarmpy.model.spec import ServiceSpec
    from swarmpy.model.task import Task
    from swarmpy.stack.configs_secrets import StackConfigOrSecret
    from swarmpy.stack.convert import ConvertedStack
    from swarmpy.stack.order import StackService

_INTERRUPTED_MESSAGE: Final = (
    "Submitted changes continue in the background: see `swarmpy stack ps {}`. Deploy again to apply the rest."
)
_CHANGING_ACTIONS: Final = (DeployAction.CREATE, DeployAction.UPDATE, DeployAction.RETRY)


def deploy_stack(
    session: Session,
    name: str,
    desired: ConvertedStack,
    resolver_factory: Callable[[Client], ServiceImageResolver],
    *,
    prune: bool,
    detach: bool,
    quiet: bool,
) -> None:
    """Deploy `desired` as the stack `name` and, unless detached, wait for it to converge.

    Args:
        resolver_factory: creates the `ServiceImageResolver` that resolves image digests and credentials.

    Raises:
        SwarmError: a step failed (earlier steps are not undone), or a service cannot converge.
    """
    sent: list[DeployStep] = []
    data = load_data(desired.data)

    async def work(client: Client) -> None:
        existing, tasks = await fetch_stack_state(client, name)
        resolver = resolver_factory(client)
        admitted = await admit_stack(session, client, name, desired, data, existing, resolver, prune=prune)
        await check_volumes(client, name, desired, existing)
        known = await fetch_existing_data(client, data)  # fail on missing externals before creating anything
        joined = await create_networks(session, client, await drop_disallowed_settings(session, client, admitted))
        payloads = await apply_data(session, client, data, known, [service.spec.name for service in joined])
        services = await resolve_images(resolver, (with_payloads(one, payloads) for one in joined), existing)
        deploy_id = _deploy_id(services)
        with _collect_warnings(session) as warnings:
            waiter = _DependencyWaiter(session, client, services, warnings, detach=detach, quiet=quiet)
            for step in plan_deploy(services, existing, prune=prune, tasks=tasks):
                if step.action in _CHANGING_ACTIONS:
                    await waiter.wait_for_dependencies(step.name)
                # a FREE_PORTS step may have updated it
                current = replace(step, service=waiter.submitted.get(step.name, step.service))
                waiter.submitted[step.name] = await _execute_step(
                    session, client, current, resolver, warnings, deploy_id
                )
                sent.append(step)
        if prune:
            await _remove_unused(session, client, name, desired, data)
        if not detach:
            session.out.flush()
            changed = [waiter.submitted[step.name] for step in sent if step.action in _CHANGING_ACTIONS]
            kept = [waiter.submitted[step.name] for step in sent if step.action is DeployAction.KEEP]
            await wait_for_services(session, client, changed, kept, quiet=quiet)
            await print_warnings(session, client, changed)

    try:
        session.run(work)
    except click.Abort:
        if not sent:
            raise
        raise click.Abort(_INTERRUPTED_MESSAGE.format(name)) from None


def _deploy_id(services: Sequence[StackService]) -> str:
    """Return a digest of the specs, so that a deploy that is repeated after a failure is rolled back as one."""
    return sha256(msgspec.msgpack.encode([service.spec for service in services], order="deterministic")).hexdigest()


async def _remove_unused(
    session: Session, client: Client, name: str, desired: ConvertedStack, data: Sequence[StackConfigOrSecret]
) -> None:
    await remove_networks(session, client, unused_networks(await list_stack_networks(client, name), desired))
    await remove_data(session, client, unused_data(await list_stack_data(client, name), data))


async def list_stack_services(client: Client, name: str) -> list[Service]:
    """Return the services of a stack."""
    from swarmpy.client import ServiceFilter

    return [listed.service for listed in await client.services.list(ServiceFilter(labels={STACK_LABEL: name}))]


async def fetch_stack_state(client: Client, name: str) -> tuple[list[Service], list[Task]]:
    """Return a stack's services, and the tasks of those with fewer running tasks than desired."""
    from swarmpy.client import ServiceFilter, TaskFilter

    found = await client.services.list(ServiceFilter(labels={STACK_LABEL: name}))
    short = tuple(one.service.id for one in found if one.status.running < one.status.desired)
    tasks = await client.tasks.list(TaskFilter(service_ids=short)) if short else []
    return [one.service for one in found], tasks


class _WarningCollector:
    """Collects the managers' warnings about services and merges identical ones into one line."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._names: dict[str, list[str]] = {}

    def add(self, name: str, warnings: Iterable[str]) -> None:
        for warning in warnings:
            self._names.setdefault(warning, []).append(name)

    def flush(self) -> None:
        """Print and clear the collected warnings. Call this before waiting, since they may explain a delay."""
        while self._names:
            warning = next(iter(self._names))
            self._session.warn(f"Warning: {join_words(self._names.pop(warning))}: {warning}")


@contextmanager
def _collect_warnings(session: Session) -> Iterator[_WarningCollector]:
    """Collect warnings and print any that remain on exit, even after an error."""
    warnings = _WarningCollector(session)
    try:
        yield warnings
    finally:
        warnings.flush()


async def _execute_step(
    session: Session,
    client: Client,
    step: DeployStep,
    resolver: ServiceImageResolver,
    warnings: _WarningCollector,
    deploy_id: str,
) -> Service:
    """Execute one plan step and return the resulting service or, for a removal, the removed one."""
    match step:
        case DeployStep(DeployAction.CREATE, name, _, spec) if spec is not None:
            session.echo(f"Creating service {name}")
            with _errors_with_compose_keys(name, spec):
                written = await client.services.create(spec, auth=await resolver.credentials(spec), deploy_id=deploy_id)
        case DeployStep(
            DeployAction.UPDATE | DeployAction.RETRY | DeployAction.FREE_PORTS, name, service, spec, reason
        ) if service and spec:
            session.echo(f"Updating service {name} (id: {service.id}){reason and ': '}{reason}")
            with _errors_with_compose_keys(name, spec):
                written = await client.services.update(
                    service, spec, auth=await resolver.credentials(spec), deploy_id=deploy_id
                )
        case DeployStep(DeployAction.KEEP, name, service) if service is not None:
            session.echo(f"Service {name} is up to date")
            auth = await resolver.credentials(service.spec)
            return (await client.services.update(service, service.spec, auth=auth)).service if auth else service
        case DeployStep(DeployAction.REMOVE, name, service) if service is not None:
            session.echo(f"Removing service {name}")
            await client.services.remove(service.id, deploy_id=deploy_id)
            return service
        case _:
            raise AssertionError(f"incomplete step {step}")
    warnings.add(step.name, written.warnings)
    return written.service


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


class _DependencyWaiter:
    """Waits for a service's `depends_on` conditions during a deploy. `made` holds the services submitted so far."""

    def __init__(
        self,
        session: Session,
        client: Client,
        services: Sequence[StackService],
        warnings: _WarningCollector,
        *,
        detach: bool,
        quiet: bool,
    ) -> None:
        names = {service.short: service.spec.name for service in services}
        self._dependencies = {
            service.spec.name: [names[short] for short in service.after_healthy] for service in services
        }
        self._session, self._client = session, client
        self._warnings = warnings
        self._detach, self._quiet = detach, quiet
        self.submitted: dict[str, Service] = {}

    async def wait_for_dependencies(self, name: str) -> None:
        """Wait until the dependencies of service `name` are healthy or, for jobs, complete.

        When detached, print a warning instead of waiting.
        """
        dependencies = self._dependencies[name]
        if dependencies and self._detach:
            ready = f"{join_words(dependencies)} {'is' if len(dependencies) == 1 else 'are'} ready"
            self._session.warn(f"Warning: {name} does not wait until {ready}: omit -d to wait")
            return
        for before in dependencies:
            self._warnings.flush()
            lines = _StackProgressPrinter(self._session, quiet=self._quiet)
            await converge(self._client, self.submitted[before], monitor_s=0.0, show=lines.show)


async def wait_for_services(
    session: Session,
    client: Client,
    changed: Sequence[Service],
    kept: Sequence[Service],
    *,
    quiet: bool,
    rollback: bool = False,
) -> None:
    """Wait for all services to converge. Unchanged services skip the monitor period."""
    failures = []

    async def one(service: Service, monitor_s: float) -> None:
        lines = _StackProgressPrinter(session, quiet=quiet)
        try:
            progress = await converge(client, service, monitor_s=monitor_s, show=lines.show, rollback=rollback)
        except SwarmError as error:
            failures.append(error.message)
        else:
            lines.finish(progress)

    async with asyncio.TaskGroup() as group:
        for service in changed:
            group.create_task(one(service, (service.spec.rollback if rollback else service.spec.update).monitor_s))
        for service in kept:
            group.create_task(one(service, 0.0))
    if failures:
        raise precondition("; ".join(sorted(failures)))


class _StackProgressPrinter:
    """Prints a service's deploy progress: a line for each new task count and each new task status reason."""

    def __init__(self, session: Session, *, quiet: bool) -> None:
        self._session = session
        self._quiet = quiet
        self._printed: set[str] = set()

    def show(self, progress: Progress) -> None:
        from swarmpy.client.progress import state_word

        self._print_once(f"{progress.name}: {progress.done} out of {progress.wanted} tasks")
        if progress.note:
            self._print_once(f"{progress.name}: {progress.note}")
        for line in progress.release:
            self._print_once(f"{progress.name}: {line}")
        for slot in progress.slots:
            if slot.reason:
                self._print_once(f"{progress.name}.{slot.place}: {state_word(slot)}")

    def finish(self, progress: Progress) -> None:
        if progress.awaits:
            print_next_step(self._session, progress)
        else:
            self._print_once(f"{progress.name}: converged")

    def _print_once(self, line: str) -> None:
        if not self._quiet and line not in self._printed:
            self._printed.add(line)
            self._session.echo(line)
            self._session.out.flush()


def remove_stacks(session: Session, names: Sequence[str], *, detach: bool) -> None:
    """Remove stacks and, unless detached, wait until their tasks are gone."""

    async def work(client: Client) -> None:
        removed: list[str] = []
        stack_networks: list[Network] = []
        data: list[tuple[str, str]] = []
        for name in names:
            services, networks = await list_stack_services(client, name), await list_stack_networks(client, name)
            stack_data = await list_stack_data(client, name)
            if not services and not networks and not stack_data:
                session.warn(f"Nothing found in stack: {name}")
            for service in sorted(services, key=lambda s: s.name):
                session.echo(f"Removing service {service.name}")
                removed.append(await client.services.remove(service.id))
            stack_networks += networks
            data += stack_data
        session.out.flush()
        if not detach:
            await tasks_gone(client, removed)
        await remove_networks(session, client, stack_networks)
        await remove_data(session, client, data)

    session.run(work)
