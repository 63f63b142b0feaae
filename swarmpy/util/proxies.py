"""HTTP proxy selection for a URL, following the Go rules that Docker's daemon uses. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlsplit

from swarmpy.errors import invalid, precondition
from swarmpy.util.units import is_whole_number

KEYS: Final = ("http_proxy", "https_proxy", "no_proxy")
_SCHEMES: Final = ("http", "https")
_PORTS: Final = {"http": 80, "https": 443}


@dataclass(frozen=True, slots=True)
class Proxies:
    """The proxy URL for each request scheme (empty for none), and the hosts that bypass the proxy.

    `no_proxy` is a comma-separated list. `example.com` matches that domain and its subdomains, `.example.com` only the
    subdomains. IP addresses and networks such as `10.0.0.0/8` also work, a port limits a host to that port, and `*`
    matches everything.
    """

    http_proxy: str = ""
    https_proxy: str = ""
    no_proxy: str = ""

    def for_url(self, url: str) -> str:
        """Return the proxy for `url`, or an empty string for a direct connection. Loopback is never proxied.

        Raises:
            SwarmError: FAILED_PRECONDITION if the proxy's scheme is not HTTP or HTTPS.
        """
        parts = urlsplit(url)
        proxy = self.https_proxy if parts.scheme == "https" else self.http_proxy
        if not proxy or self._is_direct(parts.hostname or "", parts.port or _PORTS.get(parts.scheme, 0)):
            return ""
        proxy = proxy if "://" in proxy else f"http://{proxy}"
        if urlsplit(proxy).scheme not in _SCHEMES:
            raise precondition(f"unsupported registry proxy {redact_proxy_url(proxy)}: use an HTTP or HTTPS proxy")
        return proxy

    def _is_direct(self, host: str, port: int) -> bool:
        address = _parse_ip(host)
        if host == "localhost" or (address is not None and address.is_loopback):
            return True
        return any(
            _matches_no_proxy(entry, host, port, address) for entry in self.no_proxy.lower().replace(" ", "").split(",")
        )


NO_PROXIES: Final = Proxies()


def read_proxies(table: Mapping[str, object], environment: Mapping[str, str], where: str) -> Proxies:
    """Read proxy settings from a config table, falling back to environment variables for missing keys.

    Raises:
        SwarmError: INVALID_ARGUMENT if a value is not a string.
    """
    found = {}
    for key in KEYS:
        value = table.get(key, environment.get(key.upper()) or environment.get(key, ""))
        if not isinstance(value, str):
            raise invalid(f'{where}: {key} must be a string such as "http://10.0.0.1:3128", not {value!r}')
        found[key] = value
    return Proxies(**found)


def redact_proxy_url(proxy: str) -> str:
    """Return a proxy URL without its credentials, for display."""
    parts = urlsplit(proxy)
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"


def _parse_ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def _matches_no_proxy(
    entry: str, host: str, port: int, address: ipaddress.IPv4Address | ipaddress.IPv6Address | None
) -> bool:
    """Return whether a `no_proxy` entry matches a host and port."""
    if entry in ("", "*"):
        return entry == "*"
    if "/" in entry:
        try:
            return address is not None and address in ipaddress.ip_network(entry, strict=False)
        except ValueError:
            return False
    if _parse_ip(entry) is None:
        name, _, entry_port = entry.rpartition(":")
        if name and is_whole_number(entry_port):
            if int(entry_port) != port:
                return False
            entry = name.strip("[]")
    if address is not None:
        return _parse_ip(entry) == address
    entry = entry.removeprefix("*")
    return host.endswith(entry if entry.startswith(".") else f".{entry}") or host == entry
