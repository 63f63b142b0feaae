"""Validation of the user port's settings."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from swarmpy.addresses import BOOTSTRAP_OFFSET, CONTROL_PORT, USER_PORT, is_ip_address
from swarmpy.errors import Problem
from swarmpy.model.cluster import ClusterSpec

MAX_NAMES: Final = 32
_LABEL: Final = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_DNS_NAME: Final = re.compile(rf"(?:{_LABEL}\.)*{_LABEL}")


def check_user_port(spec: ClusterSpec) -> Iterator[Problem]:
    port, names = spec.access.port, spec.access.names
    taken = {CONTROL_PORT: "nodes", CONTROL_PORT + BOOTSTRAP_OFFSET: "joining nodes"}
    taken |= {spec.edge.http_port: "routes", spec.edge.https_port: "routes"}
    if not 0 <= port <= 65535:
        yield Problem("access.port", f"{port} is out of range: use 1 to 65535, or 0 to close the port")
    elif port and port in taken:
        yield Problem("access.port", f"{port} is the port for {taken[port]}: use another, such as {USER_PORT}")
    if len(names) > MAX_NAMES:
        yield Problem("access.names", f"{len(names)} names are too many: use at most {MAX_NAMES}")
        return
    for name in names:
        if name.rpartition(".")[2] == "swarmpy":  # the gateway's certificate would pass for a node's
            yield Problem("access.names", f"{name[:80]!r} is in the domain of node certificates: use another name")
        elif not is_ip_address(name) and not (len(name) <= 253 and _DNS_NAME.fullmatch(name)):
            yield Problem("access.names", f"{name[:80]!r} is invalid: use a lowercase DNS name or an IP address")
