"""Parsing of log receivers in Docker's option syntax: syslog, GELF and fluentd addresses, and Loki's URL and labels."""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote, urlsplit

from swarmpy.errors import SwarmError
from swarmpy.model.logs.log_attributes import check_tag
from swarmpy.util.addresses import parse_address

TCP: Final = "tcp"
TLS: Final = "tcp+tls"
UDP: Final = "udp"
UNIX: Final = "unix"
UNIXGRAM: Final = "unixgram"

DEFAULT_LOKI_LABELS: Final = "container_name={{.Name}}"
"""The default labels, the same as in Grafana's Docker driver."""
_LOKI_EXAMPLE: Final = "http://10.0.0.5:3100/loki/api/v1/push"
_LABEL_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*", re.ASCII)


@dataclass(frozen=True, slots=True)
class LogReceiver:
    """The address of a log receiver: either `host` and `port`, or the `path` of a Unix socket."""

    protocol: str
    host: str = ""
    port: int = 0
    path: str = ""

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.protocol}://{self.path or f'{host}:{self.port}'}"


def parse_syslog_address(text: str) -> LogReceiver | None:
    """Parse `syslog-address`. Return None for an empty value, which means the local syslog.

    Raises:
        ValueError: the address is invalid.
    """
    return _parse_receiver(text, (UDP, TCP, TLS, UNIX, UNIXGRAM), "udp://10.0.0.5:514", 514) if text else None


def parse_gelf_address(text: str) -> LogReceiver:
    """Parse `gelf-address`, which is required.

    Raises:
        ValueError: the address is invalid.
    """
    return _parse_receiver(text, (UDP, TCP), "udp://10.0.0.5:12201", 0)


def parse_fluentd_address(text: str) -> LogReceiver:
    """Parse `fluentd-address`, which defaults to fluentd on localhost.

    Raises:
        ValueError: the address is invalid.
    """
    if text and "://" not in text:
        text = f"{TCP}://{text}"
    found = _parse_receiver(text or "tcp://127.0.0.1", (TCP, "tls", UNIX), "10.0.0.5:24224", 24224)
    return LogReceiver(TLS, found.host, found.port) if found.protocol == "tls" else found


def _parse_receiver(text: str, protocols: Collection[str], example: str, port: int) -> LogReceiver:
    """Parse `protocol://address`. `port` is the default port, or 0 if the port is required."""
    protocol, separator, location = text.partition("://")
    message = f"{text!r} is not a valid address: use one such as {example}"
    if not separator or protocol not in protocols:
        raise ValueError(f"{message}; the protocols are {', '.join(protocols)}")
    if protocol in (UNIX, UNIXGRAM):
        if not location.startswith("/"):
            raise ValueError(f"{text!r} has no absolute path: write {protocol}:///path")
        return LogReceiver(protocol, path=location)
    try:
        address = parse_address(location, "the receiver", port or -1)
    except SwarmError as error:
        raise ValueError(message) from error
    return LogReceiver(protocol, address.host, address.port)


@dataclass(frozen=True, slots=True)
class LokiAddress:
    """Loki's push endpoint. `user` and `password` are empty if it needs no authentication."""

    is_tls: bool
    host: str
    port: int
    path: str
    user: str = ""
    password: str = ""

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{'https' if self.is_tls else 'http'}://{host}:{self.port}{self.path}"


def parse_loki_url(text: str) -> LokiAddress:
    """Parse `loki-url`.

    Raises:
        ValueError: the URL is invalid.
    """
    message = f"{text!r} is not a valid URL: use one such as {_LOKI_EXAMPLE}"
    try:
        url = urlsplit(text)
        port = url.port
    except ValueError as error:
        raise ValueError(message) from error
    if url.scheme not in ("http", "https") or not url.hostname or not text.isprintable() or " " in text:
        raise ValueError(message)
    is_tls = url.scheme == "https"
    path = (url.path or "/") + (f"?{url.query}" if url.query else "")
    user, password = unquote(url.username or ""), unquote(url.password or "")
    return LokiAddress(is_tls, url.hostname, port or (443 if is_tls else 80), path, user, password)


def parse_loki_labels(text: str) -> dict[str, str]:
    """Parse `loki-external-labels` into templates by label name.

    Raises:
        ValueError: a label is malformed, or its template is invalid.
    """
    found = {}
    for pair in text.split(","):
        name, equals, template = pair.partition("=")
        if not equals or _LABEL_NAME.fullmatch(name) is None:
            raise ValueError(f"has an invalid label {pair!r}: use labels such as job=web,name={{{{.Name}}}}")
        check_tag(template)
        found[name] = template
    return found
