"""Clients on the stacks' networks, each with one long-lived connection: python -m scripts.trial.load.overlay RECORDS

They set no keepalive and no read timeout below `GIVE_UP_S`, like most applications, so that only the swarm can end a
connection to a lost task in time.
"""

from __future__ import annotations

import socket
import sys
import threading
from pathlib import Path
from typing import Any, Final

import psycopg2

from scripts.trial.load.records import GIVE_UP_S, LoadClient, run

_PRIMARY: Final = "host=pg_db user=postgres connect_timeout=2 keepalives=0"


class Ledger:
    """Inserts rows on Patroni's primary."""

    def __init__(self, password: str) -> None:
        self._password = password
        self._connection: Any = None

    def insert(self, key: str) -> None:
        connection, self._connection = self._connection or psycopg2.connect(_PRIMARY, password=self._password), None
        connection.autocommit = True
        with socket.fromfd(connection.fileno(), socket.AF_INET, socket.SOCK_STREAM) as duplicate:
            watchdog = threading.Timer(GIVE_UP_S, duplicate.shutdown, [socket.SHUT_RDWR])
            watchdog.start()
            try:
                connection.cursor().execute("INSERT INTO ledger VALUES (%s)", [key])
            except psycopg2.Error:
                connection.close()
                raise
            finally:
                watchdog.cancel()
        self._connection = connection


class RedisPing:
    """Pings the shop's Redis through its VIP."""

    def __init__(self) -> None:
        self._socket: socket.socket | None = None

    def ping(self, key: str) -> None:
        connection, self._socket = self._socket or socket.create_connection(("redis", 6379), 2.0), None
        try:
            connection.settimeout(GIVE_UP_S)
            connection.sendall(b"PING\r\n")
            if (response := connection.recv(256)) != b"+PONG\r\n":
                raise ConnectionError(f"the response was {response!r}")
        except OSError:
            connection.close()
            raise
        self._socket = connection


if __name__ == "__main__":
    clients = [LoadClient("redis", 0.25, RedisPing().ping)]
    if (secret := Path("/run/secrets/pg_db_password")).exists():
        clients.append(LoadClient("patroni", 0.25, Ledger(secret.read_text()).insert))
    run(clients, Path(sys.argv[1]))
