"""Queries of PostgreSQL and its processes. All queries raise OSError if they fail."""

import contextlib
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import psycopg2
from psycopg2.extensions import encrypt_password, quote_ident

from member import config, layout

_REWIND_FUNCTIONS = (
    "pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), pg_read_binary_file(text), "
    "pg_read_binary_file(text, bigint, bigint, boolean)"
)


def set_passwords(members_password: str) -> None:
    """Give the superuser the password in the secret, and create or update the members' role."""
    passwords = {config.REPLICATOR: members_password}
    if file := os.environ.get("POSTGRES_PASSWORD_FILE"):
        passwords[config.superuser()] = Path(file).read_text().rstrip("\n")
    with _connect() as cursor:
        cursor.execute("SET synchronous_commit = local")  # no standby can connect before its role exists
        cursor.execute("SELECT FROM pg_roles WHERE rolname = %s", [config.REPLICATOR])
        if not cursor.rowcount:
            cursor.execute(f"CREATE ROLE {config.REPLICATOR} LOGIN REPLICATION")
        cursor.execute(f"GRANT CONNECT ON DATABASE postgres TO {config.REPLICATOR}")
        cursor.execute(f"GRANT EXECUTE ON FUNCTION {_REWIND_FUNCTIONS} TO {config.REPLICATOR}")
        for role, password in passwords.items():
            hashed = encrypt_password(password, role, cursor, "scram-sha-256")  # statements may be logged
            cursor.execute(f"ALTER ROLE {quote_ident(role, cursor)} PASSWORD '{hashed}'")


def is_primary(address: str, members_password: str) -> bool:
    with _connect(host=address, user=config.REPLICATOR, password=members_password) as cursor:
        cursor.execute("SELECT WHERE NOT pg_is_in_recovery()")
        return bool(cursor.rowcount)


def accepts_login() -> bool:
    """Return whether this member's PostgreSQL runs, and knows the superuser."""
    try:
        with _connect():
            return True
    except OSError:
        return False


def system_id() -> str | None:
    """Return the ID of the cluster to which this member's database belongs, if it can be read."""
    command, environ = ["pg_controldata", layout.DATABASE], {**os.environ, "LC_ALL": "C"}
    output = subprocess.run(command, env=environ, capture_output=True, check=False).stdout
    found = re.search(rb"system identifier: +(\d+)", output)
    return found[1].decode() if found else None


def is_being_repaired() -> bool:
    """Return whether Patroni is copying the database, rewinding it, or running the crash recovery before a rewind."""
    return any(re.match(r"\S*(pg_basebackup|pg_rewind|postgres --single)", line) for line in _command_lines())


def replayed_segment() -> str:
    """Return the name of the WAL file that is being replayed, if any. This works before connections are accepted."""
    matches = (re.search(r"startup +recovering ([0-9A-F]{24})", line) for line in _command_lines())
    return next((match[1] for match in matches if match), "")


def _command_lines() -> list[str]:
    return [" ".join(process.info["cmdline"] or ()) for process in psutil.process_iter(["cmdline"])]


@contextlib.contextmanager
def _connect(**login: str) -> Iterator[Any]:
    login = login or {"host": str(layout.SOCKETS), "user": config.superuser()}
    options = "-c statement_timeout=5s -c default_transaction_read_only=off"
    try:
        connection = psycopg2.connect(
            dbname="postgres", connect_timeout=3, tcp_user_timeout=5000, options=options, **login
        )
        with contextlib.closing(connection):
            connection.autocommit = True
            yield connection.cursor()
    except psycopg2.Error as error:
        raise OSError(str(error).strip()) from error
