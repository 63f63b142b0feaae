"""Image search, using Docker Hub's search API or the catalog endpoint of other registries."""

from __future__ import annotations

from typing import Final, TypeVar
from urllib.parse import urlencode

import msgspec

from swarmpy.errors import Code
from swarmpy.registry.auth import Endpoint
from swarmpy.registry.client import RegistryClient
from swarmpy.registry.errors import RegistryError
from swarmpy.registry.manifests import MAX_MANIFEST_BYTES
from swarmpy.util import lenient_json

HUB: Final = "docker.io"
_INDEX: Final = Endpoint("https://index.docker.io", HUB)
_CATALOG_SCOPE: Final = "registry:catalog:*"
_MAX_CATALOG_ENTRIES: Final = 10_000
_T = TypeVar("_T")


class FoundImage(msgspec.Struct, frozen=True):
    """A search result. Registries other than Docker Hub provide only the name."""

    name: str
    description: str | None = ""
    star_count: int = 0
    is_official: bool = False
    is_automated: bool = False


class _SearchResponse(msgspec.Struct, frozen=True):
    results: tuple[FoundImage, ...] = ()


class _Catalog(msgspec.Struct, frozen=True):
    repositories: tuple[str, ...] | None = None


async def search(registry: RegistryClient, term: str, limit: int) -> tuple[FoundImage, ...]:
    """Return up to `limit` repositories that match `term`, which may start with a registry address.

    Raises:
        SwarmError: if the registry is unreachable or does not allow listing its repositories.
    """
    first, slash, rest = term.partition("/")
    is_address = bool(slash) and ("." in first or ":" in first or first == "localhost")
    if not is_address:
        query = urlencode({"q": term, "n": limit})
        response = await registry.send(
            _INDEX, "GET", f"/v1/search?{query}", f"a search for {term}", "", limit_bytes=MAX_MANIFEST_BYTES
        )
        return _decode(response.body, _SearchResponse, HUB).results[:limit]
    endpoint = await registry.endpoints.upstream(first)
    response = await registry.send(
        endpoint,
        "GET",
        f"/v2/_catalog?n={_MAX_CATALOG_ENTRIES}",
        f"the catalog of {first}",
        "",
        more_scopes=(_CATALOG_SCOPE,),
        limit_bytes=MAX_MANIFEST_BYTES,
    )
    names = _decode(response.body, _Catalog, first).repositories or ()
    return tuple(FoundImage(f"{first}/{name}") for name in names if rest in name)[:limit]


def _decode(body: bytes, kind: type[_T], host: str) -> _T:
    try:
        return lenient_json.decode(body, kind)
    except msgspec.MsgspecError as error:
        raise RegistryError(Code.CORRUPT, f"{host} did not respond with a list of images") from error
