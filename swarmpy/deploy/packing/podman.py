"""Builds with Podman. It uses only commands that also work in the remote client, which is all that a Mac has."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from swarmpy.compose.builds import ComposeBuild
from swarmpy.deploy.packing.archives import read_archive
from swarmpy.deploy.packing.builders import BuildRequest, StoredImage, common_options, write_dockerfile, write_secrets
from swarmpy.deploy.packing.images import parse_config
from swarmpy.deploy.packing.layers import DEFAULT_PACKING, PackedLayer, Packing
from swarmpy.errors import Code, SwarmError
from swarmpy.image_build.program import Program
from swarmpy.registry.platforms import Platform, rank_platform


class PodmanBuilder:
    """An image `Builder` that runs Podman."""

    name = "podman"

    def __init__(self, podman: Program) -> None:
        self._podman = podman

    def check(self, build: ComposeBuild) -> Sequence[str]:
        if needed := sorted(set(build.entitlements) - {"network.host"}):
            raise SwarmError(Code.NOT_SUPPORTED, f"Podman cannot grant the entitlement {needed[0]}: build with Docker")
        has_caches = build.cache_from or build.cache_to
        return ["cache_from and cache_to are ignored: Podman uses only its local cache"] if has_caches else []

    async def build(self, request: BuildRequest) -> StoredImage:
        build, id_file = request.build, request.directory / "id"
        options = (
            "--format=docker",  # the default format drops HEALTHCHECK and SHELL
            *(f"--platform={request.platform}", f"--tag={request.tag}", f"--iidfile={id_file}"),
            f"--file={await asyncio.to_thread(write_dockerfile, request)}",
            *common_options(build),
            *await asyncio.to_thread(write_secrets, request),
            *(f"--build-arg={name}={value}" for name, value in build.args.items()),
            *(f"--build-context={name}={location}" for name, location in request.contexts.items()),
            *(("--no-cache",) if build.no_cache_filter else ()),  # Podman cannot skip the cache for single stages
            *(("--pull=newer",) if build.pull else ()),  # `always` fails for a locally built base image
        )
        # After `FROM scratch`, Podman 4.3 reuses cached steps from builds for other platforms. So rebuild without the
        # cache if the image has the wrong platform.
        for retry_options in ((), ("--no-cache",)):
            await self._podman.run("build", *options, *retry_options, build.context)
            image = await self._inspect((await asyncio.to_thread(id_file.read_text, "ascii")).strip())
            if rank_platform(request.platform, image.config.platform) is not None:
                break
        return image

    async def find(self, name: str, platforms: Sequence[Platform]) -> Sequence[StoredImage]:
        try:
            return [await self._inspect(name)]
        except SwarmError as error:
            if error.code is not Code.FAILED_PRECONDITION:
                raise
            return []

    async def export(
        self, image: StoredImage, diff_ids: Collection[str], directory: Path, packing: Packing = DEFAULT_PACKING
    ) -> Mapping[str, PackedLayer]:
        archive = directory / "image.tar"
        await self._podman.capture("save", f"--output={archive}", image.id)
        skip = set(image.config.diff_ids) - set(diff_ids)
        packed, _ = await asyncio.to_thread(read_archive, archive, directory, skip, packing, is_fresh=True)
        await asyncio.to_thread(archive.unlink)
        return packed.layers

    async def _inspect(self, name: str) -> StoredImage:
        (found,) = json.loads(await self._podman.capture("image", "inspect", "--", name))
        settings = found.get("Config") or {}
        if check := found.get("Healthcheck"):  # Podman reports this at the top level, and Docker inside Config
            settings["Healthcheck"] = check
        config = {
            **{key.lower(): found[key] for key in ("Created", "Os", "Architecture", "Variant") if found.get(key)},
            "config": settings,
            "rootfs": {"type": "layers", "diff_ids": found["RootFS"].get("Layers") or []},
        }
        return StoredImage(found["Id"], parse_config(json.dumps(config, sort_keys=True).encode()))
