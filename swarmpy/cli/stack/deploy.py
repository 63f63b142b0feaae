"""`swarmpy stack deploy`: check, build, apply, wait."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import click

from swarmpy.cli.rollout.group import RolloutGroup
from swarmpy.cli.rollout.urls import route_warnings
from swarmpy.cli.service.wait import print_next_step, print_warnings
from swarmpy.cli.stack.admission import admit_stack
from swarmpy.cli.stack.checks import check_stack
from swarmpy.cli.stack.compose_defaults import apply_compose_defaults
from swarmpy.cli.stack.data import apply_data, list_data, remove_data, unused_data, with_payloads
from swarmpy.cli.stack.dependencies import DependencyWaiter
from swarmpy.cli.stack.networks import create_networks, list_stack_networks, remove_networks, unused_networks
from swarmpy.cli.stack.ordering import DeployOrder
from swarmpy.cli.stack.preparation import drop_disallowed_settings, keep_deployed_protection
from swarmpy.cli.stack.report import describe_sites, repeat_unset_variables, summarize
from swarmpy.cli.stack.state import fetch_stack_state, list_stack_services
from swarmpy.cli.stack.steps import StepRunner
from swarmpy.errors import Code, SwarmError
from swarmpy.stack.failure_report import failure_report
from swarmpy.stack.named_hosts import with_named_hosts
from swarmpy.stack.plan import DeployStep, plan_deploy

if TYPE_CHECKING:
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.cli.stack.request import DeployRequest
    from swarmpy.client import Client
    from swarmpy.model.cluster import Cluster
    from swarmpy.model.service import Service
    from swarmpy.stack.convert import ConvertedStack

_INTERRUPTED_MESSAGE: Final = (
    "Submitted changes continue in the background: see `swarmpy stack ps {}`. Deploy again to apply the rest."
)


def deploy_stack(board: StatusBoard, request: DeployRequest) -> None:
    """Deploy a stack and, unless detached, wait for it to converge.

    Raises:
        SwarmError: a step failed, or a service cannot converge. Nothing is undone; the message says what changed.
    """
    sent: list[DeployStep] = []

    async def work(client: Client) -> None:
        cluster = (await client.cluster.get()).cluster
        await _StackDeploy(board, client, cluster, request, sent).run()

    try:
        board.session.run(work)
    except click.Abort:
        if not sent:
            raise
        raise click.Abort(_INTERRUPTED_MESSAGE.format(request.name)) from None


class _StackDeploy:
    """One deploy. Only `_apply` changes the stack.

    Args:
        sent: gets each step once the managers have accepted it.
    """

    def __init__(
        self, board: StatusBoard, client: Client, cluster: Cluster, request: DeployRequest, sent: list[DeployStep]
    ) -> None:
        self._board, self._session, self._client, self._request = board, board.session, client, request
        self._cluster = cluster
        self._resolver = request.resolver_factory(client)
        self._order = DeployOrder(client)
        self._sent = sent
        self._steps: list[DeployStep] = []
        self._rotated: list[str] = []  # the secrets and configs that got new data
        self._rollouts = RolloutGroup(board, client)
        self._runner = StepRunner(board, client, cluster, self._resolver, self._rollouts, sent)

    async def run(self) -> None:
        await self._order.take_ticket(self._cluster)
        await self._check()
        built = await self._build()
        self._board.activity = "submitting the changes"
        await self._order.begin(self._request)
        try:
            async with self._order.writing():
                await self._apply(built)
            summary, warnings = ("", []) if self._request.detach else await self._wait()
        except SwarmError as error:
            raise await self._with_report(error) from error
        finally:
            self._board.close()
            if self._sent:
                repeat_unset_variables(self._session, self._request)
        if summary:
            self._board.note(summary)
        for warning in warnings:
            self._session.warn(warning)

    async def _check(self) -> None:
        self._request = await check_stack(self._session, self._client, self._cluster, self._request, self._resolver)

    async def _build(self) -> ConvertedStack:
        """Return the stack with an image for each service, after building and uploading those that need it."""
        return await self._request.images.provide(self._client, self._cluster, self._request.desired)

    async def _apply(self, built: ConvertedStack) -> None:
        """Submit the networks, then the secrets and configs, then the services in the order of their dependencies."""
        session, client, request, resolver = self._session, self._client, self._request, self._resolver
        existing, tasks = await fetch_stack_state(client, request.name)
        completed = await apply_compose_defaults(self._cluster, resolver, built, existing)
        completed = keep_deployed_protection(session, completed, existing)
        admitted = await admit_stack(
            session, client, request.name, completed, request.data, existing, resolver, prune=request.prune
        )
        known = await list_data(client, request.data)
        joined = await create_networks(session, client, await drop_disallowed_settings(session, client, admitted))
        own = {one.spec.name for one in (*joined, *(existing if request.whole else ()))}
        payloads = await apply_data(session, client, request.data, known, sorted(own))
        declared = {(one.kind.noun, one.name) for one in request.data if not one.archive}
        self._rotated = [
            " ".join(key) for key, row in known.items() if key in declared and payloads[key].payload != row.payload
        ]
        services = [with_payloads(one, payloads) for one in joined]
        if not request.detach and not request.whole:
            services = with_named_hosts(services, {one.name for one in existing if one.has_safe_defaults})
        self._steps = plan_deploy(services, existing, prune=request.prune, tasks=tasks)
        waiter = DependencyWaiter(
            self._board,
            self._rollouts,
            request.whole or services,
            self._steps,
            self._runner.flush_warnings,
            detach=request.detach,
        )
        awaited = waiter.awaited_by({one.spec.name for one in services})
        for service in (one for one in existing if one.name in awaited):
            self._runner.add_dependency(service)
        await self._runner.run(services, self._steps, waiter)
        if request.prune:
            await self._remove_unused()

    async def _remove_unused(self) -> None:
        session, client, request = self._session, self._client, self._request
        networks = unused_networks(await list_stack_networks(client, request.name), request.desired)
        await remove_networks(session, client, networks)
        await remove_data(session, client, await unused_data(client, request))

    async def _wait(self) -> tuple[str, list[str]]:
        """Wait for the services. Return the summary (empty if an update waits for the user) and the URLs' warnings."""
        results = await self._rollouts.wait()
        if (later := await self._order.find_later()) is not None and later.has_won:
            raise later.error
        await print_warnings(self._session, self._client, self._runner.changed)
        for progress in results:
            print_next_step(self._session, progress)
        services = self._rollouts.reachable
        self._board.activity = "checking the routes"
        warnings = await route_warnings(self._session, self._client, services)
        if self._request.quiet or any(progress.awaits for progress in results):
            return "", warnings
        return await summarize(self._board, self._client, self._request, services, self._runner.changed), warnings

    async def _with_report(self, error: SwarmError) -> SwarmError:
        """Return the error with a report on what the deploy has changed, and how to undo it."""
        name = self._request.name
        later, undone = None, list[str]()
        if not error.retryable:
            with contextlib.suppress(SwarmError):  # the deploy's own error is the one to report
                later = await self._order.find_later()
                undone = await _rolled_back(self._client, name, self._runner.changed)
        if later is not None and later.has_won:
            return later.error
        report = failure_report(
            name, self._steps, self._sent, data=self._rotated, rolled_back=undone, is_latest=later is None
        )
        if later is not None and error.code is not Code.OUT_OF_SEQUENCE:
            report += f"\nSince then, {later.deploy.summary}, so a rollback would undo that deploy."
        failed = self._rollouts.failed
        sites = await describe_sites(self._session, self._client, name, failed) if failed else []
        return SwarmError(
            error.code, "\n".join((error.message, *sites)) + report, retryable=error.retryable, reason=error.reason
        )


async def _rolled_back(client: Client, name: str, changed: Sequence[Service]) -> list[str]:
    """Return the names of the changed services that have since been rolled back."""
    versions = {service.id: service.spec_version for service in changed}
    services = await list_stack_services(client, name) if changed else []
    newer = (one for one in services if one.spec_version > versions.get(one.id, one.spec_version))
    return [one.name for one in newer if one.origin is not None and one.origin.restored_from]
