"""Images for a stack's services that have a `build` key. Without `--build`, a service keeps its last built image."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from swarmpy.compose.configs_secrets import SECRET
from swarmpy.compose.files.paths import is_remote_context
from swarmpy.compose.warning_format import join_words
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

        images, services = desired.images, {service.short: service for service in desired.services}
        # Read the Git state before the build, so that files changed during the build do not mark the image as dirty.
        sources = [await self._source(image) for image in images]
        specs = {service.short: service.spec for service in (*self.whole, *desired.services)}
        secrets = [item for item in desired.data if item.kind is SECRET and not item.archive]
        build = StackBuild(self.listener, self.environ, client, self.stack, images, specs, secrets)
        deployed = await self._deployed(client, desired)
        built = await build.run(services, deployed, self.builder, upload=self.upload, quiet=self.quiet)
        return {
            short: _with_image(services[short], *built[image.name], source)
            for image, source in zip(images, sources, strict=True)
            for short in image.services
            if short in services
        }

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
                    task, database = last.task, last.labels.get(DATABASE_LABEL, "")
                    kept[short] = _with_image(service, task.container.image, task.placement.platforms, database)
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


def _with_image(
    service: StackService,
    image: str,
    platforms: tuple[str, ...] = (),
    database: str = "",
    source: SourceRevision | None = None,
) -> StackService:
    task = service.spec.task
    task = msgspec.structs.replace(
        task,
        container=msgspec.structs.replace(task.container, image=image),
        placement=msgspec.structs.replace(task.placement, platforms=platforms),
    )
    labels = service.spec.labels | ({DATABASE_LABEL: database} if database else {})
    return replace(service, spec=msgspec.structs.replace(service.spec, task=task, labels=labels), source=source)
