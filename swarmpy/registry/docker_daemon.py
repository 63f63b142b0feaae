"""Conversion of the registry settings in Docker's daemon.json to the format of node.toml. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import urlsplit

import msgspec

from swarmpy import foreign_json
from swarmpy.errors import invalid
from swarmpy.registry.reference import DEFAULT_DOMAIN


class _Proxies(msgspec.Struct, rename="kebab"):
    http_proxy: str | None = None
    https_proxy: str | None = None
    no_proxy: str | None = None


class _Daemon(msgspec.Struct, rename="kebab"):
    registry_mirrors: tuple[str, ...] = ()
    insecure_registries: tuple[str, ...] = ()
    proxies: _Proxies = msgspec.field(default_factory=_Proxies)


def registry_table(raw: bytes, where: str) -> Mapping[str, object]:
    """Convert the contents of `daemon.json` to the equivalent `[registry]` table of node.toml.

    Its mirrors apply to Docker Hub. Those with an `http:` URL are added to the insecure list.

    Raises:
        SwarmError: INVALID_ARGUMENT if it cannot be parsed; `where` names the file in the message.
    """
    try:
        said = foreign_json.decode(raw or b"{}", _Daemon)
    except msgspec.MsgspecError as error:
        raise invalid(f"{where} cannot be read: {error}") from error
    mirrors = [url.rstrip("/") for url in said.registry_mirrors]
    plain = [urlsplit(url).netloc for url in mirrors if url.startswith("http:")]
    insecure = [entry.partition("://")[2] or entry for entry in said.insecure_registries]
    found: dict[str, object] = {}
    if mirrors:
        found["mirrors"] = {DEFAULT_DOMAIN: mirrors}
    if insecure or plain:
        found["insecure"] = [*insecure, *plain]
    return found | {name: value for name, value in msgspec.structs.asdict(said.proxies).items() if value}
