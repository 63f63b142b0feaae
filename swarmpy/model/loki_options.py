"""What the log driver loki is told: where Grafana's Loki takes lines, and by which labels they are found. Pure."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote, urlsplit

from swarmpy.model.log_attributes import check_tag

LABELS: Final = "container_name={{.Name}}"
"""What a user who names no labels gets, as with Grafana's driver for Docker."""
_EXAMPLE: Final = "http://10.0.0.5:3100/loki/api/v1/push"
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*", re.ASCII)


@dataclass(frozen=True, slots=True)
class LokiAddress:
    """Where lines are posted to; `user` and `password` are empty where Loki asks nobody who he is."""

    is_tls: bool
    host: str
    port: int
    path: str
    user: str = ""
    password: str = ""

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{'https' if self.is_tls else 'http'}://{host}:{self.port}{self.path}"


def loki_address(text: str) -> LokiAddress:
    """Return what `loki-url` says.

    Raises:
        ValueError: it is no such address.
    """
    refused = f"{text!r} is not an address: give one such as {_EXAMPLE}"
    try:
        url = urlsplit(text)
        port = url.port
    except ValueError as error:
        raise ValueError(refused) from error
    if url.scheme not in ("http", "https") or not url.hostname or not text.isprintable() or " " in text:
        raise ValueError(refused)
    is_tls = url.scheme == "https"
    path = (url.path or "/") + (f"?{url.query}" if url.query else "")
    user, password = unquote(url.username or ""), unquote(url.password or "")
    return LokiAddress(is_tls, url.hostname, port or (443 if is_tls else 80), path, user, password)


def loki_labels(text: str) -> dict[str, str]:
    """Return the templates of `loki-external-labels` by name.

    Raises:
        ValueError: one is no label, or its template names something that is not known.
    """
    found = {}
    for pair in text.split(","):
        name, equals, template = pair.partition("=")
        if not equals or _NAME.fullmatch(name) is None:
            raise ValueError(f"has {pair!r}, which is no label: give some such as job=web,name={{{{.Name}}}}")
        check_tag(template)
        found[name] = template
    return found
