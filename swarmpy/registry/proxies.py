"""By which proxy a URL is asked, by the rules that Docker's daemon has from Go. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlsplit

from swarmpy.errors import invalid, precondition
from swarmpy.units import is_whole_number

KEYS: Final = ("http_proxy", "https_proxy", "no_proxy")
_SCHEMES: Final = ("http", "https")
_PORTS: Final = {"http": 80, "https": 443}


@dataclass(frozen=True, slots=True)
class Proxies:
    """URLs of proxies by the scheme of what is asked, empty for none, and who is asked without any.

    `no_proxy` is a list with commas: `example.com` with all below it, `.example.com` for what is below it alone,
    addresses, networks such as `10.0.0.0/8`, each with a port if only that is meant; `*` is everybody.
    """

    http_proxy: str = ""
    https_proxy: str = ""
    no_proxy: str = ""

    def for_url(self, url: str) -> str:
        """Return the URL of the proxy to ask; empty for none. This machine itself is never asked by one.

        Raises:
            SwarmError: FAILED_PRECONDITION, the proxy is of a kind that we do not speak to.
        """
        parts = urlsplit(url)
        proxy = self.https_proxy if parts.scheme == "https" else self.http_proxy
        if not proxy or self._is_direct(parts.hostname or "", parts.port or _PORTS.get(parts.scheme, 0)):
            return ""
        proxy = proxy if "://" in proxy else f"http://{proxy}"
        if urlsplit(proxy).scheme not in _SCHEMES:
            raise precondition(f"registries cannot be asked by the proxy {shown(proxy)}: give one that speaks HTTP")
        return proxy

    def _is_direct(self, host: str, port: int) -> bool:
        address = _address(host)
        if host == "localhost" or (address is not None and address.is_loopback):
            return True
        return any(_names(entry, host, port, address) for entry in self.no_proxy.lower().replace(" ", "").split(","))


NO_PROXIES: Final = Proxies()


def read_proxies(table: Mapping[str, object], environment: Mapping[str, str], where: str) -> Proxies:
    """Return the proxies that a configuration names, and what it leaves open from the environment.

    Raises:
        SwarmError: INVALID_ARGUMENT, a value is no text.
    """
    found = {}
    for key in KEYS:
        value = table.get(key, environment.get(key.upper()) or environment.get(key, ""))
        if not isinstance(value, str):
            raise invalid(f'{where}: {key} is a text such as "http://10.0.0.1:3128", not {value!r}')
        found[key] = value
    return Proxies(**found)


def shown(proxy: str) -> str:
    """Return a proxy's URL as it may be shown: without a password."""
    parts = urlsplit(proxy)
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"


def _address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def _names(entry: str, host: str, port: int, address: ipaddress.IPv4Address | ipaddress.IPv6Address | None) -> bool:
    """Tell whether an entry of `no_proxy` is about a host."""
    if entry in ("", "*"):
        return entry == "*"
    if "/" in entry:
        try:
            return address is not None and address in ipaddress.ip_network(entry, strict=False)
        except ValueError:
            return False
    if _address(entry) is None:
        name, _, only = entry.rpartition(":")
        if name and is_whole_number(only):
            if int(only) != port:
                return False
            entry = name.strip("[]")
    if address is not None:
        return _address(entry) == address
    entry = entry.removeprefix("*")
    return host.endswith(entry if entry.startswith(".") else f".{entry}") or host == entry
