"""The step of a deploy that leaves services on the images they have, although their tags have moved."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.compose.diff.diff import replaces_tasks
from swarmpy.compose.plan import DeployAction, DeployStep
from swarmpy.compose.pull_policy import keeps_digest
from swarmpy.compose.vanished_images import can_vanish
from swarmpy.deploy.image_resolver import with_image
from swarmpy.deploy.node_images import digests_on_nodes
from swarmpy.deploy.state import task_nodes, vanished_warning
from swarmpy.errors import Code, SwarmError
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.spec.service_spec import IMAGE_LABEL
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.model.storage.engines import is_official
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.registry.reference import is_from_tag, parse_reference

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.convert import ConvertedStack
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.image_resolver import ServiceImageResolver
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.spec.service_spec import ServiceSpec
    from swarmpy.model.workload.service import Service


class KeptImages:
    """Decides which services of a deploy keep their current image, by the rules in `swarmpy.compose.pull_policy`.

    Those rules do not apply if the user has passed `--resolve-image`.
    """

    def __init__(
        self,
        listener: MessageListener,
        client: Client,
        request: DeployRequest,
        resolver: ServiceImageResolver,
    ) -> None:
        self._listener, self._client = listener, client
        self._request, self._resolver = request, resolver
        self._unpinned: set[str] = set()  # the names of the services that keep a tag without a digest

    async def apply(self, stack: ConvertedStack, existing: Iterable[Service]) -> ConvertedStack:
        """Return the stack with the images that its services keep, and tell the resolver to skip those images."""
        deployed, services = {service.name: service for service in existing}, []
        await self._repeat_issues(stack, deployed)
        if self._request.has_resolve_flag:
            return stack
        for service in stack.services:
            if image := await self._kept_image(service, deployed.get(service.spec.name)):
                self._resolver.skip_lookup(service.spec.name)
            services.append(replace(service, spec=with_image(service.spec, image)) if image else service)
        return replace(stack, services=services)

    async def pin_new_tasks(self, steps: Iterable[DeployStep]) -> list[DeployStep]:
        """Pin each kept tag without a digest to the nodes' digest, if the deploy replaces the service's tasks anyway.

        Without a digest, a node would pull the tag's current image for the new tasks. Pinning the tag any earlier would
        restart the service.
        """
        pinned = []
        for step in steps:
            spec, service = step.spec, step.service
            is_written = step.name in self._unpinned and step.action in (DeployAction.CREATE, DeployAction.UPDATE)
            if is_written and spec is not None and (service is None or replaces_tasks(service.spec, spec)):
                pinned.append(replace(step, spec=await self._with_local_digest(spec, service)))
            else:
                pinned.append(step)
        return pinned

    async def _kept_image(self, service: StackService, deployed: Service | None) -> str:
        """Return the image that a service keeps; empty if it gets the one that the file names."""
        spec = service.spec
        tag = spec.task.container.image
        if not tag or "@" in tag or is_swarm_image(tag):
            return ""
        has_data = deployed is None or any(
            mounts_of(version.task).written for version in (service.mounted_spec, deployed.effective_spec)
        )
        keeps = keeps_digest(tag, service.pull_policy, has_data=has_data)
        if deployed is None:
            old = (await self._client.services.check(spec)).data_image if keeps else ""
        else:
            old = deployed.spec.task.container.image
        if keeps and deployed and is_swarm_image(old) and deployed.spec.labels.get(IMAGE_LABEL) == tag:
            self._note(service, f"keeps its copy of {tag} in the swarm", "the registry's image")
            return old
        if not is_from_tag(old, tag) or not (keeps or "@" in old):
            return ""
        if "@" not in old:
            # Pin only official images. Any other image may have been loaded on the nodes by hand, and may be replaced
            # there.
            if is_official(tag):
                self._unpinned.add(spec.name)
                self._note(service, f"has no digest, so it is unknown whether a newer {tag} exists", "the current one")
            return old
        latest = await self._resolver.latest(tag)
        if isinstance(latest, str) and await self._resolver.is_same_image(spec, old, latest):
            return old
        may_have_vanished = keeps if isinstance(latest, str) else latest.code is Code.NOT_FOUND
        if may_have_vanished and await self._resolver.has_vanished(old):
            command = self._request.upgrade_command(service.short)
            self._listener.warn(await vanished_warning(self._client, with_image(spec, old), deployed, command))
        elif keeps and isinstance(latest, SwarmError):
            self._listener.warn_once(f"Note: it is unknown whether a newer {tag} exists: {latest.message}")
        elif keeps:
            kept = "keeps its image" if deployed else "gets the image that last ran on its data"
            self._note(service, f"{kept}, but a newer {tag} exists", "it")
        return old if keeps else ""

    async def _repeat_issues(self, stack: ConvertedStack, deployed: Mapping[str, Service]) -> None:
        """Warn if the deploy keeps an image digest that the leader has reported as gone from its registry.

        This covers digests that are kept without a lookup: the Compose file names the digest, or `--resolve-image`
        leaves it unchanged.
        """
        unchanged = set()
        for spec in (service.spec for service in stack.services if service.spec.name in deployed):
            before = deployed[spec.name].spec
            old = before.task.container.image
            resolved = await self._resolver.resolve(spec, before) if self._request.has_resolve_flag else spec
            if can_vanish(old) and resolved.task.container.image == old:
                unchanged.add(spec.name)
        if unchanged:
            for issue in await self._client.cluster.issues():
                if issue.condition == Condition.IMAGE_VANISHED and issue.name in unchanged:
                    self._listener.warn(f"Warning: {issue.name}: {issue.cause}; {issue.fix}")

    async def _with_local_digest(self, spec: ServiceSpec, deployed: Service | None) -> ServiceSpec:
        tag = spec.task.container.image
        nodes = (await task_nodes(self._client, [deployed])).get(spec.name) if deployed else None
        digests = await digests_on_nodes(self._client, tag, nodes)
        if len(digests) == 1:
            return with_image(spec, replace(parse_reference(tag), digest=digests.pop()).familiar())
        self._listener.warn(
            f"Warning: {spec.name}: the digest that it ran is unknown, so its new tasks get the current {tag}"
        )
        return await self._resolver.pin(spec)

    def _note(self, service: StackService, state: str, what: str) -> None:
        command = self._request.upgrade_command(service.short)
        self._listener.warn(f"Note: {service.spec.name} {state}; to take {what}, run `{command}`")
