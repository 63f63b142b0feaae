"""Base images of a build: taken from the node, which pulls missing ones, and copied into buildah's storage."""

from __future__ import annotations

import asyncio
import io
import json
import tarfile
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

from swarmpy.errors import Code, SwarmError
from swarmpy.image_build.buildah import Buildah
from swarmpy.image_build.export import add_file
from swarmpy.registry.manifests import digest_of
from swarmpy.registry.reference import parse_reference
from swarmpy.util.suppress import suppress_code

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.images import ImageDetail
    from swarmpy.model.spec.image import ImageLayer
    from swarmpy.model.workload.service import RegistryAuth

CredentialsProvider = Callable[[str], Awaitable["RegistryAuth | None"]]
"""Returns the credentials for the registry of an image."""
_MANIFEST: Final = "manifest.json"
_EPOCH: Final = "1970-01-01T00:00:00Z"


class BaseImages(Protocol):
    """A source of the base images of one build."""

    have_triggers: bool

    async def provide(self, name: str, platform: str, alias: str = "") -> None: ...


class BaseImageProvider:
    """Provides the base images of one build.

    `directory` holds temporary archives. With `refresh`, an image is pulled even if the node already has it.
    """

    def __init__(
        self, client: Client, buildah: Buildah, credentials: CredentialsProvider, directory: Path, *, refresh: bool
    ) -> None:
        self.have_triggers = False
        """Whether a base has ONBUILD instructions, which may name further images."""
        self.layers: list[ImageLayer] = []
        """The layers of all base images provided so far. The node already stores these layers."""
        self._client = client
        self._images = client.images
        self._buildah = buildah
        self._credentials = credentials
        self._directory = directory
        self._refresh = refresh

    async def provide(self, name: str, platform: str, alias: str = "") -> None:
        """Copy an image for `platform` into buildah's storage, under its own name or `alias`."""
        source, found = await self._find(name, platform)
        self.have_triggers |= bool((json.loads(found.config).get("config") or {}).get("OnBuild"))
        self.layers += found.layers
        config = with_full_history(found.config, len(found.layers))
        local_name = alias or str(parse_reference(name))
        if await self._buildah_id(local_name) == digest_of(config).removeprefix("sha256:"):
            return
        archive = self._directory / "base.tar"
        with archive.open("wb") as out:
            async for chunk in self._images.save([source], platform=platform):
                await asyncio.to_thread(out.write, chunk)
        if config != found.config:
            await asyncio.to_thread(_replace_config, archive, config)
        pulled = await self._buildah.capture("pull", "--quiet", f"docker-archive:{archive}")
        await asyncio.to_thread(archive.unlink)
        await self._buildah.capture("tag", pulled, local_name)

    async def _find(self, name: str, platform: str) -> tuple[str, ImageDetail]:
        """Return a local name and the details of an image for `platform`, pulling it if necessary."""
        source = str(parse_reference(name))  # with a tag: `save` of a bare repository writes all its tags
        found = await find_local_image(self._client, source, platform)
        if found is not None and not self._refresh:
            return source, found
        auth = await self._credentials(name)
        if found is None and await find_local_image(self._client, source, "") is not None:
            # The node has this tag for another platform. Pull by digest, since a pull by tag would replace that image.
            source = await self._images.resolve(source, auth=auth)
        await self._images.pull(source, platform=platform, auth=auth)
        return source, await self._images.get(source, platform=platform)

    async def _buildah_id(self, name: str) -> str:
        """Return the ID of the image that buildah has under a name; empty if it has none."""
        try:
            return await self._buildah.capture("inspect", "--type", "image", "--format", "{{.FromImageID}}", name)
        except SwarmError:
            return ""


async def find_local_image(client: Client, name: str, platform: str) -> ImageDetail | None:
    """Return the node's image of that name, or None if it has no usable one for `platform`."""
    with suppress_code(Code.NOT_FOUND, Code.FAILED_PRECONDITION):
        return await client.images.get(name, platform=platform)
    return None


def with_full_history(config: bytes, layers: int) -> bytes:
    """Return an image config with one history entry for each layer.

    OCI makes the history optional, but buildah needs it.
    """
    document = json.loads(config)
    history = document.get("history") or []
    entries = [entry for entry in history if not entry.get("empty_layer")]
    if len(entries) == layers:
        return config
    for entry in entries[layers:]:
        entry["empty_layer"] = True
    missing = [{"created": document.get("created") or _EPOCH}] * (layers - len(entries))
    return json.dumps({**document, "history": [*missing, *history]}).encode()


def _replace_config(archive: Path, config: bytes) -> None:
    """Replace the image config in a `docker save` archive that holds a single image."""
    changed = archive.with_suffix(".new")
    with tarfile.open(archive) as old, tarfile.open(changed, "w") as new:
        (row,) = json.load(old.extractfile(_MANIFEST) or io.BytesIO())
        for layer in dict.fromkeys(row["Layers"]):
            new.addfile(old.getmember(layer), old.extractfile(layer))
        manifest = json.dumps([{**row, "Config": "config.json"}]).encode()
        for name, data in (("config.json", config), (_MANIFEST, manifest)):
            add_file(new, name, data)
    changed.replace(archive)
