"""Counting of a task's inbound TCP connections, from `/proc/net/tcp` in its network namespace."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final, NamedTuple

import structlog

from swarmpy.errors import SwarmError
from swarmpy.worker.machine.namespace import run_in_each

_TABLES: Final = {"tcp": "sockstat", "tcp6": "sockstat6"}
"""Maps each socket table in `/proc/net` to the file with its per-namespace socket counts."""
_LISTENING: Final = 0x0A
_IN_USE: Final = frozenset({0x01, 0x03, 0x08})
"""TCP states that count as in use: ESTABLISHED, SYN_RECV, and CLOSE_WAIT (the client may await a response)."""
_IPV4_BYTES: Final = 4
_log = structlog.get_logger()


class TcpSocketRow(NamedTuple):
    """One row of `/proc/net/tcp`."""

    address: IPv4Address
    port: int
    peer: IPv4Address
    state: int


def count_connections(namespaces: Mapping[str, Path]) -> dict[str, int]:
    """Count each task's inbound connections. Blocks for about 0.3 ms per task that has sockets.

    Args:
        namespaces: the path of each task's network namespace, by task ID.

    Returns:
        The counts by task ID. Tasks that cannot be inspected are omitted.
    """
    found = {}
    for task_id, text in zip(namespaces, run_in_each(namespaces.values(), _read), strict=True):
        if isinstance(text, SwarmError):
            _log.warning("task_connection_count_failed", task=task_id, error=text.message)
        else:
            found[task_id] = count_inbound(parse(text))
    return found


def parse(text: str) -> Iterator[TcpSocketRow]:
    """Yield the IPv4 sockets in the text of `/proc/net/tcp` and `tcp6`."""
    for line in text.splitlines():
        fields = line.split()
        if len(fields) > 3 and fields[0].endswith(":") and ":" in fields[1]:
            (address, port), (peer, _) = _parse_endpoint(fields[1]), _parse_endpoint(fields[2])
            yield TcpSocketRow(address, port, peer, int(fields[3], 16))


def count_inbound(sockets: Iterable[TcpSocketRow]) -> int:
    """Count the sockets that are connections from other hosts to a listening port."""
    rows = list(sockets)
    addresses = {row.address for row in rows if not row.address.is_loopback}
    listening_ports = {row.port for row in rows if row.state == _LISTENING}
    return sum(
        row.state in _IN_USE and row.port in listening_ports and row.address in addresses and row.peer not in addresses
        for row in rows
    )


def _parse_endpoint(text: str) -> tuple[IPv4Address, int]:
    address, _, port = text.partition(":")
    # Addresses are printed as 32-bit words in host byte order. An IPv4-mapped address is the last of four.
    raw = bytes.fromhex(address)[-_IPV4_BYTES:]
    return IPv4Address(raw[::-1] if sys.byteorder == "little" else raw), int(port, 16)


def count_sockets_in_use(text: str) -> int:
    """Return the number of listening or connected TCP sockets, from the text of `sockstat` or `sockstat6`."""
    rows = (line.split() for line in text.splitlines() if line.startswith("TCP"))
    return sum(int(fields[fields.index("inuse") + 1]) for fields in rows)


def _read() -> str:
    """Return the TCP socket tables of the calling thread's network namespace.

    Reading a table makes the kernel scan the sockets of all namespaces, so empty tables are skipped.
    """
    here, texts = Path("/proc/thread-self/net"), []
    for name, stats_file in _TABLES.items():
        with contextlib.suppress(FileNotFoundError):  # a kernel without IPv6
            if count_sockets_in_use((here / stats_file).read_text()):
                texts.append((here / name).read_text())
    return "\n".join(texts)
