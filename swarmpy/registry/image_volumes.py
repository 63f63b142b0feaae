"""Lookup of the volumes and the database that an image declares, without pulling it."""

from __future__ import annotations

from typing import Any

import msgspec

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.image import RegisteredImage
from swarmpy.model.storage.engines import database_base
from swarmpy.registry.client import RegistryClient
from swarmpy.registry.manifests import Index, decode
from swarmpy.registry.reference import Reference
from swarmpy.util import lenient_json


class _Settings(msgspec.Struct, frozen=True, rename="pascal"):
    volumes: dict[str, Any] | None = None
    env: list[str] | None = None
    cmd: list[str] | str | None = None


class _Config(msgspec.Struct, frozen=True):
    config: _Settings | None = None


async def fetch_volumes(registry: RegistryClient, name: Reference) -> RegisteredImage:
    """Return the volumes that an image declares and the database that it runs, as its config shows them.

    For a multi-platform image, the config of the first Linux platform is read.

    Raises:
        SwarmError: a request failed, or CORRUPT.
    """
    where = f"the image {name.familiar()}"
    found, raw = await registry.manifest(name)
    document = decode(raw, found.media_type, where)
    if isinstance(document, Index):
        entry = next(
            (
                manifest
                for manifest in document.manifests
                if manifest.platform is None or manifest.platform.os == "linux"
            ),
            None,
        )
        if entry is None:
            return RegisteredImage(name.familiar())
        found, raw = await registry.manifest(name.with_digest(entry.digest))
        document = decode(raw, found.media_type, where)
    if isinstance(document, Index):
        raise SwarmError(Code.NOT_SUPPORTED, f"{where} has a nested image index, which is not supported")
    try:
        settings = lenient_json.decode(await registry.blob_bytes(name, document.config), _Config).config or _Settings()
    except msgspec.MsgspecError as error:
        raise SwarmError(Code.CORRUPT, f"the configuration of {where} cannot be read: {error}") from error
    database = database_base(settings.env or (), settings.cmd or ())
    return RegisteredImage(name.familiar(), volumes=tuple(sorted(settings.volumes or ())), database=database)
