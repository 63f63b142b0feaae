"""The members' names, ports and files."""

import os
import socket
from pathlib import Path

MEMBERS = ("db-1", "db-2", "db-3")

ETCD_CLIENT_PORT = 2379
ETCD_PEER_PORT = 2380
POSTGRES_PORT = 5432
PATRONI_PORT = 8008
STATUS_PORT = 8009

VOLUME = Path("/var/lib/postgresql/data")
DATABASE = VOLUME / "pgdata"
ETCD = VOLUME / "etcd"
JOINED = VOLUME / "joined"
"""Exists once this member's etcd has been part of a quorum."""
REBUILDING = VOLUME / "rebuilding"
"""Exists from when the database is set aside until its replacement follows the primary."""
LAST_SETUP = VOLUME / "last-setup"
"""Has the image, the user and the settings with which this member last worked."""
PUBLISHED = VOLUME / "published"
"""Has the shared configuration with which this member last started."""
SOCKETS = Path("/var/run/postgresql")
PATRONI_CONFIG = SOCKETS / "patroni.yaml"


def own_name() -> str:
    return socket.gethostname()


def peers() -> list[str]:
    return [name for name in MEMBERS if name != own_name()]


def host(member: str) -> str:
    """Return the name that resolves to a member's address on the members' own network."""
    return f"{member}.{os.environ['MEMBERS_NETWORK']}"
