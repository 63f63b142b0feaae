"""Builds with buildah, which needs no daemon and no root."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from swarmpy.client import Client
from swarmpy.compose.builds import ComposeBuild
from swarmpy.deploy.packing.builders import BuildRequest, StoredImage, common_options, write_dockerfile, write_secrets
from swarmpy.deploy.packing.images import parse_config
from swarmpy.deploy.packing.layers import DEFAULT_PACKING, PackedLayer, Packing, pack_layer_file
from swarmpy.errors import Code, SwarmError
from swarmpy.image_build.base_images import BaseImageProvider, CredentialsProvider, find_local_image
from swarmpy.image_build.buildah import Buildah
from swarmpy.image_build.builder import BuildSpec, run_build
from swarmpy.image_build.export import export_image
from swarmpy.registry.platforms import Platform, parse_platform, rank_platform
from swarmpy.registry.reference import parse_reference


class BuildahBuilder:
    """Builds images with buildah. `node` is the node on this machine, if any; its images can serve as base images."""

    name = "buildah"

    def __init__(self, buildah: Buildah, node: Client | None, credentials: CredentialsProvider) -> None:
        self._buildah = buildah
        self._node, self._credentials = node, credentials

    def check(self, build: ComposeBuild) -> Sequence[str]:
        if needed := [name for name in build.entitlements if name != "network.host"]:
            message = f"buildah has no privileged builds or entitlements ({needed[0]}): use `--builder docker`"
            raise SwarmError(Code.NOT_SUPPORTED, message)
        caches = {"cache_from": build.cache_from, "cache_to": build.cache_to}
        return [f"{key} is ignored: buildah uses only its local cache" for key, value in caches.items() if value]

    async def build(self, request: BuildRequest) -> StoredImage:
        build = request.build
        spec = BuildSpec(
            context=build.context,
            names=(parse_reference(request.tag),),
            file=await asyncio.to_thread(write_dockerfile, request),
            contexts=request.contexts,
            arguments=build.args,
            platform=str(request.platform),
            options=(
                *common_options(build),
                *await asyncio.to_thread(write_secrets, request),
                *(("--no-cache",) if build.no_cache_filter else ()),  # buildah has no --no-cache-filter
            ),
        )
        bases = _BaseImages(self._buildah, self._node, self._credentials, request)
        image = await _inspect(self._buildah, await run_build(self._buildah, spec, bases, request.directory))
        if rank_platform(request.platform, image.config.platform) is None:
            # After `FROM scratch`, buildah 1.28 takes cached steps from builds for other platforms.
            spec = replace(spec, options=(*spec.options, "--no-cache"))
            image = await _inspect(self._buildah, await run_build(self._buildah, spec, bases, request.directory))
        return image

    async def find(self, name: str, platforms: Sequence[Platform]) -> Sequence[StoredImage]:
        found = await _find(self._buildah, name)
        return [] if found is None else [found]

    async def export(
        self, image: StoredImage, diff_ids: Collection[str], directory: Path, packing: Packing = DEFAULT_PACKING
    ) -> Mapping[str, PackedLayer]:
        exported = await export_image(self._buildah, image.id, directory, set(image.config.diff_ids) - set(diff_ids))
        layers = {}
        for diff_id, (_, path) in exported.layers.items():
            layers[diff_id] = await asyncio.to_thread(pack_layer_file, path, packing)
            if packing.on_packed is not None:
                packing.on_packed(layers[diff_id], image.config.diff_ids)
        return layers


class _BaseImages:
    """A source of base images. It takes each from buildah's storage, else from the local node, else from its registry.

    It pulls by the full name, because buildah does not assume Docker Hub for a short one.
    """

    def __init__(
        self, buildah: Buildah, node: Client | None, credentials: CredentialsProvider, request: BuildRequest
    ) -> None:
        self.have_triggers = False
        self._buildah, self._node, self._credentials, self._request = buildah, node, credentials, request

    async def provide(self, name: str, platform: str, alias: str = "") -> None:
        refresh = self._request.build.pull and name not in self._request.bases.values()
        found = None if refresh else await _find(self._buildah, name)
        if found is None or rank_platform(parse_platform(platform), found.config.platform) is None:
            if not refresh and self._node is not None and await find_local_image(self._node, name, platform):
                directory = self._request.directory
                from_node = BaseImageProvider(self._node, self._buildah, self._credentials, directory, refresh=False)
                await from_node.provide(name, platform, alias)
                self.have_triggers |= from_node.have_triggers
                return
            pulled = await self._buildah.capture(
                "pull", "--quiet", "--policy=always", f"--platform={platform}", str(parse_reference(name))
            )
            found = await _inspect(self._buildah, pulled)
        self.have_triggers |= "OnBuild" in found.config.settings
        if alias:
            await self._buildah.capture("tag", found.id, alias)


async def _find(buildah: Buildah, name: str) -> StoredImage | None:
    try:
        return await _inspect(buildah, name)
    except SwarmError as error:
        if error.code is not Code.FAILED_PRECONDITION:
            raise
        return None  # buildah has no exit status for a missing image; any other problem fails the next command too


async def _inspect(buildah: Buildah, name: str) -> StoredImage:
    found = json.loads(await buildah.capture("inspect", "--type", "image", "--", name))
    return StoredImage(found["FromImageID"], parse_config(found["Config"].encode()))
