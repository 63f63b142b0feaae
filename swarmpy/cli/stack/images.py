"""The images of a stack's services that have a `build`: new ones with `--build`, and otherwise their last ones."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from swarmpy.cli.flags.values import usage_error
from swarmpy.client import ServiceFilter
from swarmpy.errors import precondition
from swarmpy.model import features
from swarmpy.model.spec import STACK_LABEL
from swarmpy.model.swarm_image import is_swarm_image, repository
from swarmpy.shipping.git import read_revision
from swarmpy.spec_diff.equivalence import IMAGE_LABEL
from swarmpy.stack.files.paths import is_remote_context
from swarmpy.stack.warning_format import join_words

if TYPE_CHECKING:
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.cli.session import Session
    from swarmpy.client import Client
    from swarmpy.model.service import SourceRevision
    from swarmpy.model.spec import ServiceSpec
    from swarmpy.stack.builds import StackImage
    from swarmpy.stack.convert import ConvertedStack
    from swarmpy.stack.order import StackService

_PLACEHOLDER_DIGEST: Final = f"sha256:{'0' * 64}"


@dataclass(frozen=True)
class StackImages:
    """Sets the images and Git commits of a stack's services.

    Attributes:
        directory: that of the stack file.
        builder: the value of `--builder`.
        upload: False for a plan, which only computes the references that new images would have.
    """

    board: StatusBoard
    stack: str
    directory: Path
    build: bool
    builder: str | None
    upload: bool
    quiet: bool

    @property
    def session(self) -> Session:
        return self.board.session

    def __post_init__(self) -> None:
        if self.builder and not self.build:
            raise usage_error("--builder needs --build")

    async def expect(self, client: Client, desired: ConvertedStack) -> ConvertedStack:
        """Return the stack as `provide` will, for checks, but with a placeholder for each image that it will build."""
        if not self.build:
            return await replace(self, quiet=True).provide(client, desired)
        placeholders = {
            short: f"{repository(self.stack, image.name)}@{_PLACEHOLDER_DIGEST}"
            for image in desired.images
            for short in image.services
        }
        services = [
            _with_image(one, placeholders[one.short], (), None) if one.short in placeholders else one
            for one in desired.services
        ]
        return replace(desired, services=services)

    async def provide(self, client: Client, desired: ConvertedStack) -> ConvertedStack:
        """Return the stack with an image for each service. Every image is uploaded before any service changes.

        Raises:
            SwarmError: a build or an upload failed, or a service has no image.
        """
        source = await read_revision(self.directory, self.session.environ)
        services = {one.short: replace(one, source=source) for one in desired.services}
        if desired.images:
            listed = await client.services.list(ServiceFilter(labels={STACK_LABEL: self.stack}))
            by_name = {one.service.name: one.service.spec for one in listed}
            deployed = {short: by_name[one.spec.name] for short, one in services.items() if one.spec.name in by_name}
            provide = self._build if self.build else self._keep
            services |= await provide(client, desired.images, services, deployed)
        elif self.build:
            self.session.warn("Warning: --build has no effect: no service has a build")
        return replace(desired, services=list(services.values()))

    async def _build(
        self,
        client: Client,
        images: Sequence[StackImage],
        services: Mapping[str, StackService],
        deployed: Mapping[str, ServiceSpec],
    ) -> dict[str, StackService]:
        from swarmpy.cli.stack.build import StackBuild  # its imports would slow down every other deploy

        # Before the build, so that a dirty tree is not blamed on what happens meanwhile.
        sources = [await self._source(image) for image in images]
        build = StackBuild(self.board, client, self.stack, images, {k: one.spec for k, one in services.items()})
        built = await build.run(deployed, self.builder, upload=self.upload, quiet=self.quiet)
        return {
            short: _with_image(services[short], *built[image.name], source)
            for image, source in zip(images, sources, strict=True)
            for short in image.services
        }

    async def _source(self, image: StackImage) -> SourceRevision | None:
        context = image.build.context
        return None if is_remote_context(context) else await read_revision(Path(context), self.session.environ)

    async def _keep(
        self,
        client: Client,
        images: Sequence[StackImage],
        services: Mapping[str, StackService],
        deployed: Mapping[str, ServiceSpec],
    ) -> dict[str, StackService]:
        """Return the services that keep a built image. They get no commit, so the managers keep that of the build."""
        kept: dict[str, StackService] = {}
        missing = []
        for image in images:
            for short in image.services:
                service = services[short]
                # A new service takes the image of another one with the same build.
                candidates = (short,) if short in deployed else image.services
                last = next((deployed[k] for k in candidates if k in deployed and _keeps(service, deployed[k])), None)
                if last is not None:
                    kept[short] = _with_image(service, last.task.container.image, last.task.placement.platforms, None)
                elif service.spec.task.container.image:
                    continue
                elif pushed := await self._latest_upload(client, image.name):
                    kept[short] = _with_image(service, pushed, (), None)
                else:
                    missing.append(short)
        if missing:
            raise precondition(f"no image has been built for {join_words(missing)}: add --build, or set `image`")
        if kept and not self.quiet:
            self.session.warn(f"Keeping the last image of {join_words(list(kept))}: add --build to build again")
        return kept

    async def _latest_upload(self, client: Client, name: str) -> str:
        if (await client.cluster.get()).cluster.feature_level < features.SWARM_IMAGES:
            return ""
        return next((one.id for one in await client.swarm_images.available(self.stack) if one.name == name), "")


def _keeps(service: StackService, deployed: ServiceSpec) -> bool:
    """Return whether a service keeps a deployed image: unless the file names one, only if it was built as that one."""
    named = service.spec.task.container.image
    return not named or (is_swarm_image(deployed.task.container.image) and deployed.labels.get(IMAGE_LABEL) == named)


def _with_image(
    service: StackService, image: str, platforms: tuple[str, ...], source: SourceRevision | None
) -> StackService:
    task = service.spec.task
    task = msgspec.structs.replace(
        task,
        container=msgspec.structs.replace(task.container, image=image),
        placement=msgspec.structs.replace(task.placement, platforms=platforms),
    )
    return replace(service, spec=msgspec.structs.replace(service.spec, task=task), source=source)
