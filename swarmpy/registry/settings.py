"""Registry settings for a node: mirrors, insecure registries, certificates and limits. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final
from urllib.parse import urlsplit

from swarmpy.errors import invalid
from swarmpy.util import proxies
from swarmpy.util.proxies import NO_PROXIES, Proxies, read_proxies
from swarmpy.util.units import parse_memory_bytes

GIB: Final = 1 << 30
DEFAULT_REGISTRY_VARIABLE: Final = "SWARMPY_DEFAULT_REGISTRY"
"""Environment variable with the `host:port` that serves short image names in place of Docker Hub."""
KEYS: Final = frozenset(
    {
        "mirrors",
        "insecure",
        "certificates",
        "layers_at_once",
        "max_unpacked_layer",
        "max_unpacked_image",
        "keep_versions",
        *proxies.KEYS,
    }
)


@dataclass(frozen=True, slots=True)
class RegistrySettings:
    """A node's registry and image settings.

    Args:
        mirrors: for each registry, the mirror URLs to try first, in order.
        insecure: hosts (`10.0.0.5:5000`, `10.0.0.5`) and networks (`10.0.0.0/8`) that may use plain HTTP or an
            unverified certificate. See also `trusts_loopback`.
        certificates: a directory in Docker's certs.d layout, empty for none. It has a subdirectory per `host:port`,
            with CA certificates in `*.crt` and client certificates in `*.cert` and `*.key`.
        layers_at_once: the number of concurrent layer downloads per image.
        max_unpacked_layer_bytes: the maximum unpacked size of one layer.
        max_unpacked_image_bytes: the maximum unpacked size of all layers of an image.
        keep_versions: how many unused images that services pulled by digest are kept per repository.
        proxies: the HTTP proxies for registry requests.
        default_registry: the `host:port` that replaces Docker Hub; empty for none. Unlike a mirror it has no fallback.
        trusts_loopback: whether loopback addresses count as insecure without being listed.
    """

    mirrors: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    insecure: tuple[str, ...] = ()
    certificates: str = ""
    layers_at_once: int = 3
    max_unpacked_layer_bytes: int = 32 * GIB
    max_unpacked_image_bytes: int = 64 * GIB
    keep_versions: int = 5
    proxies: Proxies = NO_PROXIES
    default_registry: str = ""
    trusts_loopback: bool = True


_NO_ENVIRONMENT: Final[Mapping[str, str]] = MappingProxyType({})


def read_settings(
    table: Mapping[str, object], where: str, environment: Mapping[str, str] = _NO_ENVIRONMENT
) -> RegistrySettings:
    """Parse and validate the `[registry]` table of a node's config file. `where` names it in error messages.

    Args:
        environment: supplies the default registry, and any proxies that the file does not set.

    Raises:
        SwarmError: INVALID_ARGUMENT.
    """
    if unknown := sorted(set(table) - KEYS):
        raise invalid(f"{where} has no key {unknown[0]!r}; valid keys are {', '.join(sorted(KEYS))}")
    defaults = RegistrySettings()
    certificates = table.get("certificates", "")
    if not isinstance(certificates, str):
        raise invalid(f"{where}: certificates must be a directory path, not {certificates!r}")
    insecure = _parse_strings(table.get("insecure", []), f"{where}: insecure")
    for host in insecure:
        _check_host(host, f"{where}: insecure")
    default_registry = environment.get(DEFAULT_REGISTRY_VARIABLE, "")
    if "/" in default_registry:
        raise invalid(f"{DEFAULT_REGISTRY_VARIABLE}={default_registry}: use HOST or HOST:PORT, without a scheme")
    if default_registry:
        _check_host(default_registry, DEFAULT_REGISTRY_VARIABLE)
    settings = RegistrySettings(
        mirrors=_parse_mirrors(table.get("mirrors", {}), where),
        insecure=insecure,
        certificates=certificates,
        layers_at_once=_parse_count(table, "layers_at_once", defaults.layers_at_once, range(1, 65), where),
        keep_versions=_parse_count(table, "keep_versions", defaults.keep_versions, range(1001), where),
        max_unpacked_layer_bytes=_parse_size(table, "max_unpacked_layer", defaults.max_unpacked_layer_bytes, where),
        max_unpacked_image_bytes=_parse_size(table, "max_unpacked_image", defaults.max_unpacked_image_bytes, where),
        proxies=read_proxies(table, environment, where),
        default_registry=default_registry,
    )
    for url in (url for urls in settings.mirrors.values() for url in urls):
        parts = urlsplit(url)
        if parts.scheme == "http" and not allows_plain_http(settings, parts.netloc):
            raise invalid(
                f"{where}: the mirror {url} uses plain HTTP: list {parts.netloc} under the `insecure` key to "
                "allow plain HTTP"
            )
    return settings


def allows_plain_http(settings: RegistrySettings, endpoint: str) -> bool:
    """Return whether `endpoint` (`host` or `host:port`) may use plain HTTP: it is loopback or listed as insecure."""
    parts = urlsplit(f"//{endpoint}")
    host = parts.hostname or ""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return (
            (settings.trusts_loopback and host == "localhost")
            or endpoint in settings.insecure
            or host in settings.insecure
        )
    if (settings.trusts_loopback and address.is_loopback) or endpoint in settings.insecure or host in settings.insecure:
        return True
    networks = (ipaddress.ip_network(entry) for entry in settings.insecure if "/" in entry)
    return any(address in network for network in networks)


def _parse_mirrors(table: object, where: str) -> dict[str, tuple[str, ...]]:
    if not isinstance(table, Mapping):
        raise invalid(
            f'{where}: mirrors must be a table of lists, such as mirrors."registry.example" = ["https://10.0.0.5"]'
        )
    found: dict[str, tuple[str, ...]] = {}
    for domain, urls in table.items():
        location = f"{where}: mirrors of {domain}"
        found[str(domain)] = _parse_strings(urls, location)
        for url in found[str(domain)]:
            parts = urlsplit(url)
            if parts.scheme not in ("http", "https") or not parts.hostname or parts.query or parts.fragment:
                raise invalid(f"{location}: {url!r} is not a URL such as https://10.0.0.5:5000")
            if parts.username is not None:
                raise invalid(f"{location}: a mirror URL cannot contain credentials: mirrors are accessed without them")
    return found


def _parse_strings(value: object, where: str) -> tuple[str, ...]:
    if not isinstance(value, list) or not all(isinstance(text, str) for text in value):
        raise invalid(f"{where} must be a list of strings, not {value!r}")
    return tuple(value)


def _check_host(host: str, where: str) -> None:
    try:
        if "/" in host:
            ipaddress.ip_network(host)
            return
        parts = urlsplit(f"//{host}")
        if parts.hostname and parts.port != 0 and not parts.path and parts.username is None:
            return
    except ValueError:
        pass
    raise invalid(f"{where}: {host!r} is neither HOST, HOST:PORT nor a network such as 10.0.0.0/8")


def _parse_count(table: Mapping[str, object], key: str, default: int, allowed: range, where: str) -> int:
    value = table.get(key, default)
    if not isinstance(value, int) or isinstance(value, bool) or value not in allowed:
        raise invalid(f"{where}: {key} must be a number from {allowed.start} to {allowed.stop - 1}, not {value!r}")
    return value


def _parse_size(table: Mapping[str, object], key: str, default: int, where: str) -> int:
    value = table.get(key)
    if value is None:
        return default
    if not isinstance(value, str | int) or isinstance(value, bool):
        raise invalid(f'{where}: {key} must be a size such as "32g", not {value!r}')
    return parse_memory_bytes(str(value))
