"""What counts as data: the table of database engines, and the tables of data files and disposable paths. Pure.

Every guess about a user's data is here, so that the client, the managers and the nodes agree. A guess may add
protection, but never removes any. So there are three tests for a database, from the widest to the narrowest:

    `find_engine`       the image may contain a database    it gets more time to stop, and warnings about backups
    `server_engine`     the service probably runs it        it starts before its clients, and is not scaled by mistake
    `runs_only_server`  the service runs nothing else       it does not count as a writer of other data
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from swarmpy.model.spec.service_spec import IMAGE_LABEL, ContainerSpec, ServiceSpec
from swarmpy.model.spec.swarm_image import is_swarm_image

DATABASE_LABEL: Final = "swarmpy.image.database"
"""The service label that marks a built image as based on a database image. `database_base` computes its value."""
DATABASE_STOP_S: Final = 60


class Engine(NamedTuple):
    """A database server.

    Attributes:
        images: the last part of the names of its images. The first is the official image's.
        version_variable: the environment variable in which the official image has its version.
        server: the program that the official image runs.
        marker: a file name that identifies a directory as this server's data.
        data_path: where the official image writes, if the image does not declare that as a `VOLUME`.
        stop_s: the minimum time to stop. Redis loses its latest writes if it is killed while it saves them.
    """

    port: int
    images: tuple[str, ...] = ()
    version_variable: str = ""
    server: str = ""
    marker: str = ""
    data_path: str = ""
    stop_s: int = DATABASE_STOP_S


_POSTGRES_IMAGES: Final = ("postgres", "postgresql", "postgis", "pgvector", "timescaledb", "timescaledb-ha")
POSTGRES: Final = Engine(5432, _POSTGRES_IMAGES, "PG_VERSION", "postgres", marker="PG_VERSION")
ENGINES: Final = (
    POSTGRES,
    Engine(3306, ("mysql",), "MYSQL_VERSION", "mysqld", marker="ibdata1"),
    Engine(3306, ("mariadb",), "MARIADB_VERSION", "mariadbd", marker="ibdata1"),
    Engine(27017, ("mongo", "mongodb"), "MONGO_VERSION", "mongod", marker="WiredTiger"),
    Engine(6379, ("redis",), "REDIS_VERSION", "redis-server", data_path="/data"),
    Engine(6379, ("valkey",), "VALKEY_VERSION", "valkey-server", data_path="/data"),
    Engine(9042, ("cassandra",), "CASSANDRA_VERSION", "cassandra"),
    Engine(8086, ("influxdb",), "INFLUXDB_VERSION", "influxd"),
    Engine(0, ("rabbitmq",), "RABBITMQ_VERSION", "rabbitmq-server"),  # its port is often published on purpose
    # SQL Server, Oracle, etcd, CouchDB, Elasticsearch and Memcached are known only by their ports.
    *map(Engine, (1433, 1521, 2379, 5984, 9200, 11211)),
)
POSTGRES_HOME: Final = "/var/lib/postgresql"
"""The `VOLUME` of PostgreSQL 18 and later, which have their data in a directory such as `18/docker` below it."""
POSTGRES_OLD_DATA: Final = f"{POSTGRES_HOME}/data"
"""The `VOLUME` and the data directory of PostgreSQL 17 and earlier."""

DATABASE_PORTS: Final = frozenset(engine.port for engine in ENGINES if engine.port)
UNDECLARED_PATHS: Final = frozenset(engine.data_path for engine in ENGINES if engine.data_path)
SERVER_MARKERS: Final = frozenset(engine.marker for engine in ENGINES if engine.marker)
DATABASE_MARKERS: Final = SERVER_MARKERS | {"CURRENT", "flows.json"}
"""File names that mark their directory as the data of a database server, of LevelDB or of Node-RED."""
DATABASE_SUFFIXES: Final = (".db", ".sqlite", ".sqlite3", ".duckdb", ".mdb", ".rdb", ".aof", ".aof.manifest")
JOURNAL_SUFFIXES: Final = ("-wal", "-journal", ".wal")
"""The suffixes of the files that have a database file's latest writes."""
SQLITE_HEADER: Final = b"SQLite format 3\0"
THUMBNAIL_CACHE: Final = "Thumbs.db"

_SERVERS: Final = frozenset(engine.server for engine in ENGINES if engine.server)
_REDIS_TOOLS: Final = re.compile(r"(redis|valkey)-(cli|sentinel|benchmark|check-aof|check-rdb)|sleep|tail|true|echo")
_LOCAL_ONLY: Final = re.compile(
    r"--skip.networking|--port[ =]0\b|(--bind(.address|_ip)?|listen.addresses)[ =]['\"]*(127\.|localhost|['\"]| |$)"
)
"""The options with which a database server listens only on loopback or on a Unix socket."""
_LAUNCHERS: Final = ("exec", "docker-entrypoint.sh")
_SHELL_OPERATORS: Final = re.compile(r"[;&|\n]")
DATABASE_PATHS: Final = ("/var/lib/", "/data/", "/bitnami/")
SETTINGS_PATHS: Final = ("/etc/", "/usr/local/etc/", "/docker-entrypoint")
_TEMPORARY_PATHS: Final = ("/tmp/", "/var/tmp/", "/run/", "/var/run/")
_SCRATCH_PATHS: Final = (*_TEMPORARY_PATHS, "/var/cache/", "/var/log/")
_SYSTEM_PATHS: Final = ("/dev/", "/proc/", "/sys/", "/var/lib/dnf/", "/var/lib/rpm/")
_DISPOSABLE_DIRECTORIES: Final = frozenset(
    {"log", "logs", "tmp", "temp", "caches", "__pycache__", "node_modules", ".npm", ".pki", ".venv", ".next"}
)
_CACHE_SUFFIXES: Final = ("/cache", ".cache", "_cache", "-cache")
_DISPOSABLE_SUFFIXES: Final = (".log", ".pid", ".pyc", ".tmp", ".cache", "-shm", "nohup.out")


def is_temporary(path: str) -> bool:
    """Return whether a container path is a well-known place for temporary files, and so gets no image volume."""
    return f"{path}/".startswith(_TEMPORARY_PATHS)


def is_scratch(path: str) -> bool:
    """Return whether a container path is a well-known place for temporary files, caches or logs."""
    return f"{path}/".startswith(_SCRATCH_PATHS)


def is_disposable_directory(directory: str) -> bool:
    """Return whether the search for data in a container skips this directory. `directory` must end with `/`."""
    path = directory[:-1].lower()
    is_named_so = path.rpartition("/")[2] in _DISPOSABLE_DIRECTORIES or path.endswith(_CACHE_SUFFIXES)
    return is_named_so or directory in _SCRATCH_PATHS or directory in _SYSTEM_PATHS


def is_in_disposable(path: str) -> bool:
    return any(is_disposable_directory(path[: end + 1]) for end, char in enumerate(path) if char == "/")


def is_disposable_file(name: str) -> bool:
    return name.endswith(_DISPOSABLE_SUFFIXES) or ".log." in name


def is_database_path(path: str) -> bool:
    """Return whether a container's file is a database, as far as its path shows."""
    is_named_so = posixpath.basename(path) in DATABASE_MARKERS or path.endswith(DATABASE_SUFFIXES)
    return is_named_so and not is_in_disposable(path)


def is_changing_file(name: str, content: bytes) -> bool:
    """Return whether a project's file is clearly one that programs write to.

    A `.db` file that contains text is assumed to be a DNS zone file, not a database.
    """
    if name.endswith(".db") and content and b"\0" not in content:
        return False
    is_named_so = name.endswith((*DATABASE_SUFFIXES, ".log")) or name in ("acme.json", *SERVER_MARKERS)
    return is_named_so or content.startswith(SQLITE_HEADER)


def database_base(image_env: Iterable[str], image_command: Sequence[str] = ()) -> str:
    """Return a summary of the database settings in an image's configuration; empty if the image has no database.

    An example is `CMD=postgres PGDATA=/var/lib/postgresql/data PG_VERSION=17.2`. The summary includes `CMD` only if the
    image starts a database server, not if it only uses the server's tools.
    """
    names = {"PGDATA", *(engine.version_variable for engine in ENGINES if engine.version_variable)}
    entries = {entry for entry in image_env if entry.partition("=")[0] in names}
    if (program := posixpath.basename("".join(image_command[:1]))) in _SERVERS:
        entries.add(f"CMD={program}")
    return " ".join(sorted(entries))


def database_versions(spec: ServiceSpec) -> list[str]:
    """Return the versions of the databases that a service's built image is based on."""
    return [entry for entry in spec.labels.get(DATABASE_LABEL, "").split() if "_VERSION=" in entry]


def find_engine(spec: ServiceSpec) -> Engine | None:
    """Return the database engine that a service's image is, or may be built on.

    The result can be wrong: PHP images set `REDIS_VERSION` for an extension.
    """
    name = image_name(spec)
    base = spec.labels.get(DATABASE_LABEL, "")
    entries = {word for entry in base.split() for word in (entry, entry.partition("=")[0])}
    is_base = (row for row in ENGINES if entries & {row.version_variable, f"CMD={row.server}"})
    return next(is_base, None) or next((row for row in ENGINES if name in row.images), None)


def server_engine(spec: ServiceSpec) -> Engine | None:
    """Return `find_engine`'s result if the image's name or a command confirms it. A version variable is not enough."""
    if (engine := find_engine(spec)) is None:
        return None
    programs = {posixpath.basename(word) for word in _command_words(spec.task.container)}
    is_named_so = image_name(spec) in engine.images
    return engine if is_named_so or _is_built_to_serve(spec) or programs & _SERVERS else None


def runs_only_server(spec: ServiceSpec) -> bool:
    """Return whether a service is known to run a database server and nothing else. A script may do anything."""
    program = _only_program(spec.task.container)
    if find_engine(spec) is None or program is None:
        return False
    if program:
        return program in _SERVERS
    if DATABASE_LABEL in spec.labels or (spec.omitted is not None and spec.omitted.is_image_built):
        return _is_built_to_serve(spec)
    return is_official(_repository(spec))


def starts_network_server(spec: ServiceSpec) -> bool:
    """Return whether a service starts a database server that will listen on the network, as far as its spec shows."""
    container = spec.task.container
    if server_engine(spec) is None or _LOCAL_ONLY.search(" ".join(_command_words(container))):
        return False
    program = _only_program(container)
    return program in _SERVERS or (program == "" and (DATABASE_LABEL not in spec.labels or _is_built_to_serve(spec)))


def _is_built_to_serve(spec: ServiceSpec) -> bool:
    return any(entry.startswith("CMD=") for entry in spec.labels.get(DATABASE_LABEL, "").split())


def _only_program(container: ContainerSpec) -> str | None:
    """Return the name of the program that a container runs: empty for its image's default, and None for several."""
    if _SHELL_OPERATORS.search(_shell_script([*container.command, *container.args])):
        return None
    word = next((word for word in _command_words(container) if posixpath.basename(word) not in _LAUNCHERS), "")
    return "" if word.startswith("-") or word.endswith(".conf") else posixpath.basename(word)


def _shell_script(words: Sequence[str]) -> str:
    """Return the script of a command such as `sh -eu -c SCRIPT`; empty for any other command."""
    if not words or not re.fullmatch(r"(ba|da|a|z)?sh", posixpath.basename(words[0])):
        return ""
    options = (number for number, word in enumerate(words) if re.fullmatch(r"-[abd-z]*c[a-z]*", word))
    return next((word.strip() for word in words[next(options, len(words)) :] if not word.startswith("-")), "")


def _command_words(container: ContainerSpec) -> list[str]:
    """Return the words of a container's command or, if that is a shell with `-c`, of its script."""
    words = [*container.command, *container.args]
    script = _shell_script(words)
    try:
        return shlex.split(script) or words
    except ValueError:
        return script.split()


def official_postgres_base(spec: ServiceSpec) -> str:
    """Return the database settings that an official PostgreSQL image's tag implies; empty for other images.

    The result has the format of `database_base`, such as `CMD=postgres PGDATA=/var/lib/postgresql/data`.
    """
    major = re.match(r"(\d+)", _split_tag(spec.task.container.image)[1])
    if major is None or not _is_official(spec, POSTGRES):
        return ""
    directory = f"{POSTGRES_HOME}/{major[1]}/docker" if int(major[1]) >= 18 else POSTGRES_OLD_DATA
    return database_base([f"PGDATA={directory}"], [POSTGRES.server])


def undeclared_data_paths(spec: ServiceSpec) -> list[str]:
    """Return where a service's server saves data although its image may have no `VOLUME` there, as with Redis 8."""
    base = spec.labels.get(DATABASE_LABEL, "").split()
    engines = (row for row in ENGINES if row.data_path and (_is_official(spec, row) or f"CMD={row.server}" in base))
    return [engine.data_path for engine in engines if _may_save(spec.task.container)]


def _may_save(container: ContainerSpec) -> bool:
    """Return whether a command may run a Redis server that saves to disk. Assume so unless it is known not to."""
    words = _command_words(container)
    programs = [posixpath.basename(word) for word in words]
    if server := next((program for program in programs if program in _SERVERS), None):
        words = words[programs.index(server) + 1 :]
    elif words and not words[0].startswith("-") and not words[0].endswith(".conf"):
        return not _REDIS_TOOLS.fullmatch(_only_program(container) or "")
    # The last value of an option counts. A `--save` without a value turns the snapshots off, as an empty value does.
    options = {word: value for word, value in zip(words, [*words[1:], ""], strict=False) if word.startswith("--")}
    has_snapshots = options.get("--save", "1")[:1].isdecimal() or options["--save"].startswith("$")
    has_file = bool(words) and not words[0].startswith("-")
    has_log = options.get("--appendonly", "yes" if has_file else "no").lower() != "no"
    return "--sentinel" not in options and (has_snapshots or has_log)


def image_name(spec: ServiceSpec) -> str:
    """Return the last part of the name of a service's image, such as `postgis`."""
    return _repository(spec).rpartition("/")[2]


def _repository(spec: ServiceSpec) -> str:
    """Return the name of a service's image without its tag.

    For an image that was uploaded to the swarm, return the image name that the stack file gives.
    """
    image = spec.task.container.image
    image = spec.labels.get(IMAGE_LABEL, image) if is_swarm_image(image) else image
    return _split_tag(image)[0]


def _split_tag(image: str) -> tuple[str, str]:
    """Return an image's repository and its tag, which may be empty. A colon before a slash starts a registry's port."""
    owner, slash, last = image.partition("@")[0].rpartition("/")
    name, _, tag = last.partition(":")
    return f"{owner}{slash}{name}", tag


def is_official(image: str) -> bool:
    """Return whether an image is one of Docker Hub's official images, or a database's own image in any registry.

    A database's image is named like `HOST/redis`, `MIRROR/library/redis` or `valkey/valkey`. For other images,
    `HOST/library/` proves nothing, since that is also where Harbor puts a user's images by default.
    """
    owner, _, name = _split_tag(image)[0].rpartition("/")
    if not any(name in engine.images for engine in ENGINES):
        return bool(name) and re.fullmatch(r"((index\.)?docker\.io/?)?(library)?", owner) is not None
    is_registry = "/" not in owner and (owner == "localhost" or "." in owner or ":" in owner)
    return is_registry or owner.rpartition("/")[2] in ("", "library", "timescale", name)


def _is_official(spec: ServiceSpec, engine: Engine) -> bool:
    """Return whether a service has an engine's main official image, rather than a variant such as PostGIS."""
    repository = _repository(spec)
    return is_official(repository) and repository.rpartition("/")[2] == engine.images[0]
