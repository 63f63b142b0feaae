"""A deploy whose changes the client makes itself, because a manager runs a release that cannot carry it out."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.deploy.data import remove_data, unused_data
from swarmpy.deploy.failure import describe_sites
from swarmpy.deploy.networks import list_stack_networks, remove_networks, unused_networks
from swarmpy.deploy.report import DeployOutcome
from swarmpy.deploy.runner import DeployRunner
from swarmpy.deploy.state import list_stack_services
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.legacy.dependencies import DependencyWaiter
from swarmpy.legacy.failure_report import failure_report
from swarmpy.legacy.ordering import DeployOrder
from swarmpy.legacy.rollouts import DeployRollouts
from swarmpy.legacy.steps import StepRunner
from swarmpy.model.update_defaults import has_new_image_for_data
from swarmpy.stack.plan import DeployAction, DeployStep

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.model.deploys import DeployTicket
    from swarmpy.model.service import Service
    from swarmpy.stack.convert import ConvertedStack
    from swarmpy.stack.order import StackService

_INTERRUPTED_MESSAGE: Final = (
    "Submitted changes continue in the background: see `swarmpy stack ps {}`. Deploy again to apply the rest."
)


class ClientDeploy(DeployRunner):
    """Submits the services one by one. It stops at a failure, and undoes nothing."""

    async def _carry_out(self, ticket: DeployTicket | None, built: ConvertedStack) -> DeployOutcome:
        listener, client = self._listener, self._client
        self._order = DeployOrder(client, None if ticket is None else await self._begin(ticket, is_staged=False))
        self._sent: list[DeployStep] = []
        self._rollouts = DeployRollouts(listener, client)
        self._runner = StepRunner(listener, client, self._cluster, self._resolver, self._rollouts, self._sent)
        try:
            async with self._order.writing():
                await self._prepare(built)
                await self._submit(self._services, self._steps, self._existing)
            return DeployOutcome() if self._request.detach else await self._wait()
        except SwarmError as error:
            raise await self._with_report(error, self._rotated) from error

    def _with_dependencies(self, services: list[StackService], existing: Sequence[Service]) -> list[StackService]:
        return services if self._request.detach else super()._with_dependencies(services, existing)

    async def _submit(
        self, services: Sequence[StackService], steps: Sequence[DeployStep], existing: Sequence[Service]
    ) -> None:
        listener, client, request = self._listener, self._client, self._request
        self._listener.activity = "submitting the changes"
        if not request.no_backup:
            await back_up_before_update(listener, client, steps, existing)
        declared, flush = request.whole or services, self._runner.flush_warnings
        waiter = DependencyWaiter(self._listener, self._rollouts, declared, steps, flush, detach=request.detach)
        awaited = waiter.awaited_by({service.spec.name for service in services})
        for service in existing:
            if service.name in awaited:
                self._runner.add_dependency(service)
        with listener.console.if_interrupted(_INTERRUPTED_MESSAGE.format(request.name)):
            await self._runner.run(services, steps, waiter)
        if request.prune:
            networks = unused_networks(await list_stack_networks(client, request.name), request.desired)
            await remove_networks(listener, client, networks)
            await remove_data(listener, client, await unused_data(client, request))

    async def _wait(self) -> DeployOutcome:
        with self._listener.console.if_interrupted(_INTERRUPTED_MESSAGE.format(self._request.name)):
            results = await self._rollouts.wait()
        if (later := await self._order.find_later()) is not None and later.has_won:
            raise later.error
        return DeployOutcome(self._runner.changed, self._rollouts.reachable, results)

    async def _with_report(self, error: SwarmError, rotated: Sequence[str]) -> SwarmError:
        """Return `error` extended by a report of what the deploy has changed and how to undo those changes."""
        name = self._request.name
        later, undone = None, list[str]()
        if not error.retryable:
            with contextlib.suppress(SwarmError):  # the deploy's own error is the one to report
                later = await self._order.find_later()
                undone = await _rolled_back(self._client, name, self._runner.changed)
        if later is not None and later.has_won:
            return later.error
        report = failure_report(
            name, self._steps, self._sent, data=rotated, rolled_back=undone, is_latest=later is None
        )
        if later is not None and error.code is not Code.OUT_OF_SEQUENCE:
            report += f"\nSince then, {later.deploy.summary}, so a rollback would undo that deploy."
        failed = self._rollouts.failed
        sites = await describe_sites(self._listener.console, self._client, name, failed) if failed else []
        return SwarmError(
            error.code, "\n".join((error.message, *sites)) + report, retryable=error.retryable, reason=error.reason
        )


async def back_up_before_update(
    listener: MessageListener, client: Client, steps: Sequence[DeployStep], existing: Sequence[Service]
) -> None:
    """Run all backups of a stack if the deploy changes third-party software, which may migrate the data.

    The client must do this, because older managers store no restore point before an update.
    """
    updates = {
        step.name: (step.service.spec, step.spec)
        for step in steps
        if step.service and step.spec and step.action is DeployAction.UPDATE
    }
    protected = {service.name for service in existing if service.spec.backup is not None}
    if not protected or not any(has_new_image_for_data(*specs) for specs in updates.values()):
        return
    backups = client.backups
    scheduled = {status.service for status in await backups.list() if status.schedule and status.target}
    for name in sorted(protected & scheduled):
        try:
            for status in await backups.wait(await backups.start(name)):
                if status.backup.error or status.latest is None:
                    raise precondition(f"the backup of {status.label} failed: {status.backup.error}")
                listener.echo(f"Backed up {status.label}: backup {status.latest.short_id} in {status.target}")
        except SwarmError as error:
            counts = (await client.services.get(name)).status
            if name not in updates or counts.running >= max(counts.desired, 1):
                raise precondition(f"{error.message}. Fix that and deploy again, or add --no-backup") from error
            listener.warn(f"Warning: {name} is down, so this deploy continues without its backup")


async def _rolled_back(client: Client, name: str, changed: Sequence[Service]) -> list[str]:
    """Return the names of the changed services that have since been rolled back."""
    versions = {service.id: service.spec_version for service in changed}
    services = await list_stack_services(client, name) if changed else []
    newer = (service for service in services if service.spec_version > versions.get(service.id, service.spec_version))
    return [service.name for service in newer if service.origin is not None and service.origin.restored_from]
