"""The health check of a Patroni member. It fails if Patroni hangs, or if a replica cannot follow the primary.

Patroni 3.0.2 decides only once, before it starts PostgreSQL, whether a replica must be rewound. After a power loss it
can miss the end of the replica's WAL. The replica then runs, but never catches up. A restart makes Patroni rewind it.
"""

import json
import sys
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.error import HTTPError
from urllib.request import urlopen

TIME_TO_CONNECT = timedelta(seconds=15)
"""The check passes for this long after PostgreSQL starts. That also ends the health check's long start period."""


def open_url(url: str, timeout_s: float) -> Any:
    try:
        return urlopen(url, timeout=timeout_s)
    except HTTPError as error:
        error.close()  # The error holds the open connection.
        raise


def read_status(url: str) -> Any:
    """Return a response of Patroni's API. It is empty if PostgreSQL or etcd is down, which a restart would not fix."""
    try:
        with open_url(url, timeout_s=1.5) as response:
            return json.load(response)
    except OSError:
        return {}


def is_stranded(api: str) -> bool:
    """Return whether this replica is on an older timeline than the primary, and has received no new WAL from it."""
    member = read_status(f"{api}/patroni")
    if member.get("role") != "replica" or not member.get("timeline"):
        return False
    if datetime.now(UTC) - datetime.fromisoformat(member["postmaster_start_time"]) < TIME_TO_CONNECT:
        return False
    if (member["xlog"]["received_location"] or 0) >= member["xlog"]["replayed_location"]:
        return False
    members = read_status(f"{api}/cluster").get("members", [])
    return any(other["role"] == "leader" and (other.get("timeline") or 0) > member["timeline"] for other in members)


def main(api: str) -> str | None:
    """Return why the member is unhealthy, or None if it is healthy."""
    try:
        open_url(f"{api}/liveness", timeout_s=4).close()
    except OSError as error:
        return f"Patroni fails its liveness check: {error}"
    return "this replica cannot follow the primary; a restart makes Patroni rewind it" if is_stranded(api) else None


if __name__ == "__main__":
    sys.exit(main("http://127.0.0.1:8008"))
