"""Conversion of the registry settings in Docker's daemon.json to the format of node.toml. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import urlsplit

import msgspec

from swarmpy.errors import invalid
from swarmpy.registry.reference import DEFAULT_DOMAIN
from swarmpy.util import lenient_json


class _Proxies(msgspec.Struct, rename="kebab"):
    http_proxy: str | None = None
    https_proxy: str | None = None
    no_proxy: str | None = None


class _DaemonConfig(msgspec.Struct, rename="kebab"):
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
        config = lenient_json.decode(raw or b"{}", _DaemonConfig)
    except msgspec.MsgspecError as error:
        raise invalid(f"{where} cannot be read: {error}") from error
    mirrors = [url.rstrip("/") for url in config.registry_mirrors]
    http_hosts = [urlsplit(url).netloc for url in mirrors if url.startswith("http:")]
    insecure = [entry.partition("://")[2] or entry for entry in config.insecure_registries]
    found: dict[str, object] = {}
    if mirrors:
        found["mirrors"] = {DEFAULT_DOMAIN: mirrors}
    if insecure or http_hosts:
        found["insecure"] = [*insecure, *http_hosts]
    return found | {name: value for name, value in msgspec.structs.asdict(config.proxies).items() if value}
