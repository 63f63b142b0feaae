"""Stack deployment and removal."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import click

from swarmpy.cli.service.wait import print_warnings
from swarmpy.cli.service.wait_many import wait_for_services
from swarmpy.cli.stack.admission import admit_stack
from swarmpy.cli.stack.data import (
    apply_data,
    fetch_existing_data,
    list_stack_data,
    remove_data,
    unused_data,
    with_payloads,
)
from swarmpy.cli.stack.dependencies import DependencyWaiter
from swarmpy.cli.stack.networks import create_networks, list_stack_networks, remove_networks, unused_networks
from swarmpy.cli.stack.preparation import check_volumes, drop_disallowed_settings, resolve_images
from swarmpy.cli.stack.steps import StepRunner
from swarmpy.client.waiting import tasks_gone
from swarmpy.errors import SwarmError
from swarmpy.model.spec import STACK_LABEL
from swarmpy.stack.configs_secrets import load_data
from swarmpy.stack.failure_report import failure_report
from swarmpy.stack.plan import DeployStep, plan_deploy

if TYPE_CHECKING:
    from swarmpy.cli.service.images import ServiceImageResolver
    from swarmpy.cli.session import Session
    from swarmpy.cli.stack.images import StackImages
    from swarmpy.client import Client
    from swarmpy.model.network import Network
    from swarmpy.model.service import Service
    from swarmpy.model.task import Task
    from swarmpy.stack.configs_secrets import StackConfigOrSecret
    from swarmpy.stack.convert import ConvertedStack

_INTERRUPTED_MESSAGE: Final = (
    "Submitted changes continue in the background: see `swarmpy stack ps {}`. Deploy again to apply the rest."
)


def deploy_stack(
    session: Session,
    name: str,
    desired: ConvertedStack,
    resolver_factory: Callable[[Client], ServiceImageResolver],
    images: StackImages,
    *,
    prune: bool,
    detach: bool,
    quiet: bool,
) -> None:
    """Deploy `desired` as the stack `name` and, unless detached, wait for it to converge.

    Args:
        resolver_factory: creates the `ServiceImageResolver` that resolves image digests and credentials.

    Raises:
        SwarmError: a step failed, or a service cannot converge. Nothing is undone; the message says what changed.
    """
    sent: list[DeployStep] = []
    data = load_data(desired.data)

    async def work(client: Client) -> None:
        with_images = await images.provide(client, desired)
        existing, tasks = await fetch_stack_state(client, name)
        resolver = resolver_factory(client)
        admitted = await admit_stack(session, client, name, with_images, data, existing, resolver, prune=prune)
        await check_volumes(client, name, desired, existing)
        known = await fetch_existing_data(client, data)  # fail on missing externals before creating anything
        joined = await create_networks(session, client, await drop_disallowed_settings(session, client, admitted))
        payloads = await apply_data(session, client, data, known, [service.spec.name for service in joined])
        services = await resolve_images(resolver, (with_payloads(one, payloads) for one in joined), existing)
        steps = plan_deploy(services, existing, prune=prune, tasks=tasks)
        runner = StepRunner(session, client, resolver, services, sent)
        waiter = DependencyWaiter(session, client, services, runner.flush_warnings, detach=detach, quiet=quiet)
        try:
            await runner.run(steps, waiter)
            if prune:
                await _remove_unused(session, client, name, desired, data)
            if not detach:
                session.out.flush()
                await wait_for_services(session, client, runner.changed, runner.kept, quiet=quiet)
        except SwarmError as error:
            rotated = [
                " ".join(key) for key, row in known.items() if key in payloads and payloads[key].payload != row.payload
            ]
            undone = () if error.retryable else await _rolled_back(client, name, runner.changed)
            report = failure_report(name, steps, sent, data=rotated, rolled_back=undone)
            raise SwarmError(
                error.code, error.message + report, retryable=error.retryable, reason=error.reason
            ) from error
        if not detach:
            await print_warnings(session, client, runner.changed)

    try:
        session.run(work)
    except click.Abort:
        if not sent:
            raise
        raise click.Abort(_INTERRUPTED_MESSAGE.format(name)) from None


async def _rolled_back(client: Client, name: str, changed: Sequence[Service]) -> list[str]:
    """Return the names of the changed services that have since been rolled back; none if that cannot be read."""
    versions = {service.id: service.spec_version for service in changed}
    try:
        services = await list_stack_services(client, name) if changed else []
    except SwarmError:  # the deploy's own error is the one to report
        return []
    newer = (one for one in services if one.spec_version > versions.get(one.id, one.spec_version))
    return [one.name for one in newer if one.origin is not None and one.origin.restored_from]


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
