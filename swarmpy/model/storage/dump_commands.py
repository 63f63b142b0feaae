"""The commands that dump a service's database and load it again: the user's own, or the built-in ones. Pure.

The built-in commands are the scripts in `dump_scripts/`, which run in the service's container. They are derived at each
use and never stored, so a new release improves them without updating any service. The spec only chooses the engine's
script. The script then checks what the container really has, and says so if it cannot work.
"""

from __future__ import annotations

import functools
import re
from importlib import resources
from typing import Final, NamedTuple

from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.storage.engines import find_engine, image_name

Command = tuple[str, ...]


class DumpCommands(NamedTuple):
    """The commands for a service's container. A user's own commands leave all but the first two empty.

    Attributes:
        dump: writes all databases and roles to standard output.
        load: replaces a new server's data with the dump on standard input. The built-in one first waits until `ready`.
        load_as_copy: like `load`, but the server keeps its own passwords. It fails before it changes anything if the
            dump lacks a database or a role that the server has.
        ready: succeeds if the real server accepts connections, rather than the one that initializes an empty volume.
        read_all: reads every table, and prints nothing. It succeeds without reading where `dump` could never work, as
            when the container does not have the administrator's password.
    """

    dump: Command
    load: Command
    load_as_copy: Command = ()
    ready: Command = ()
    read_all: Command = ()

    @property
    def is_built_in(self) -> bool:
        return bool(self.ready)


class _Script(NamedTuple):
    """An engine's script, with the servers that it handles and the signs of an image that is built on one of them."""

    file: str
    servers: tuple[str, ...]
    data_path: str
    variables: re.Pattern[str]


_SCRIPTS: Final = (
    _Script("postgres.sh", ("postgres",), "/var/lib/postgresql/", re.compile(r"(PGDATA|POSTGRES_PASSWORD(_FILE)?)=")),
    _Script(
        "mysql.sh", ("mysqld", "mariadbd"), "/var/lib/mysql/", re.compile(r"(MYSQL|MARIADB)_[A-Z_]{0,20}ROOT_PASSWORD")
    ),
)


def dump_commands(spec: ServiceSpec) -> DumpCommands | None:
    """Return the commands that a service's backups use, or None if its backups are not dumps."""
    policy = spec.backup
    if policy is None or policy.mode is not BackupMode.DUMP:
        return None
    if uses_built_in_commands(policy):
        return built_in_commands(spec)
    return DumpCommands(policy.dump_command, policy.restore_command)


def uses_built_in_commands(policy: BackupPolicy | None) -> bool:
    return policy is not None and policy.mode is BackupMode.DUMP and not (policy.dump_command or policy.restore_command)


def built_in_commands(spec: ServiceSpec) -> DumpCommands | None:
    """Return the built-in commands for a service's engine, whatever its backup policy; None if there are none."""
    script = _find_script(spec)
    if script is None:
        return None
    text = _read(script.file) + _read("main.sh")
    return DumpCommands(*(("sh", "-c", text, "swarmpy-dump", action) for action in DumpCommands._fields))


def _find_script(spec: ServiceSpec) -> _Script | None:
    if image_name(spec).startswith("timescaledb"):  # its tables need steps of their own before and after a load
        return None
    if (engine := find_engine(spec)) is not None:
        return next((script for script in _SCRIPTS if engine.server in script.servers), None)
    container = spec.task.container
    paths = [f"{mount.target}/" for mount in container.mounts]
    by_path = (script for script in _SCRIPTS if any(path.startswith(script.data_path) for path in paths))
    by_variable = (script for script in _SCRIPTS if any(map(script.variables.match, container.env)))
    return next(by_path, None) or next(by_variable, None)


@functools.cache
def _read(name: str) -> str:
    return resources.files(__package__).joinpath("dump_scripts", name).read_text()
