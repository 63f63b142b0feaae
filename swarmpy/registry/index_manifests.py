"""Lookup of the manifests in an image index, without pulling the image."""

from __future__ import annotations

from swarmpy.registry.client import RegistryClient
from swarmpy.registry.manifests import Index, decode
from swarmpy.registry.reference import Reference


async def fetch_manifests(registry: RegistryClient, name: Reference) -> dict[str, str]:
    """Return the platform of each manifest in an index, by digest.

    Attestations are left out. The result is empty if the image is not an index.

    Raises:
        SwarmError: a request failed, or CORRUPT.
    """
    found, raw = await registry.manifest(name)
    document = decode(raw, found.media_type, f"the image {name.familiar()}")
    entries = document.manifests if isinstance(document, Index) else ()
    return {
        entry.digest: str(platform)
        for entry in entries
        if entry.platform and (platform := entry.platform.as_platform())
    }
