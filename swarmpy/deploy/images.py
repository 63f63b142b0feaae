"""Images for a stack's services that have a `build` key. Without `--build`, a service keeps its last built image."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from swarmpy.compose.configs_secrets import SECRET
from swarmpy.compose.files.paths import is_remote_context
from swarmpy.compose.warning_format import join_words
from swarmpy.deploy.member_builds import BUILD_LABEL, build_label, inputs_digest
from swarmpy.deploy.packing.git import read_revision
from swarmpy.deploy.state import list_stack_services
from swarmpy.model.spec.service_spec import IMAGE_LABEL
from swarmpy.model.spec.swarm_image import is_swarm_image, repository
from swarmpy.model.storage.engines import DATABASE_LABEL

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.builds import StackImage
    from swarmpy.compose.convert import ConvertedStack
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.listener import DeployListener
    from swarmpy.model.spec.service_spec import ServiceSpec
    from swarmpy.model.workload.service import SourceRevision

_PLACEHOLDER: Final = f"@sha256:{'0' * 64}"


@dataclass(frozen=True)
class StackImages:
    """Sets the images and Git commits of a stack's services.

    Attributes:
        directory: the directory of the stack file.
        builder: the value of `--builder`.
        upload: False for a plan, which only computes the references that new images would have.
        source: the commit of `directory`.
        whole: all services of the files, if the user has chosen only some. The other services may share an image with
            the chosen services.
    """

    listener: DeployListener
    environ: Mapping[str, str] = field(repr=False)
    stack: str
    directory: Path
    build: bool
    builder: str | None
    upload: bool
    quiet: bool
    source: SourceRevision | None = None
    whole: Sequence[StackService] = ()

    async def expect(self, client: Client, desired: ConvertedStack) -> ConvertedStack:
        """Return the stack as `provide` would, but with placeholders for images that are not built yet.

        The deploy's checks use this result, since they run before the build.
        """
        unbuilt = {short: image.name for image in desired.images for short in image.services}
        kept = await self._keep(client, desired) if unbuilt and not self.build else {}

        def expected(service: StackService) -> StackService:
            if service.short in kept or service.short not in unbuilt:
                return kept.get(service.short, service)
            if service.spec.task.container.image and not self.build:
                return service
            return _with_image(service, f"{repository(self.stack, unbuilt[service.short])}{_PLACEHOLDER}")

        return replace(desired, services=list(map(expected, desired.services)))

    async def provide(self, client: Client, desired: ConvertedStack) -> ConvertedStack:
        """Return the stack with an image for each service. Every image is uploaded before any service changes.

        Raises:
            SwarmError: a build or an upload failed.
        """
        provided: dict[str, StackService] = {}
        if desired.images:
            provided = await (self._build(client, desired) if self.build else self._keep(client, desired))
        elif self.build:
            self.listener.warn("Warning: --build has no effect: no service has a build")
        if provided and not self.build and not self.quiet:
            self.listener.warn(f"Keeping the last image of {join_words(list(provided))}: add --build to build again")
        services = [provided.get(service.short) or replace(service, source=self.source) for service in desired.services]
        return replace(desired, services=services)

    async def _deployed(self, client: Client, desired: ConvertedStack) -> dict[str, ServiceSpec]:
        """Return the deployed specs of the files' services, by short name."""
        by_name = {service.name: service.spec for service in await list_stack_services(client, self.stack)}
        return {
            service.short: by_name[service.spec.name]
            for service in self.whole or desired.services
            if service.spec.name in by_name
        }

    async def _build(self, client: Client, desired: ConvertedStack) -> dict[str, StackService]:
        from swarmpy.deploy.build import StackBuild  # its imports would slow down every other deploy

        services = {service.short: service for service in desired.services}
        deployed = await self._deployed(client, desired)
        inputs = await self._read_inputs(client, desired)
        images: list[StackImage] = []
        provided: dict[str, StackService] = {}
        for image in desired.images:
            if last := await self._built_before(client, image, inputs[image.name], deployed):
                self.listener.event(f"Image {image.name} is kept, as its build files are unchanged; --pull rebuilds it")
                provided |= {k: _with_image_of(services[k], last) for k in image.services if k in services}
            else:
                images.append(image)
        if not images:
            return provided
        # Read the Git state before the build, so that files changed during the build do not mark the image as dirty.
        sources = [await self._source(image) for image in images]
        specs = {service.short: service.spec for service in (*self.whole, *desired.services)}
        secrets = [item for item in desired.data if item.kind is SECRET and not item.archive]
        build = StackBuild(self.listener, self.environ, client, self.stack, images, specs, secrets)
        built = await build.run(services, deployed, self.builder, upload=self.upload, quiet=self.quiet)
        for image, source in zip(images, sources, strict=True):
            reference, platforms, database = built[image.name]
            labels = {DATABASE_LABEL: database, BUILD_LABEL: build_label(inputs[image.name], reference)}
            for short in services.keys() & image.services:
                provided[short] = _with_image(services[short], reference, platforms, labels, source)
        return provided

    async def _read_inputs(self, client: Client, desired: ConvertedStack) -> dict[str, str]:
        """Return the `inputs_digest` of each image, by name."""
        services, nodes = {s.short: s for s in (*self.whole, *desired.services)}, await client.nodes.list()
        return {
            image.name: await asyncio.to_thread(inputs_digest, image, desired.images, services, nodes)
            for image in desired.images
        }

    async def _built_before(
        self, client: Client, image: StackImage, inputs: str, deployed: Mapping[str, ServiceSpec]
    ) -> ServiceSpec | None:
        """Return a deployed spec whose image was built from `inputs`, if the swarm still has that image."""
        if not inputs or image.build.pull or image.build.no_cache:
            return None
        available = {stored.id for stored in await client.swarm_images.available(self.stack)}
        for spec in (deployed[short] for short in image.services if short in deployed):
            reference = spec.task.container.image
            if reference in available and spec.labels.get(BUILD_LABEL) == build_label(inputs, reference):
                return spec
        return None

    async def _source(self, image: StackImage) -> SourceRevision | None:
        context = image.build.context
        return None if is_remote_context(context) else await read_revision(Path(context), self.environ)

    async def _keep(self, client: Client, desired: ConvertedStack) -> dict[str, StackService]:
        """Return the services that keep an image from an earlier build.

        No Git commit is set for them, so the managers keep the commit of that build.
        """
        services, deployed = (
            {service.short: service for service in desired.services},
            await self._deployed(client, desired),
        )
        kept: dict[str, StackService] = {}
        for image in desired.images:
            for service in (services[short] for short in image.services if short in services):
                # A new service takes the image of another one with the same build.
                short = service.short
                candidates = (short,) if short in deployed else image.services
                last = next((deployed[k] for k in candidates if k in deployed and _keeps(service, deployed[k])), None)
                if last is not None:
                    kept[short] = _with_image_of(service, last)
                elif not service.spec.task.container.image and (
                    pushed := await self._latest_upload(client, image.name)
                ):
                    kept[short] = _with_image(service, pushed)
        return kept

    async def _latest_upload(self, client: Client, name: str) -> str:
        return next((image.id for image in await client.swarm_images.available(self.stack) if image.name == name), "")


def has_placeholder(service: StackService) -> bool:
    """Return whether `StackImages.expect` has given a service a placeholder, because its image is not built."""
    return service.spec.task.container.image.endswith(_PLACEHOLDER)


def _keeps(service: StackService, deployed: ServiceSpec) -> bool:
    """Return whether a service keeps the deployed image.

    It does if the file has no `image`, or if the deployed image was built under the name that `image` gives.
    """
    named = service.spec.task.container.image
    return not named or (is_swarm_image(deployed.task.container.image) and deployed.labels.get(IMAGE_LABEL) == named)


def _with_image_of(service: StackService, deployed: ServiceSpec) -> StackService:
    labels = {name: deployed.labels.get(name, "") for name in (DATABASE_LABEL, BUILD_LABEL)}
    return _with_image(service, deployed.task.container.image, deployed.task.placement.platforms, labels)


def _with_image(
    service: StackService,
    image: str,
    platforms: tuple[str, ...] = (),
    image_labels: Mapping[str, str] | None = None,
    source: SourceRevision | None = None,
) -> StackService:
    task = service.spec.task
    task = msgspec.structs.replace(
        task,
        container=msgspec.structs.replace(task.container, image=image),
        placement=msgspec.structs.replace(task.placement, platforms=platforms),
    )
    labels = service.spec.labels | {name: value for name, value in (image_labels or {}).items() if value}
    return replace(service, spec=msgspec.structs.replace(service.spec, task=task, labels=labels), source=source)
