"""The steps of an adoption. worker/adoption/DESIGN.md has the order of events."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from swarmpy.client.manager_check import require_current_managers
from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.docker_addresses import stale_address_warnings
from swarmpy.deploy.adopt_compose import adopted_specs
from swarmpy.deploy.adopt_compose.guards import docker_names
from swarmpy.deploy.adopt_compose.images import ImageProvider
from swarmpy.deploy.adopt_compose.local_project import read_local_project, read_settings
from swarmpy.deploy.adopt_compose.peers import OVERRIDE, NetworkPeers
from swarmpy.deploy.adopt_compose.plan import AdoptionPlan, plan_adoption
from swarmpy.deploy.adopt_compose.start import (
    FirstStep,
    check_same_project,
    check_still_stopped,
    choose_project,
    choose_start,
)
from swarmpy.deploy.adopt_compose.undo import AdoptionUndo
from swarmpy.deploy.checks import check_stack
from swarmpy.deploy.console import format_effects
from swarmpy.deploy.discovery import check_discovery
from swarmpy.deploy.entry import run_deploy
from swarmpy.deploy.image_resolver import with_image
from swarmpy.deploy.packing.bind_mounts import bind_mounts
from swarmpy.deploy.packing.project_files import printable
from swarmpy.deploy.state import list_stack_services
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.access.users import Role, is_granted
from swarmpy.model.deploys import adoption as model
from swarmpy.model.deploys.port_rules import adoption_labels
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.states import Availability
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.util.aio.cancellation import race

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.listener import DeployListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.cluster.cluster import Cluster
    from swarmpy.model.cluster.node import Node

_ROW: Final = "adoption"


class AdoptionRunner:
    """One run of `stack deploy --adopt`: `prepare`, and then `rehearse` or `run`."""

    _cluster: Cluster
    _node: Node
    _project: model.ComposeProject
    _plan: AdoptionPlan
    _record: model.Adoption

    def __init__(self, listener: DeployListener, request: DeployRequest) -> None:
        self._listener, self._request = listener, request
        self.repeat = request.migration.command("--adopt", *([OVERRIDE] if request.migration.ignore_networks else ()))
        self._start = FirstStep.COPY
        self._has_record = False  # this command has stored the record
        self._may_be_copied = False  # this command has tried to store `copied_at`

    async def prepare(self, client: Client) -> FirstStep:
        """Choose the step to start at, and make the plan. This changes nothing."""
        request, options = self._request, self._request.migration
        self._cluster = await _check_swarm(client)
        stored = await client.adoptions.get(request.name)
        existing = await list_stack_services(client, request.name)
        volumes = dict.fromkeys(stored.volumes if stored else (), ())
        survey = await client.adoptions.survey(model.SurveyQuery(request.name, volumes=dict(volumes)))
        deploys = await client.deploys.list(request.name)
        has_succeeded = any(deploy.result is DeployResult.SUCCEEDED for deploy in deploys)
        self._start = choose_start(
            request.name, stored, survey, has_services=bool(existing), has_succeeded=has_succeeded
        )
        node_id = (await client.nodes.get(options.node)).id if options.node else ""
        if stored is not None and self._start is not FirstStep.COPY:
            check_same_project(stored, options.project, node_id)
        if self._start is FirstStep.DONE:
            return self._start
        if self._start is FirstStep.DEPLOY:
            assert stored is not None
            self._node = await client.nodes.get(stored.node_id)
            self._plan, self._record = AdoptionPlan(stored), stored
            project = await client.on_node(stored.node_id).adoptions.inspect(model.ProjectQuery(stored.project))
            check_still_stopped(stored, project)
            return self._start
        nodes = {node.id: node for node in await client.nodes.list()}
        names = [options.project] if options.project else options.projects
        # Resume with the project of the interrupted attempt, which may have stopped that project's containers.
        if stored is not None and not stored.copied_at and stored.node_id in nodes:
            names, node_id = [options.project or stored.project], node_id or stored.node_id
        name, self._node = choose_project(survey, nodes, names, node_id)
        await self._make_plan(client, name, stored)
        return self._start

    async def _make_plan(self, client: Client, name: str, stored: model.Adoption | None) -> None:
        stack, services, node = self._request.name, self._request.desired.services, self._node
        local = await asyncio.to_thread(read_local_project, self._request)
        named = {volume for service in services for volume in mounts_of(service.spec.task).volumes}
        binds = [bind for service in services for bind in bind_mounts(service)]
        query = model.ProjectQuery(
            name,
            volumes=tuple(docker_name for volume in named for docker_name in docker_names(volume, stack, [name])),
            images=tuple(image for service in services for image in local.docker_images(service, name)),
            paths=tuple(bind.source for bind in binds if not bind.mount.read_only),
        )
        self._project = await client.on_node(node.id).adoptions.inspect(query)
        plan = self._plan = plan_adoption(local, self._project, node, stored)
        self._record = plan.adoption
        survey = await client.adoptions.survey(model.SurveyQuery(stack, volumes=dict.fromkeys(plan.copies, ())))
        plan.errors += (
            f"the swarm already has a volume {volume}: delete it with `swarmpy stack rm --volumes {stack}` or "
            "`swarmpy volume rm`, or give the file's volume another name"
            for volume in sorted(survey.in_use)
        )
        if node.spec.availability is not Availability.ACTIVE:
            plan.errors.append(f"the node takes no tasks: run `swarmpy node update --availability active {node.name}`")
        await self._check_addresses(client)
        refusal = await self._check_peers(client)
        if plan.errors:
            heading = f"the Compose project {name} on node {node.name} cannot be adopted, so nothing was changed:"
            refusal.insert(0, "\n  ".join((heading, *map(printable, dict.fromkeys(plan.errors)))))
        if refusal:
            raise precondition("\n".join(refusal))

    async def _check_peers(self, client: Client) -> list[str]:
        """Return the lines of an error if the adoption would separate containers that share a Docker network."""
        request, options = self._request, self._request.migration
        peers = NetworkPeers(self._project, [network.name for network in request.desired.networks])
        if self._project.members is None:
            self._plan.warnings.append("the node's release cannot tell which containers share the project's networks")
        if not options.ignore_networks:
            self._plan.errors += peers.missing_networks(request.desired.services)
        if not peers.direct or options.prepare:
            return []
        if options.ignore_networks:
            self._plan.warnings.append(f"it is cut off from {peers.summary}, until that is adopted too")
            return []
        directory = adopted_specs.path_key(str(request.images.directory), request.working_directory)
        existing = {network.name for network in await client.networks.list()}
        return list(map(printable, peers.refusal(options.command, directory, existing)))

    async def _check_addresses(self, client: Client) -> None:
        """Check what moving the containers may break: trusted IP addresses, and a proxy's service discovery."""
        request, project, found = self._request, self._project, StackDiagnostics()
        own = (member for member in project.members or () if member.project == project.name)
        addresses = [address for member in own for address in member.addresses]
        files = await asyncio.to_thread(read_settings, request)
        self._plan.warnings += stale_address_warnings(request.desired, files, addresses, self._cluster.spec)
        await check_discovery(client, adopted_specs.on_node(request.desired, self._node.id).services, (), found)
        found.raise_if_any()

    def describe(self) -> str:
        record, plan = self._record, self._plan
        heading = f"Adopting the Compose project {record.project} on node {self._node.name} as stack {record.id} will:"
        if self._start is FirstStep.DEPLOY:
            step = "deploy the stack on the data that an earlier command has copied, without what Compose wrote since"
            return format_effects(heading, [step])
        running = ", ".join(container.name for container in record.containers if container.was_running)
        steps = [
            *([f"keep the images that Docker has for {', '.join(plan.images)}"] if plan.images else ()),
            *plan.steps,
            *([f"stop {running}, and copy the last changes"] if running else ()),
            "deploy the stack; Docker keeps its containers and data, and does not start them at boot",
        ]
        warnings = (f"Warning: {printable(warning)}" for warning in plan.warnings)
        return "\n".join((format_effects(heading, map(printable, steps)), *warnings))

    async def rehearse(self, client: Client) -> None:
        """Run only the steps that precede stopping the Compose project.

        The real adoption is then quick, and unlikely to be refused.
        """
        if self._start is FirstStep.COPY:
            await self._provide_images(client)
        request = await self._adopted_request(client)
        request = await check_stack(self._listener, client, self._cluster, request, request.resolver_factory(client))
        await request.images.provide(client, request.desired)

    async def run(self, client: Client) -> None:
        if self._start is FirstStep.COPY:
            await self._provide_images(client)
        undo = AdoptionUndo(self._listener, client, self._node.name, self.repeat)
        try:
            request = await self._adopted_request(client)
            await race(run_deploy(self._listener, client, request), undo.watch_tasks())
        except SwarmError as error:
            if self._start is FirstStep.COPY and not self._has_record:
                raise
            try:
                outcome = await undo.run(self._record, self._start, may_be_copied=self._may_be_copied)
            except SwarmError as second:
                outcome = (
                    f"The site may be DOWN, since the undo failed: {second.message}\nFix that, and run: {self.repeat}"
                )
            raise SwarmError(error.code, f"{error.message}\n{outcome}", retryable=False) from error
        self._listener.note(f"Docker still has the stopped project {self._record.project}, with its data from before.")

    async def _adopted_request(self, client: Client) -> DeployRequest:
        request, record = self._request, self._record
        directory = request.images.directory
        services = [
            adopted_specs.with_volumes(service, record.paths, directory) for service in request.desired.services
        ]
        images = adopted_specs.candidate_images(request, record)
        for service in services:
            if self._start is FirstStep.DEPLOY and service.short in images:
                adopted = with_image(service.spec, images[service.short].image)
                # A later image may have run on the data since it was copied. If so, keep that image.
                if last := (await client.services.check(adopted)).data_image:
                    images[service.short] = replace(images[service.short], image=last)
        desired = adopted_specs.with_images(dataclasses.replace(request.desired, services=services), images)
        desired = adopted_specs.with_container_names(adopted_specs.on_node(desired, record.node_id), record, ())
        labels = {service.spec.name: adoption_labels(service.spec) for service in services}
        desired = adopted_specs.with_labels(desired, labels)
        return dataclasses.replace(request, desired=desired, take_over=self._take_over)

    async def _provide_images(self, client: Client) -> None:
        """Make Docker's images of the project available to the node, and list them in the adoption record."""
        provider = ImageProvider(self._listener, client, self._request, self._node.id, self._show)
        images = await provider.provide(self._project, self._plan.images)
        services = self._request.desired.services
        by_name = {service.spec.name: images[service.short].image for service in services if service.short in images}
        replicas = tuple(replace(replica, image=by_name.get(replica.service, "")) for replica in self._record.replicas)
        self._record = replace(self._record, images=images, replicas=replicas)
        self._listener.remove_row(_ROW)

    async def _take_over(self, client: Client) -> None:
        """Stop the project and copy its data. The deploy calls this after its checks, and before its first change."""
        if self._start is FirstStep.DEPLOY:
            # The deploy already has its ticket, which records when it started. So if the managers abandon the copied
            # data after this check, they also refuse the deploy.
            if await client.adoptions.get(self._record.id) != self._record:
                raise SwarmError(Code.OUT_OF_SEQUENCE, model.GIVEN_UP_MESSAGE)
            return
        self._record = await client.adoptions.store(self._record)
        self._has_record = True
        takeover, copied_at = model.Takeover(self._record, tuple(self._plan.copies.values())), 0.0
        async with contextlib.aclosing(client.on_node(self._node.id).adoptions.take_over(takeover)) as steps:
            async for progress in steps:
                if not (copied_at := progress.copied_at):
                    self._show(progress.step)
        if not copied_at:
            raise SwarmError(
                Code.UNAVAILABLE, f"node {self._node.name} has not finished the copy of the Compose project's data"
            )
        self._may_be_copied = True
        self._record = await client.adoptions.store(replace(self._record, copied_at=copied_at))
        self._listener.set_row(_ROW, "Compose", "stopped and copied", is_done=True)

    def _show(self, step: str) -> None:
        self._listener.event(step)
        self._listener.set_row(_ROW, "Compose", step[0].lower() + step[1:])


async def _check_swarm(client: Client) -> Cluster:
    if not client.has_node and not is_granted((await client.users.whoami()).grants, Role.ADMIN, ""):
        raise SwarmError(Code.PERMISSION_DENIED, "--adopt stops containers outside the swarm: ask an admin to run it")
    cluster = (await client.cluster.get()).cluster
    require_current_managers(cluster.feature_level)
    return cluster
