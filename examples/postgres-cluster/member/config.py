"""Patroni's configuration."""

import os
import sys
from collections.abc import Mapping

from member import etcd, layout

SCOPE = "db"
SHARED_CONFIG_KEY = f"/service/{SCOPE}/config"
INITIALIZED_KEY = f"/service/{SCOPE}/initialize"
PASSWORD_KEY = "/members/password"
"""The key of the random password with which the members log in to each other's PostgreSQL and Patroni."""
REPLICATOR = "cluster_replicator"

_SHARED_SETTINGS = (
    *("max_connections", "max_locks_per_transaction", "max_prepared_transactions", "max_replication_slots"),
    *("max_wal_senders", "max_worker_processes", "track_commit_timestamp", "wal_keep_size", "wal_level"),
)
"""The settings that Patroni takes only from etcd. All others are local, so that an update tries them on one member."""
_DEFAULT_SETTINGS = {
    "max_slot_wal_keep_size": "4GB",  # a member that is down must not fill the others' disks
    "wal_receiver_timeout": "10s",
    "wal_retrieve_retry_interval": "1s",
    "wal_sender_timeout": "10s",
}


def superuser() -> str:
    return os.environ.get("POSTGRES_USER") or "postgres"


def shared(settings: Mapping[str, str]) -> dict[str, object]:
    """Return the configuration that is kept in etcd."""
    return {
        "ttl": 20,  # the minimum; a failover starts when the primary's lock expires
        "loop_wait": 2,
        "retry_timeout": 9,
        "failsafe_mode": True,  # the primary outlasts a slow etcd, as long as it reaches both standbys
        # A commit is acknowledged only once a standby has it, and a standby that may lack one is never promoted.
        "synchronous_mode": "quorum",
        "synchronous_mode_strict": True,
        "synchronous_node_count": 1,
        "primary_start_timeout": 20,
        "postgresql": {
            "use_pg_rewind": True,
            "parameters": {name: value for name, value in settings.items() if name in _SHARED_SETTINGS},
        },
    }


def local(address: str, password: str, settings: Mapping[str, str]) -> dict[str, object]:
    """Return this member's configuration. It has no `bootstrap` section, so Patroni never creates a database.

    It has addresses instead of names, because Patroni caches a name for ten minutes and each task has a new address.
    """
    login = {"username": REPLICATOR, "password": password}
    method = os.environ.get("POSTGRES_HOST_AUTH_METHOD") or "scram-sha-256"
    return {
        "scope": SCOPE,
        "name": layout.own_name(),
        "log": {"deduplicate_heartbeat_logs": True},
        "restapi": {
            "listen": f"0.0.0.0:{layout.PATRONI_PORT}",
            "connect_address": f"{address}:{layout.PATRONI_PORT}",
            "authentication": login,
        },
        "etcd3": {"hosts": [f"{etcd.LOCAL}:{layout.ETCD_CLIENT_PORT}"], "use_proxies": True},
        "watchdog": {"mode": "off"},
        "postgresql": {
            "listen": f"*:{layout.POSTGRES_PORT}",
            "connect_address": f"{address}:{layout.POSTGRES_PORT}",
            "data_dir": str(layout.DATABASE),
            "pgpass": str(layout.SOCKETS / "pgpass"),
            "use_unix_socket": True,
            "use_unix_socket_repl": True,
            "authentication": {"superuser": {"username": superuser()}, "replication": login, "rewind": login},
            "create_replica_methods": ["clone"],
            "clone": {"command": f"{sys.executable} -m member.clone"},
            "parameters": {**_DEFAULT_SETTINGS, **settings, "unix_socket_directories": str(layout.SOCKETS)},
            "pg_hba": [
                "local all all trust",
                "local replication all trust",
                f"host all,replication {REPLICATOR} all scram-sha-256",
                f"host all,replication all all {method}",
            ],
        },
    }
