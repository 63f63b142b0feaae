"""Builds with Docker's buildx. It works with every driver, because each platform is built and loaded on its own."""

from __future__ import annotations

import asyncio
import contextlib
import json
import secrets
import shutil
import sys
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from swarmpy.compose.builds import ComposeBuild
from swarmpy.deploy.packing.archives import read_archive
from swarmpy.deploy.packing.builders import BuildRequest, StoredImage, common_options, write_dockerfile, write_secrets
from swarmpy.deploy.packing.images import parse_config
from swarmpy.deploy.packing.layers import DEFAULT_PACKING, PackedLayer, Packing
from swarmpy.deploy.packing.push_receiver import receive_pushes
from swarmpy.errors import Code, SwarmError
from swarmpy.image_build.program import Program
from swarmpy.registry.platforms import Platform
from swarmpy.registry.reference import is_same_reference
from swarmpy.util.aio.cancellation import race


class DockerBuilder:
    """Builds images with `docker buildx`."""

    name = "docker"

    def __init__(self, docker: Program) -> None:
        self._docker = docker

    def check(self, build: ComposeBuild) -> Sequence[str]:
        return ()

    async def build(self, request: BuildRequest) -> StoredImage:
        build = request.build
        # Use a unique tag, because a concurrent build may move `request.tag` to its own image at any time.
        own_tag = f"{request.tag}-{secrets.token_hex(8)}"
        allowed = dict.fromkeys((*build.entitlements, *(("network.host",) if build.network == "host" else ())))
        await self._docker.run(
            *(
                "buildx",
                "build",
                "--load",
                f"--platform={request.platform}",
                f"--tag={request.tag}",
                f"--tag={own_tag}",
            ),
            f"--file={await asyncio.to_thread(write_dockerfile, request)}",
            *common_options(build),
            *await asyncio.to_thread(write_secrets, request),
            *(f"--build-arg={name}={value}" for name, value in build.args.items()),
            *(f"--build-context={name}={location}" for name, location in request.contexts.items()),
            *(f"--cache-from={cache}" for cache in build.cache_from),
            *(f"--cache-to={cache}" for cache in build.cache_to),
            *(f"--no-cache-filter={stage}" for stage in build.no_cache_filter),
            *(f"--allow={name}" for name in allowed),
            *(("--pull",) if build.pull else ()),
            build.context,
            environ={"BUILDX_NO_DEFAULT_ATTESTATIONS": "1"},
        )
        image, _ = await self._inspect(own_tag)
        await self._untag(own_tag)
        return image

    async def find(self, name: str, platforms: Sequence[Platform]) -> Sequence[StoredImage]:
        found: dict[Platform, StoredImage] = {}
        for options in (*([f"--platform={platform}"] for platform in platforms), []):
            if options or not found:
                # Inspecting fails if the image or platform is missing. Before Docker 28.1, `--platform` always fails.
                with contextlib.suppress(SwarmError):
                    image, tags = await self._inspect(name, *options)
                    # Docker 29 describes a platform that was never pulled as an image without an architecture.
                    if image.config.platform.architecture:
                        # Given a name without a tag, `docker save` would export all of its tags.
                        tagged = next((tag for tag in tags if is_same_reference(tag, name)), name)
                        found[image.config.platform] = replace(image, id=tagged)
        return list(found.values())

    async def export(
        self, image: StoredImage, diff_ids: Collection[str], directory: Path, packing: Packing = DEFAULT_PACKING
    ) -> Mapping[str, PackedLayer]:
        # Only push an image that already has a tag. A push needs a temporary tag, and Docker would delete an otherwise
        # untagged image when that tag is removed.
        if image.has_tag and await self._is_local():
            if _is_saving_faster(image, diff_ids, directory):
                # Fall back to the push below if the daemon has no space for its own copy of the archive, or if Docker
                # runs as a snap and cannot write the file.
                with contextlib.suppress(SwarmError):
                    return await self._export_by_save(image, diff_ids, directory, packing)
            layers = await self._export_by_push(image, diff_ids, directory, packing)
            if layers.keys() >= set(diff_ids):
                return layers
        return await self._export_by_save(image, diff_ids, directory, packing)

    async def _export_by_save(
        self, image: StoredImage, diff_ids: Collection[str], directory: Path, packing: Packing
    ) -> Mapping[str, PackedLayer]:
        archive, skip = directory / "image.tar", set(image.config.diff_ids) - set(diff_ids)
        try:
            await self._docker.capture("save", f"--output={archive}", "--", image.id)
            packed, _ = await asyncio.to_thread(read_archive, archive, directory, skip, packing, is_fresh=True)
        finally:
            await asyncio.to_thread(archive.unlink, missing_ok=True)
        return packed.layers

    async def _is_local(self) -> bool:
        """Return whether the daemon may share this machine's loopback interface."""
        if sys.platform != "linux":
            return False
        host = await self._docker.capture("context", "inspect", "--format={{.Endpoints.docker.Host}}")
        return host.startswith("unix://")

    async def _export_by_push(
        self, image: StoredImage, diff_ids: Collection[str], directory: Path, packing: Packing
    ) -> dict[str, PackedLayer]:
        """Get only the requested layers, by making the daemon push to a local receiver. Return nothing if that fails.

        The first push reveals the digests of all layers, and delivers the layers that the daemon has never compressed
        before. If requested layers are still missing, a second push delivers them.
        """
        async with receive_pushes(directory, packing) as receiver, self._tagged(image, receiver.reference):
            for _ in range(2):
                try:
                    await race(
                        self._docker.capture("push", "--quiet", receiver.reference), receiver.raise_write_error()
                    )
                except SwarmError as error:
                    if error.code is not Code.FAILED_PRECONDITION:
                        raise
                    return {}  # the daemon has another network namespace, as in Docker Desktop
                if [len(layers) for layers in receiver.manifests] != [len(image.config.diff_ids)]:
                    return {}  # the push contained several platforms
                digests = dict(zip(image.config.diff_ids, receiver.manifests.pop(), strict=True))
                receiver.wanted = {digests[diff_id] for diff_id in diff_ids} - receiver.files.keys()
                if not receiver.wanted:
                    layers = await asyncio.gather(*(receiver.layer(digests[diff_id]) for diff_id in diff_ids))
                    return {layer.blob.diff_id: layer for layer in layers}
        return {}

    @contextlib.asynccontextmanager
    async def _tagged(self, image: StoredImage, tag: str) -> AsyncIterator[None]:
        await self._docker.capture("tag", "--", image.id, tag)
        try:
            yield
        finally:
            await self._untag(tag)

    async def _untag(self, tag: str) -> None:
        await self._docker.capture("image", "rm", "--no-prune", tag)

    async def _inspect(self, name: str, *options: str) -> tuple[StoredImage, Sequence[str]]:
        """Return an image and its tags.

        The image's config is rebuilt from the output of `docker image inspect`, because only an export has the
        original.
        """
        (found,) = json.loads(await self._docker.capture("image", "inspect", *options, "--", name))
        config = {
            key: found[key.title()] for key in ("created", "os", "architecture", "variant") if found.get(key.title())
        }
        rootfs = {"type": "layers", "diff_ids": (found.get("RootFS") or {}).get("Layers") or []}
        raw = json.dumps({**config, "config": found.get("Config") or {}, "rootfs": rootfs}, sort_keys=True)
        tags = found.get("RepoTags") or ()
        # "Descriptor" means that Docker uses containerd's image store, which keeps layers compressed.
        uncompressed_bytes = 0 if "Descriptor" in found else found.get("Size", 0)
        return StoredImage(found["Id"], parse_config(raw.encode()), bool(tags), uncompressed_bytes), tags


def _is_saving_faster(image: StoredImage, diff_ids: Collection[str], directory: Path) -> bool:
    """Return whether `docker save` exports an image faster than `docker push` to a local registry would.

    That is so if all of the image's layers are in `diff_ids`, and the disk has room for twice the image's size.
    """
    is_whole = set(diff_ids) >= set(image.config.diff_ids)
    return is_whole and 0 < 2 * image.uncompressed_bytes < shutil.disk_usage(directory).free
