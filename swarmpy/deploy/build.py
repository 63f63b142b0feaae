"""`--build`: builds all images of a stack, and then uploads those that changed."""

from __future__ import annotations

import codecs
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarmpy.compose.builds import StackImage, in_build_order
from swarmpy.deploy.packing.builders import Builder, BuildRequest, StoredImage, pack_images
from swarmpy.deploy.packing.copied_secrets import SecretGuard, secret_files
from swarmpy.deploy.packing.platforms import check_runnable, needed_platforms, placement_platforms
from swarmpy.deploy.packing.shipment import start_shipment
from swarmpy.deploy.rollout.status import format_seconds
from swarmpy.deploy.uploads import (
    check_may_upload,
    choose_builder,
    finish_upload,
    temporary_directory,
    uploaded_line,
)
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.spec.swarm_image import ImageBlob, image_name, repository
from swarmpy.model.storage.engines import database_base
from swarmpy.registry.platforms import Platform, host_platform, rank_platform
from swarmpy.util.units import human_bytes

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.configs_secrets import StackConfigOrSecret
    from swarmpy.deploy.listener import DeployListener
    from swarmpy.model.cluster.node import Node
    from swarmpy.model.spec.service_spec import ServiceSpec

_KEPT_OUTPUT_CHARACTERS: Final = 16_000
_NOTHING_CHANGED: Final = "No service was changed."


class StackBuild:
    """One run of `--build`. `specs` are the stack's services, by short name, and `secrets` its secrets."""

    def __init__(
        self,
        listener: DeployListener,
        environ: Mapping[str, str],
        client: Client,
        stack: str,
        images: Sequence[StackImage],
        specs: Mapping[str, ServiceSpec],
        secrets: Collection[StackConfigOrSecret] = (),
    ) -> None:
        self._listener, self._environ, self._client = listener, environ, client
        self._built_in: dict[str, str] = {}
        self._stack, self._specs = stack, specs
        contexts = [Path(image.build.context).resolve() for image in images]
        self._secrets = secret_files(secrets, contexts)
        self._images = in_build_order(images)
        self._by_service = {short: image for image in images for short in image.services}

    async def run(
        self,
        chosen: Collection[str],
        deployed: Mapping[str, ServiceSpec],
        choice: str | None,
        *,
        upload: bool,
        quiet: bool,
    ) -> dict[str, tuple[str, tuple[str, ...], str]]:
        """Build and upload the images, and return a tuple for each image name.

        A tuple has the image's reference, the platforms of the nodes that can run it, and a summary of its database
        settings (see `database_base`).

        Args:
            chosen: the services to deploy. An image that none of them runs is only a base, and is not uploaded.
        """
        await check_may_upload(self._client, self._stack)
        nodes = await self._client.nodes.list()
        platforms = self._platforms(nodes)
        output = _BuilderOutput(self._listener, quiet=quiet)
        builder = await choose_builder(self._listener, self._environ, self._client, choice, output.write)
        for image in self._images:
            for warning in self._check(builder, image):
                self._listener.warn(f"Warning: {image.name}: {warning}")
        built, results = {}, {}
        for image in self._images:
            how = f"for {', '.join(map(str, platforms[image.name]))} with {builder.name}"
            self._listener.event(f"Building {image.name} {how}")
            self._show(image.name, f"building {how}")
            started_at = self._listener.console.now()
            built[image.name] = [
                await self._build(builder, image, platform, output) for platform in platforms[image.name]
            ]
            self._built_in[image.name] = format_seconds(self._listener.console.now() - started_at)
            self._listener.event(f"Built {image.name} in {self._built_in[image.name]}")
            self._show(image.name, "", is_done=True)
        for image in (image for image in self._images if any(short in chosen for short in image.services)):
            current = [deployed[short].task.container.image for short in image.services if short in deployed]
            try:
                reference = await self._ship(builder, image.name, built[image.name], current, upload=upload)
            except SwarmError as error:
                message = f"cannot upload {image.name}: {error.message}\n{_NOTHING_CHANGED}"
                raise SwarmError(error.code, message, retryable=error.retryable, reason=error.reason) from error
            settings = built[image.name][0].config.settings
            database = database_base(settings.get("Env") or (), settings.get("Cmd") or ())
            results[image.name] = reference, placement_platforms(platforms[image.name], nodes), database
        return results

    def _platforms(self, nodes: Sequence[Node]) -> dict[str, list[Platform]]:
        """Return the platforms to build each image for. A base image also gets those of the images that build on it."""
        found: dict[str, set[Platform]] = {image.name: set(image.build.platforms) for image in self._images}
        for image in reversed(self._images):
            for spec in (self._specs[short] for short in image.services):
                if image.build.platforms:
                    check_runnable(spec, image.build.platforms, nodes)
                else:
                    found[image.name].update(
                        needed_platforms(spec, nodes) or [Platform("linux", host_platform().architecture)]
                    )
            for short in image.build.base_services.values():
                found[self._by_service[short].name] |= found[image.name]
        return {name: sorted(platforms, key=str) for name, platforms in found.items()}

    def _check(self, builder: Builder, image: StackImage) -> Sequence[str]:
        try:
            return builder.check(image.build)
        except SwarmError as error:
            raise SwarmError(error.code, f"cannot build {image.name}: {error.message}") from error

    async def _build(
        self, builder: Builder, image: StackImage, platform: Platform, output: _BuilderOutput
    ) -> StoredImage:
        bases = {name: self._tag(self._by_service[k], platform) for name, k in image.build.base_services.items()}
        failure = f"cannot build {image.name} for {platform}"
        try:
            with temporary_directory(self._listener.console) as directory:
                built = await builder.build(
                    BuildRequest(image.build, platform, self._tag(image, platform), bases, directory)
                )
        except SwarmError as error:
            output.show_withheld()
            hint = _emulation_hint(platform)
            raise SwarmError(error.code, f"{failure}: {error.message}\n{hint}{_NOTHING_CHANGED}") from error
        if rank_platform(platform, built.config.platform) is None:
            raise precondition(
                f"{failure}: the result is for {built.config.platform}; use a base image that exists for {platform}, "
                f"and no --platform in the last FROM\n{_NOTHING_CHANGED}"
            )
        return built

    def _tag(self, image: StackImage, platform: Platform) -> str:
        return f"localhost/swarmpy/{image_name(self._stack)}/{image.name}:{str(platform).replace('/', '-')}"

    async def _ship(
        self, builder: Builder, name: str, built: Sequence[StoredImage], current: Sequence[str], *, upload: bool
    ) -> str:
        """Upload a built image and return its reference.

        If one of the deployed images in `current` has the same content, return that image's reference instead.
        """
        sent_bytes: dict[str, int] = {}
        total = ""  # the total size, which is known once all layers are packed

        def show(blob: ImageBlob, done_bytes: int) -> None:
            sent_bytes[blob.digest] = done_bytes
            self._show(name, f"uploading {human_bytes(sum(sent_bytes.values()))}{total and f' of {total}'}")

        shipment = await start_shipment(self._client, self._stack, show, is_dry_run=not upload)
        with temporary_directory(self._listener.console) as directory:
            self._show(name, "compressing the new layers")
            read = partial(pack_images, builder, built, shipment.known, directory)
            image = await shipment.pack(name, read, reuse=True, check=SecretGuard(self._secrets).check)
            documents = shipment.documents(image)
            same = {stored.id for stored in shipment.available if stored.fingerprint == documents.fingerprint}
            if reference := next((image_id for image_id in current if image_id in same), None):
                self._listener.event(f"Image {name} is unchanged")
                self._show(name, "unchanged", is_done=True)
                return reference
            if not upload:
                self._show(name, "", is_done=True)
                return f"{repository(self._stack, name)}@{documents.digest}"
            total = human_bytes(sum(layer.blob.size_bytes for layer in image.layers.values()))
            self._show(name, f"uploading {total}")
            result = await finish_upload(self._listener, shipment, name, image)
        if not self._listener.is_quiet:
            self._listener.event(uploaded_line(name, result))
        self._show(name, f"{human_bytes(result.sent_bytes)} uploaded", is_done=True)
        return result.status.image.id

    def _show(self, name: str, text: str, *, is_done: bool = False) -> None:
        built = f"built in {self._built_in[name]}" if name in self._built_in else ""
        self._listener.set_row(f"image {name}", name, ", ".join(filter(None, (built, text))), is_done=is_done)


def _emulation_hint(platform: Platform) -> str:
    own = Platform("linux", host_platform().architecture)
    if rank_platform(own, platform) is not None:
        return ""
    return (
        f"This machine is {own.architecture}, so RUN steps for {platform} need emulation. After an `exec format "
        "error`, install qemu-user-static, or build on a machine of that architecture.\n"
    )


class _BuilderOutput:
    """Copies a builder's output to the listener. If `quiet`, it only keeps the end, to show after a failure."""

    def __init__(self, listener: DeployListener, *, quiet: bool) -> None:
        self._listener, self._quiet = listener, quiet
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._withheld = ""

    async def write(self, data: bytes) -> None:
        text = self._decoder.decode(data)
        if self._quiet:
            self._withheld = (self._withheld + text)[-_KEPT_OUTPUT_CHARACTERS:]
        else:
            self._listener.build_output(text)

    def show_withheld(self) -> None:
        self._listener.build_output(self._withheld)
