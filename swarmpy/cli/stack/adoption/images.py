"""The images of an adopted Compose project, which the node gets from their registries or from Docker."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from swarmpy.cli.image.swarm_upload import documents_of, send, temporary_directory
from swarmpy.cli.stack.adoption import kept
from swarmpy.errors import Code, SwarmError
from swarmpy.model import adoption as model
from swarmpy.model.swarm_image import image_name
from swarmpy.model.update_defaults import database_base
from swarmpy.registry.reference import parse_reference
from swarmpy.shipping.archives import read_archive

if TYPE_CHECKING:
    from swarmpy.cli.session import Session
    from swarmpy.cli.stack.request import DeployRequest
    from swarmpy.client import Client
    from swarmpy.stack.order import StackService


class ImageProvider:
    """Gives a node the images that its Docker engine has. `show` reports each step to the user."""

    def __init__(
        self, session: Session, client: Client, request: DeployRequest, node_id: str, show: Callable[[str], None]
    ) -> None:
        self._session, self._client, self._request = session, client, request
        self._node_id, self._show = node_id, show

    async def provide(
        self, project: model.ComposeProject, docker_images: Mapping[str, model.DockerImage]
    ) -> dict[str, model.AdoptedImage]:
        """Pull each service's image by digest, or else upload Docker's copy. Return the images by service."""
        request, resolver = self._request, self._request.resolver_factory(self._client)
        builds = {short: image.name for image in request.desired.images for short in image.services}
        images: dict[str, model.AdoptedImage] = {}
        uploads: dict[tuple[str, str], str] = {}
        for service in request.desired.services:
            short, named = service.short, service.spec.task.container.image
            docker_image, is_built = docker_images.get(short), short in builds
            if docker_image is None or (is_built and request.images.build):
                continue
            self._show(f"Getting the image of {short}")
            image = "" if is_built else await self._pull(service, docker_image)
            if not image:
                key = (docker_image.id, builds.get(short) or image_name(short))
                image = uploads[key] = uploads.get(key) or await self._upload(*key)
            if is_built:
                env = (entry for old in project.containers if old.service == short for entry in old.env)
                images[short] = model.AdoptedImage(named, image, database=database_base(env))
            else:
                images[short] = model.AdoptedImage(named, image, await kept.find_tag_digest(resolver, named))
        return images

    async def _pull(self, service: StackService, docker_image: model.DockerImage) -> str:
        """Pull the digest that Docker has, and return the pinned reference; empty if the node cannot pull it."""
        name = parse_reference(service.spec.task.container.image)
        auth = await self._request.resolver_factory(self._client).credentials(service.spec)
        references = map(parse_reference, docker_image.digests)
        digests = (other.digest for other in references if (other.domain, other.path) == (name.domain, name.path))
        node = self._client.on_node(self._node_id)
        for digest in [name.digest] if name.digest else list(digests):
            pinned = dataclasses.replace(name, digest=digest).familiar()
            try:
                await node.adoptions.pull_image(model.ImagePull(pinned, self._request.name, auth))
            except SwarmError as error:
                if error.code is Code.RESOURCE_EXHAUSTED:
                    raise
                self._session.warn(f"Note: Docker's copy of {name.familiar()} is uploaded instead: {error.message}")
            else:
                return pinned
        return ""

    async def _upload(self, image_id: str, name: str) -> str:
        """Store Docker's image as a swarm image, and return its id."""
        client, stack = self._client, self._request.name
        known = await client.swarm_images.layers(stack)
        with temporary_directory() as directory:
            archive = directory / "image.tar"
            with await asyncio.to_thread(archive.open, "wb") as file:
                async with contextlib.aclosing(client.on_node(self._node_id).adoptions.save_image(image_id)) as chunks:
                    async for chunk in chunks:
                        await asyncio.to_thread(file.write, chunk)
            image, _ = await asyncio.to_thread(read_archive, archive, directory, known)
            result = await send(self._session, client, stack, name, image, documents_of(image, known), None)
        return result.status.image.id
