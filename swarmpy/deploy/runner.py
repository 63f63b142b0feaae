"""The steps of a deploy: check, build, submit, follow."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING

from swarmpy.client.manager_check import require_current_managers
from swarmpy.compose.named_hosts import with_named_hosts
from swarmpy.compose.order import all_dependencies
from swarmpy.compose.plan import DeployAction, DeployStep, plan_deploy
from swarmpy.deploy.admission import data_roots
from swarmpy.deploy.checks import check_stack
from swarmpy.deploy.data import apply_data, list_data, unused_data, with_payloads
from swarmpy.deploy.databases import UnsavedDatabases
from swarmpy.deploy.follower import DeployFollower
from swarmpy.deploy.kept_images import KeptImages
from swarmpy.deploy.networks import create_networks, list_stack_networks, unused_networks
from swarmpy.deploy.outcome import DeploySummary
from swarmpy.deploy.packing.git import AUTHOR, SUBJECT, read_commit_field
from swarmpy.deploy.preparation import report_removals
from swarmpy.deploy.report import DeployOrigin, DeployOutcome, conclude, repeat_unset_variables, report_next_runs
from swarmpy.deploy.review import review_final
from swarmpy.deploy.rollout.urls import await_released_ports
from swarmpy.deploy.state import fetch_stack_state, list_stack_services
from swarmpy.deploy.table import report_table, table_rows
from swarmpy.errors import SwarmError
from swarmpy.model.deploys.deploy_run import DesiredService, StackObject
from swarmpy.model.deploys.stack_plan import PlanRequest
from swarmpy.model.workload.run_once import runs_once

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.convert import ConvertedStack
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.listener import DeployListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.cluster.cluster import Cluster
    from swarmpy.model.deploys.stack_deploy import DeployTicket, StackDeploy
    from swarmpy.model.workload.service import Service


class DeployRunner:
    """Runs one deploy.

    Nothing is changed before `_prepare`, and no service is changed before the deploy is submitted.
    """

    def __init__(self, listener: DeployListener, client: Client, cluster: Cluster, request: DeployRequest) -> None:
        self._listener, self._client, self._request = listener, client, request
        self._cluster = cluster
        self._resolver = request.resolver_factory(client)
        self._existing: Sequence[Service] = ()
        self._services: Sequence[StackService] = ()
        self._steps: list[DeployStep] = []
        self._rotated: list[str] = []  # the secrets and configs that got new data
        self._unread_images: set[str] = set()  # the services whose image's `VOLUME` paths no registry has given

    @cached_property
    def _kept(self) -> KeptImages:
        return KeptImages(self._listener, self._client, self._request, self._resolver)

    @cached_property
    def _databases(self) -> UnsavedDatabases:
        return UnsavedDatabases(self._listener, self._client, self._request.name)

    async def run(self) -> DeploySummary:
        listener, client, cluster = self._listener, self._client, self._cluster
        require_current_managers(cluster.feature_level)
        ticket = self._request.ticket or await client.deploys.steps.ticket()
        request = self._request = await check_stack(listener, client, cluster, self._request, self._resolver)
        built = await request.images.provide(client, request.desired)
        if request.take_over is not None:
            await request.take_over(client)
        self._listener.activity = "looking up the images, and storing networks, secrets and configs"
        summary, warnings, urls = "", list[str](), list[str]()
        try:
            with listener.console.cancel_on_sigterm():
                outcome = await self._carry_out(ticket, built)
            if not request.detach:
                await self._report_image_volumes()
                if not outcome.awaits_user:
                    self._listener.activity = "checking the routes"
                    await await_released_ports(listener.console, client, request.name, self._existing)
                origin = DeployOrigin(request.images.directory, request.environ, request.started_at)
                summary, warnings, urls = await conclude(listener, client, request.name, outcome, origin)
                await self._databases.inspect_after()
        except SwarmError:
            self._listener.close()
            self._databases.report_warnings()
            raise
        finally:
            self._listener.close()
            if self._steps:
                repeat_unset_variables(listener, request)
        report_next_runs(self._listener, [service.spec for service in self._services])
        if summary:
            self._listener.note(summary)
        for warning in (*warnings, *self._kept.notes):
            listener.warn(warning)
        self._databases.report_warnings()
        return DeploySummary(
            request.name,
            is_complete=not (request.detach or outcome.awaits_user),
            created=self._names(DeployAction.CREATE),
            updated=self._names(DeployAction.UPDATE, DeployAction.RETRY),
            unchanged=self._names(DeployAction.KEEP),
            removed=self._names(DeployAction.REMOVE),
            urls=tuple(urls),
        )

    def _names(self, *actions: DeployAction) -> tuple[str, ...]:
        return tuple(sorted(step.name for step in self._steps if step.action in actions))

    async def _carry_out(self, ticket: DeployTicket, built: ConvertedStack) -> DeployOutcome:
        request, deploys = self._request, self._client.deploys
        committed = await self._submit(await self._begin(ticket), built)
        follower = DeployFollower(self._listener, self._client, request.name, detach=request.detach, data=self._rotated)
        return await follower.follow(lambda show: deploys.follow(committed, detach=request.detach, show=show))

    async def _submit(self, begun: StackDeploy, built: ConvertedStack) -> StackDeploy:
        """Prepare and commit the deploy. If an error or the user stops that, report what it has changed."""
        request, steps, outcome = self._request, self._client.deploys.steps, list[str]()
        try:
            async with steps.staging(begun, outcome.append):
                with steps.writing(begun):
                    await self._prepare(built)
                    services, unused = await self._desired_services(), await self._unused_objects()
                return await steps.commit(
                    begun,
                    services,
                    prune=request.prune,
                    unused=unused,
                    skip_backup=request.no_backup,
                    allow_regressions=request.allow_regressions,
                )
        except SwarmError as error:
            if not (outcome and (error.retryable or self._rotated)):
                outcome.clear()
                raise
            message = f"{error.message}\n{outcome.pop()}"
            raise SwarmError(error.code, message, retryable=error.retryable, reason=error.reason) from error
        finally:
            for note in outcome:
                self._listener.console.add_interruption_note(note)

    async def _begin(self, ticket: DeployTicket) -> StackDeploy:
        """Register the deploy with the managers, before its first change.

        Raises OUT_OF_SEQUENCE if a deploy that was started later has already been registered.
        """
        request, images, subject, author = self._request, self._request.images, "", ""
        if images.source is not None:
            where = (images.directory, images.source.commit, images.environ)
            subject, author = await read_commit_field(*where, SUBJECT), await read_commit_field(*where, AUTHOR)
        return await self._client.deploys.steps.begin(
            request.name,
            ticket,
            [service.spec.name for service in request.desired.services],
            data=[declared.name for declared in request.data if declared.spec is not None],
            is_partial=bool(request.whole),
            source=images.source,
            subject=subject,
            author=author,
        )

    async def _prepare(self, built: ConvertedStack) -> None:
        """Create the networks, store the secrets and configs, and complete the services' specs."""
        listener, client, request, resolver = self._listener, self._client, self._request, self._resolver
        existing, tasks = await fetch_stack_state(client, request.name)
        stack = await self._kept.apply(built, existing)
        review = await review_final(listener, client, self._cluster, request, stack, existing, resolver)
        self._unread_images = {name for name, paths in review.image_volumes.items() if paths is None}
        known = await list_data(client, request.data)
        joined = await create_networks(listener, client, review.stack)
        own = {service.spec.name for service in (*joined, *(existing if request.whole else ()))}
        payloads = await apply_data(listener, client, request.data, known, sorted(own))
        declared = {(item.kind.noun, item.name) for item in request.data if not item.archive}
        self._rotated += (
            " ".join(key) for key, row in known.items() if key in declared and payloads[key].payload != row.payload
        )
        services = self._with_dependencies(
            await with_payloads(client, joined, request.data, payloads, existing), existing
        )
        self._services, self._existing = services, existing
        self._steps = await self._kept.pin_new_tasks(plan_deploy(services, existing, prune=request.prune, tasks=tasks))
        report_removals(listener, services, existing, prune=request.prune)
        await self._databases.inspect_before(self._steps)
        rows = table_rows(review.plan, services, self._kept).items()
        report_table(
            listener, request.name, {name: row for name, row in rows if review.plan.services[name].is_behavior_new}
        )

    async def _report_image_volumes(self) -> None:
        """Report the rows of the services in whose images only the nodes have found `VOLUME` paths."""
        client, stack = self._client, self._request.name
        known = {service.name: service.image_volumes for service in self._existing}
        stored = await list_stack_services(client, stack) if self._unread_images else ()
        found = {service.name for service in stored if set(service.image_volumes) - set(known.get(service.name, ()))}
        if names := sorted(found & self._unread_images):
            request = PlanRequest(stack, data_roots=data_roots(self._request), image_volumes=dict.fromkeys(names, ()))
            plan = await client.services.plan(request)
            report_table(self._listener, stack, table_rows(plan, self._services, self._kept))

    def _with_dependencies(self, services: list[StackService], existing: Sequence[Service]) -> list[StackService]:
        """Make each service depend on the services whose host names it mentions. Skip this in a partial deploy."""
        # A new service can retry until its database is up, unless it is a job that runs once.
        names = {service.name for service in existing}
        names.update(service.spec.name for service in services if runs_once(service.spec))
        return services if self._request.whole else with_named_hosts(services, names)

    async def _desired_services(self) -> list[DesiredService]:
        whole = self._request.whole
        declared = {service.short: service for service in whole or self._services}
        specs = {
            step.name: step.spec for step in self._steps if step.spec and step.action is not DeployAction.FREE_PORTS
        }
        # The managers cannot follow a chain of dependencies through a service that was not chosen.
        after = all_dependencies(whole) if whole else {service.short: service.after for service in self._services}
        return [
            DesiredService(
                specs[service.spec.name],
                tuple(declared[short].spec.name for short in after[service.short]),
                tuple(declared[short].spec.name for short in declared[service.short].after_healthy),
                await self._resolver.credentials(specs[service.spec.name]),
                service.source,
            )
            for service in self._services
        ]

    async def _unused_objects(self) -> list[StackObject]:
        client, request = self._client, self._request
        if not request.prune:
            return []
        networks = unused_networks(await list_stack_networks(client, request.name), request.desired)
        names = [*(("network", network.name) for network in networks), *sorted(await unused_data(client, request))]
        return [StackObject(noun, name) for noun, name in names]
