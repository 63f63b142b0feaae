"""Tests of counting a task's inbound connections from `/proc/net/tcp`."""

from __future__ import annotations

import errno
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from swarmpy.worker.machine import namespace
from swarmpy.worker.network.connections import (
    TcpSocketRow,
    count_connections,
    count_inbound,
    count_sockets_in_use,
    parse,
)

OWN = IPv4Address("10.0.1.5")
CLIENT = IPv4Address("10.0.1.9")
LISTENING, ESTABLISHED, CLOSE_WAIT, TIME_WAIT = 0x0A, 0x01, 0x08, 0x06

# As a machine with little-endian numbers prints them.
TABLE = """\
  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 00000000:0050 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1 1
   1: 0501000A:0050 0901000A:C350 01 00000000:00000000 00:00000000 00000000     0        0 2 1
  sl  local_address                         remote_address                        st tx_queue rx_queue
   0: 0000000000000000FFFF00000501000A:1F90 0000000000000000FFFF00000901000A:C351 08 00000000:00000000
"""


def heard(port: int) -> TcpSocketRow:
    return TcpSocketRow(IPv4Address(0), port, IPv4Address(0), LISTENING)


def test_ipv4_and_ipv6_tables_are_parsed() -> None:
    assert list(parse(TABLE)) == [
        heard(80),
        TcpSocketRow(OWN, 80, CLIENT, ESTABLISHED),
        TcpSocketRow(OWN, 8080, CLIENT, CLOSE_WAIT),
    ]
    assert count_inbound(parse(TABLE)) == 1


def test_outbound_and_closed_connections_are_not_counted() -> None:
    rows = [
        heard(80),
        TcpSocketRow(OWN, 40000, CLIENT, ESTABLISHED),  # it is the client
        TcpSocketRow(OWN, 80, CLIENT, TIME_WAIT),
        TcpSocketRow(OWN, 80, OWN, ESTABLISHED),  # it asks itself
        TcpSocketRow(IPv4Address("127.0.0.1"), 80, IPv4Address("127.0.0.1"), ESTABLISHED),
    ]
    assert count_inbound(rows) == 0
    assert count_inbound([*rows, TcpSocketRow(OWN, 80, CLIENT, CLOSE_WAIT)]) == 1


def test_in_use_count_excludes_time_wait() -> None:
    assert count_sockets_in_use("sockets: used 9\nTCP: inuse 3 orphan 0 tw 7 alloc 5 mem 1\nUDP: inuse 4 mem 1\n") == 3
    assert count_sockets_in_use("TCP6: inuse 0\nUDP6: inuse 2\n") == 0


def test_task_is_omitted_on_descriptor_exhaustion(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its drain timeout ends the wait; the worker goes on."""

    def read() -> str:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(namespace, "_enter", lambda _path: None)
    monkeypatch.setattr("swarmpy.worker.network.connections._read", read)
    assert count_connections({"one": Path("one")}) == {}
