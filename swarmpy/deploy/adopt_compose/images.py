"""The images of an adopted Compose project, which the node gets from their registries or from Docker."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from swarmpy.deploy.adopt_compose import adopted_specs
from swarmpy.deploy.packing.archives import pack_archive_stream
from swarmpy.deploy.packing.shipment import start_shipment
from swarmpy.deploy.uploads import finish_upload, temporary_directory
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.deploys import adoption as model
from swarmpy.model.spec.swarm_image import image_name
from swarmpy.model.storage.engines import database_base
from swarmpy.registry.reference import parse_reference

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.listener import DeployListener
    from swarmpy.deploy.request import DeployRequest

_MIN_LIFETIME_S: Final = 600.0
"""An earlier upload that expires sooner is repeated, so that it outlasts the copy of the data."""


class ImageProvider:
    """Copies the images of a node's Docker engine to the node's own store. `show` reports each step to the user."""

    def __init__(
        self,
        listener: DeployListener,
        client: Client,
        request: DeployRequest,
        node_id: str,
        show: Callable[[str], None],
    ) -> None:
        self._listener, self._client, self._request = listener, client, request
        self._node_id, self._show = node_id, show

    async def provide(
        self, project: model.ComposeProject, docker_images: Mapping[str, model.DockerImage]
    ) -> dict[str, model.AdoptedImage]:
        """Pull each service's image by digest, or else upload Docker's copy. Return the images by service.

        If a service has both `image` and `build`, Compose first tries to pull the image. So the service's running image
        counts as locally built only if no registry has it.

        Raises:
            SwarmError: FAILED_PRECONDITION if neither Docker nor a registry has the image that a container runs.
        """
        request, resolver = self._request, self._request.resolver_factory(self._client)
        builds = {short: image.name for image in request.desired.images for short in image.services}
        images: dict[str, model.AdoptedImage] = {}
        uploads = await self._earlier_uploads()
        for service in request.desired.services:
            short, named = service.short, service.spec.task.container.image
            docker_image = docker_images.get(short)
            if docker_image is None or (short in builds and request.images.build):
                continue
            self._show(f"Getting the image of {short}")
            references = _pinned_references(named, docker_image)
            if short in builds:
                references = [pinned for pinned in references if isinstance(await resolver.latest(pinned), str)]
            key = (docker_image.id, builds.get(short) or image_name(short))
            image = uploads.get(key) or await self._pull(service, references, has_copy=bool(docker_image.id))
            if not image and not docker_image.id:
                raise _missing_image_error(short, is_built=short in builds)
            if not image:
                try:
                    image = uploads[key] = await self._upload(*key, is_built=short in builds)
                except SwarmError as error:
                    if error.code is not Code.INVALID_ARGUMENT:
                        raise
                    # containerd's image store may have only the unpacked files of a layer, which it cannot export.
                    raise precondition(
                        f"Docker cannot export the image that {short} runs, so nothing was changed: try again when the "
                        "image can be pulled from its registry, or add --build if the service has a `build` section "
                        f"({error.message})"
                    ) from error
            if short in builds and not references:
                env = (entry for old in project.containers if old.service == short for entry in old.env)
                images[short] = model.AdoptedImage(named, image, database=database_base(env))
            else:
                images[short] = model.AdoptedImage(named, image, await adopted_specs.find_tag_digest(resolver, named))
        return images

    async def _earlier_uploads(self) -> dict[tuple[str, str], str]:
        """Return the images that `--prepare` or an earlier attempt has uploaded, by Docker's ID and their name.

        Docker's ID is the digest of the image's config, except in containerd's image store; see `_upload`.
        """
        stored = await self._client.swarm_images.list(self._request.name)
        deadline = self._request.started_at + _MIN_LIFETIME_S
        images = (
            status.image for status in stored if status.is_available and not 0 < status.image.expires_at < deadline
        )
        return {
            (digest, image.name): image.id
            for image in images
            for digest in (image.fingerprint, *(blob.digest for blob in image.blobs))
            if digest
        }

    async def _pull(self, service: StackService, references: Sequence[str], *, has_copy: bool) -> str:
        """Return the first of the references that the node can pull; empty if it can pull none."""
        request, node = self._request, self._client.on_node(self._node_id)
        for pinned in references:
            auth = await request.resolver_factory(self._client).credentials(service.spec)
            try:
                await node.adoptions.pull_image(model.ImagePull(pinned, request.name, auth))
            except SwarmError as error:
                # After a registry's rate limit (which is retryable), Docker's copy can be used instead. A full disk is
                # fatal, since Docker's copy would not fit either.
                if error.code is Code.RESOURCE_EXHAUSTED and not (error.retryable and has_copy):
                    raise
                outcome = "Docker's copy is uploaded instead" if has_copy else "Docker has no copy"
                self._listener.warn(f"Note: the image of {service.short} cannot be pulled; {outcome}: {error.message}")
            else:
                return pinned
        return ""

    async def _upload(self, image_id: str, name: str, *, is_built: bool) -> str:
        """Export an image from Docker and upload it to the swarm. Return the uploaded image's id."""
        shipment = await start_shipment(self._client, self._request.name)
        with temporary_directory(self._listener.console) as directory:
            async with contextlib.aclosing(
                self._client.on_node(self._node_id).adoptions.save_image(image_id)
            ) as chunks:
                image = await shipment.pack(name, partial(pack_archive_stream, chunks, shipment.known, directory))
            if not is_built:  # a built image needs its usual fingerprint, with which the next build is compared
                image = dataclasses.replace(image, fingerprint=image_id)
            result = await finish_upload(self._listener, shipment, name, image)
        return result.status.image.id


def _pinned_references(named: str, docker_image: model.DockerImage) -> list[str]:
    """Return the image name `named`, pinned to each digest that Docker has recorded for it from that repository."""
    if not named:
        return []
    name = parse_reference(named)
    references = map(parse_reference, docker_image.digests)
    digests = [other.digest for other in references if (other.domain, other.path) == (name.domain, name.path)]
    return [
        dataclasses.replace(name, digest=digest).familiar() for digest in ([name.digest] if name.digest else digests)
    ]


def _missing_image_error(service: str, *, is_built: bool) -> SwarmError:
    build = ", or add --build to build it from this machine's files" if is_built else ""
    return precondition(
        f"neither Docker nor a registry has the image that {service} runs, so nothing was changed: run "
        f"`docker compose up -d {service}` on the node, which switches to the image that Docker has now{build}"
    )
