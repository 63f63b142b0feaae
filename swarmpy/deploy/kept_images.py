"""The step of a deploy that leaves services on the images they have, although their tags have moved."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import TYPE_CHECKING, Final

import msgspec

from swarmpy.compose.diff.diff import replaces_tasks
from swarmpy.compose.diff.equivalence import normalize_image
from swarmpy.compose.plan import DeployAction, DeployStep
from swarmpy.compose.pull_policy import PullPolicy, effective_policy, has_followed, keeps_digest
from swarmpy.compose.refusals import deploy_error, locate
from swarmpy.compose.vanished_images import can_vanish
from swarmpy.compose.warning_format import join_words
from swarmpy.deploy.image_resolver import with_image
from swarmpy.deploy.node_images import digests_on_nodes
from swarmpy.deploy.state import task_nodes, vanished_warning
from swarmpy.errors import Code, Problem, SwarmError
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.spec.service_spec import IMAGE_LABEL
from swarmpy.model.spec.swarm_image import is_swarm_image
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

_FOLLOWED: Final = Problem(
    "task.container.image",
    "the tag has moved, and earlier deploys have followed it, but a service with data now keeps its image unless its "
    "file asks for the new one: add `pull_policy: always` to keep following the tag, or `pull_policy: missing` to stay",
)


@dataclass(frozen=True)
class _TagGroup:
    """The services of a stack's files that name one tag, including any that this deploy leaves out.

    Attributes:
        images: by short name, the image that a service has or, if it is new, that last ran on its data.
        owners: the short names of the services with data.
    """

    services: Sequence[StackService]
    images: Mapping[str, str]
    owners: Collection[str]

    @cached_property
    def policies(self) -> set[PullPolicy]:
        return {effective_policy(service.spec, service.pull_policy) for service in self.services}

    @property
    def stays_by_default(self) -> bool:
        return bool(self.owners) and self.policies == {PullPolicy.DEFAULT}

    def keeps(self, service: StackService, *, will_have_data: bool = False) -> bool:
        """Return whether a service stays. Data holds the group only once an image with this tag has run on it."""
        tag, images = service.spec.task.container.image, (self.images[short] for short in self.owners)
        has_data = will_have_data or any(is_swarm_image(image) or is_from_tag(image, tag) for image in images)
        return keeps_digest(service.spec, service.pull_policy, self.policies, has_data=has_data)

    def shared_image(self, tag: str) -> str:
        """Return the image for a service that joins the others; empty if none of them has one from the tag."""
        shorts = (*self.owners, *self.images)
        return next((self.images[short] for short in shorts if is_from_tag(self.images[short], tag)), "")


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
        self._groups: list[_TagGroup] = []
        self._unpinned: set[str] = set()  # the names of the services that keep a tag without a digest
        self._notes: dict[str, list[str]] = {}  # the names of the services that each note is about
        self._followers: list[StackService] = []  # the services that have followed their tag, and would now stay

    @property
    def notes(self) -> list[str]:
        """The lines about images that stay. A deploy prints them last, where the reader of a pipeline's log looks."""
        return [
            f"Note: {first}{f', like {join_words(others)},' if others else ''} {text}"
            for text, (first, *others) in self._notes.items()
        ]

    async def apply(self, stack: ConvertedStack, existing: Iterable[Service]) -> ConvertedStack:
        """Return the stack with the images that its services keep, and tell the resolver to skip those images.

        Raises:
            SwarmError: FAILED_PRECONDITION if a service that has followed its tag would stop doing so.
        """
        deployed, chosen = {service.name: service for service in existing}, {s.short: s for s in stack.services}
        await self._repeat_issues(stack, deployed)
        by_tag: dict[str, list[StackService]] = {}
        for service in (chosen.get(declared.short, declared) for declared in self._request.whole or stack.services):
            if _is_tag(named := service.spec.labels.get(IMAGE_LABEL, "")):
                by_tag.setdefault(normalize_image(named), []).append(service)
        self._groups = [self._read_group(services, deployed, chosen) for services in by_tag.values()]
        for group in self._groups:
            for service in (service for service in group.services if service.short in chosen):
                spec = await self._decide(service, deployed.get(service.spec.name), group)
                chosen[service.short] = replace(service, spec=spec)
        if errors := [error for service in self._followers for error in locate(service, [_FOLLOWED])]:
            raise deploy_error("", self._request.name, (), errors)
        return replace(stack, services=list(chosen.values()))

    def staying(self, with_data: Collection[str]) -> Iterator[str]:
        """Yield the names of the services that later deploys will leave on their image. Call `apply` first.

        Args:
            with_data: the names of the services that will have data, if only in a `VOLUME` of their image.
        """
        for group in self._groups:
            has_data = bool(group.owners) or any(service.spec.name in with_data for service in group.services)
            yield from (other.spec.name for other in group.services if group.keeps(other, will_have_data=has_data))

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

    def _read_group(
        self, services: Sequence[StackService], deployed: Mapping[str, Service], chosen: Collection[str]
    ) -> _TagGroup:
        images, owners = {}, []
        for service in services:
            image, has_data = "", bool(mounts_of(service.mounted_spec.task).written)
            if (before := deployed.get(service.spec.name)) is not None:
                image = before.spec.task.container.image
                has_data = has_data or bool(mounts_of(before.effective_spec.task).written)
            elif service.short in chosen and self._may_keep(service):
                image = service.data_image
                has_data = has_data or bool(image)
            images[service.short] = image
            owners += [service.short] if has_data else []
        return _TagGroup(services, images, owners)

    def _may_keep(self, service: StackService) -> bool:
        return _is_tag(service.spec.task.container.image) and not self._request.has_resolve_flag

    async def _decide(self, service: StackService, deployed: Service | None, group: _TagGroup) -> ServiceSpec:
        spec = service.spec
        if self._may_keep(service) and (image := await self._kept_image(service, deployed, group)):
            self._resolver.skip_lookup(spec.name)
            spec = with_image(spec, image)
        if not spec.has_file_defaults:
            return spec
        is_held = True  # a new service has not followed its tag, whether or not its image turns out to have a `VOLUME`
        if deployed is not None:
            is_asked = self._request.takes_new_images or deployed.spec.file_defaults.is_image_held
            is_held = is_asked and group.stays_by_default
        return spec.with_file_defaults(msgspec.structs.replace(spec.file_defaults, is_image_held=is_held))

    async def _kept_image(self, service: StackService, deployed: Service | None, group: _TagGroup) -> str:
        """Return the image that a service keeps; empty if it gets the one that the file names."""
        spec, keeps, old = service.spec, group.keeps(service), group.images[service.short]
        tag, is_owner = spec.task.container.image, service.short in group.owners
        if keeps and deployed and is_swarm_image(old) and deployed.spec.labels.get(IMAGE_LABEL) == tag:
            self._note(service, group, f"keeps its copy of {tag} in the swarm", "the registry's image")
            return old
        kept = "keeps its image" if deployed else "gets the image that last ran on its data"
        # A service with data that changes its tag asks for the latest image. That of the others may be a downgrade.
        if keeps and not is_from_tag(old, tag) and not (deployed and is_owner):
            old, kept = group.shared_image(tag), "gets the image of the other services with its tag"
        if not is_from_tag(old, tag) or not (keeps or (deployed and "@" in old)):
            return ""
        latest = await self._resolver.latest(tag)
        if "@" not in old:
            if isinstance(latest, str):  # an image that no registry has was loaded by hand, and may be replaced so
                self._unpinned.add(spec.name)
                state = f"has no digest, so it is unknown whether a newer {tag} exists"
                self._note(service, group, state, "the current one")
            return old
        if isinstance(latest, str) and await self._resolver.is_same_image(spec, old, latest):
            return old
        is_held_back = isinstance(latest, str) and is_owner and group.stays_by_default
        if is_held_back and deployed and has_followed(tag, await self._client.services.history(deployed.id)):
            self._followers.append(service)
        may_have_vanished = keeps if isinstance(latest, str) else latest.code is Code.NOT_FOUND
        if may_have_vanished and await self._resolver.has_vanished(old):
            command = self._upgrade_command(service, group)
            self._listener.warn(await vanished_warning(self._client, with_image(spec, old), deployed, command))
        elif keeps and isinstance(latest, SwarmError):
            self._listener.warn_once(f"Note: it is unknown whether a newer {tag} exists: {latest.message}")
        elif keeps and isinstance(latest, str):
            self._note(service, group, f"{kept}, but a newer {tag} exists ({latest.partition('@')[2][:19]})", "it")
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

    def _note(self, service: StackService, group: _TagGroup, state: str, what: str) -> None:
        edit = "; to always take it, set `pull_policy: always`" if group.stays_by_default else ""
        text = f"{state}; to take {what}, run `{self._upgrade_command(service, group)}`{edit}"
        self._notes.setdefault(text, []).append(service.spec.name)

    def _upgrade_command(self, service: StackService, group: _TagGroup) -> str:
        """Return the command that moves a service with the others of its tag, except those that ask to stay."""
        moving = (other for other in group.services if other is service or other.pull_policy is not PullPolicy.MISSING)
        return self._request.upgrade_command(*(other.short for other in moving))


def _is_tag(image: str) -> bool:
    return bool(image) and "@" not in image and not is_swarm_image(image)
