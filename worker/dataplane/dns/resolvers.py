"""The host's upstream DNS servers, reloaded when resolv.conf changes."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

import structlog

from swarmpy.util.addresses import is_ip_address
from swarmpy.util.clock import Clock

RELOAD_INTERVAL_S: Final = 1.0
log = structlog.get_logger()


class HostDnsServers:
    """The servers listed in the resolv.conf at `path`, excluding this node's own DNS server.

    They are queried from this process's network namespace, so servers on the host's loopback work too.

    Args:
        is_own: returns whether this node's DNS server listens on port 53 of an address.
    """

    def __init__(self, path: Path, *, clock: Clock, is_own: Callable[[str], bool]) -> None:
        self._path = path
        self._clock = clock
        self._is_own = is_own
        self._checked_s = -RELOAD_INTERVAL_S
        self._seen: tuple[int, int, int] | None = None
        self._servers: tuple[str, ...] = ()

    def servers(self) -> tuple[str, ...]:
        """Return the servers in file order. The file is checked at most once a second."""
        now_s = self._clock.monotonic()
        if now_s - self._checked_s >= RELOAD_INTERVAL_S:
            self._checked_s = now_s
            self._reload()
        return tuple(server for server in self._servers if not self._is_own(server))

    def _reload(self) -> None:
        try:
            status = self._path.stat()
            seen = (status.st_ino, status.st_mtime_ns, status.st_size)
            if seen != self._seen:
                self._servers = parse_name_servers(self._path.read_text("utf-8", "replace"))
                self._seen = seen
        except OSError as error:
            if self._seen is not None or not self._servers:
                log.warning("resolv_conf_unreadable", path=str(self._path), error=str(error))
            self._seen = None  # keep the old servers: the file may be missing while it is replaced


def parse_name_servers(text: str) -> tuple[str, ...]:
    """Return the unique `nameserver` addresses in a resolv.conf, skipping invalid ones."""
    found: dict[str, None] = {}
    for line in text.splitlines():
        match line.split():
            case ["nameserver", server, *_] if is_ip_address(server):
                found[server] = None
    return tuple(found)
