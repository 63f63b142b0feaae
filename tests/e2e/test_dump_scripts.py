"""The built-in dump scripts, with real servers that run as plain processes on ports and sockets of their own."""

from __future__ import annotations

import difflib
import os
import re
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from scripts.cluster.polling import blocking_until
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec
from swarmpy.model.storage.dump_commands import built_in_commands
from tests.support.needs import postgresql_programs
from tests.support.pages import ROOT
from tests.support.ports import free_port

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("postgresql", "mariadb")]

FILES = ROOT / "tests/testdata/databases"
PASSWORD = 'pa$s &w#rd!"*`x`\\'
AS_USER = {"user": "nobody", "group": "nogroup"} if os.geteuid() == 0 else {}  # PostgreSQL refuses root


@dataclass
class Server:
    """A server, with the environment of its container. `client` reads SQL, and logs in with `login`."""

    image: str
    env: dict[str, str]
    client: list[str]
    login: dict[str, str]

    def call(self, command, stdin=b"", **env) -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(command, input=stdin, env=self.env | env, capture_output=True, timeout=120, check=False)

    def script(self, action: str, stdin=b"", **env) -> subprocess.CompletedProcess[bytes]:
        commands = built_in_commands(ServiceSpec(task=TaskSpec(container=ContainerSpec(image=self.image))))
        return self.call(getattr(commands, action), stdin, **env)

    def sql(self, text: str, *options: str, **env) -> str:
        return output(self.call([*self.client, *options], text.encode(), **self.login | env)).decode().strip()


def output(result: subprocess.CompletedProcess[bytes]) -> bytes:
    assert result.returncode == 0, result.stderr.decode()
    return result.stdout


def error(result: subprocess.CompletedProcess[bytes]) -> str:
    assert result.returncode != 0 and PASSWORD.encode() not in result.stderr
    return result.stderr.decode()


@contextmanager
def home() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="db") as path:
        if AS_USER:
            shutil.chown(path, **AS_USER)
        yield Path(path)


@contextmanager
def running(command: list[str], env: dict[str, str], stop: signal.Signals) -> Iterator[None]:
    with subprocess.Popen(command, env=env, cwd="/", stderr=subprocess.DEVNULL, **AS_USER) as process:
        try:
            yield
        finally:
            process.send_signal(stop)


@contextmanager
def postgres(password: str, *options: str, listen: str = "127.0.0.1", programs: str = "") -> Iterator[Server]:
    """Start a server that wants a password on its socket too, and whose port is set only on its command line."""
    with home() as path:
        (path / "password").write_text(f"{password}\n")
        env = {"PATH": f"{programs or postgresql_programs()}:/usr/bin:/bin", "PGDATA": f"{path}/data"}
        env |= {"POSTGRES_USER": "admin", "POSTGRES_PASSWORD_FILE": f"{path}/password", "LANG": "C.UTF-8"}
        init = ["initdb", "--no-sync", "--auth=scram-sha-256", "-U", "admin", f"--pwfile={path}/password"]
        output(subprocess.run(init, env=env, cwd="/", capture_output=True, check=False, **AS_USER))
        port = str(free_port())
        client = ["psql", "-qAtw", "-vON_ERROR_STOP=1", f"-h{path}", f"-p{port}", "-Uadmin", "-dpostgres"]
        server = Server("postgres", env, client, {"PGPASSWORD": password, "PGOPTIONS": "-c synchronous_commit=local"})
        with running(["postgres", "-F", "-p", port, "-k", str(path), "-h", listen, *options], env, signal.SIGQUIT):
            blocking_until(lambda: server.call(client, **server.login).returncode == 0)
            server.sql("CREATE DATABASE shop; CREATE DATABASE template_gis IS_TEMPLATE true;")
            server.sql((FILES / "postgres-init.sql").read_text(), "-d", "shop")
            yield server


@contextmanager
def mariadb(password: str, *, listen: str = "--bind-address=127.0.0.1") -> Iterator[Server]:
    with home() as path:
        port, socket = f"port={free_port()}", f"socket={path}/socket"
        (path / ".my.cnf").write_text(f"[client]\n{port}\n{socket}\n")
        env = {"PATH": "/usr/sbin:/usr/bin:/bin", "HOME": str(path), "MYSQL_ROOT_PASSWORD": password}
        options = ["--no-defaults", f"--datadir={path}/data", "--innodb-log-file-size=8M", "--debug-no-sync"]
        init = ["mariadb-install-db", *options, "--auth-root-authentication-method=normal", "--skip-test-db"]
        output(subprocess.run(init, env=env, cwd="/", capture_output=True, check=False, **AS_USER))
        server = Server("mariadb", env, ["mariadb", "-uroot", "-N"], {})
        with running(["mariadbd", *options, f"--{port}", f"--{socket}", listen], env, signal.SIGKILL):
            initialize_mysql(server, password)
            yield server


def initialize_mysql(server: Server, password: str) -> None:
    blocking_until(lambda: server.call(server.client).returncode == 0)
    server.sql(f"CREATE DATABASE shop; USE shop; {(FILES / 'mariadb-init.sql').read_text()}")
    server.sql(f"SET sql_mode = NO_BACKSLASH_ESCAPES; ALTER USER root@localhost IDENTIFIED BY '{password}'")
    server.login = {"MYSQL_PWD": password}


Start = Callable[..., Server]


@pytest.fixture
def start() -> Iterator[Start]:
    with ExitStack() as servers:
        yield lambda engine, *args, **options: servers.enter_context(engine(*args, **options))


def contents(server: Server, **env: str) -> list[bytes]:
    """Return the lines of a server's dump, without random keys, and without the times at which routines were made."""
    dump = output(server.script("dump", **env))
    return re.sub(rb"restrict .*|Dump completed .*|(,'[-0-9 :]{19}'){2}", b"", dump).splitlines()


def differences(first: list[bytes], second: list[bytes]) -> list[bytes]:
    return [line[:200] for line in difflib.diff_bytes(difflib.unified_diff, first, second, n=0)]


def test_postgresql(start: Start):
    source, target = start(postgres, PASSWORD), start(postgres, "other")
    source.sql((FILES / "postgres-data.sql").read_text(), "-d", "shop")
    source.sql("""CREATE ROLE "o'brien" LOGIN PASSWORD 'x' VALID UNTIL '2040-01-01'""")
    dump = output(source.script("dump", PGHOST="/nonexistent"))

    target.sql("CREATE DATABASE staging")
    assert "the dump has no database staging" in error(target.script("load_as_copy", dump))
    target.sql("DROP DATABASE staging")
    output(target.script("load_as_copy", dump))
    assert "Käse" in target.sql("SELECT item FROM orders", "-d", "shop", "-U", "app", PGPASSWORD="initial")
    assert target.sql("SELECT rolname FROM pg_authid WHERE rolpassword > '' ORDER BY 1").split() == ["admin", "app"]

    inside_copy = dump[: dump.index(b"from the init script") + 4]
    for cut in (inside_copy, dump[: dump.index(b'-- Database "postgres" dump')]):
        assert "cut short" in error(target.script("load", cut))
    assert "syntax error" in error(target.script("load", dump.replace(b"ALTER ROLE", b"ALTER RULES")))

    output(target.script("load", dump))
    assert "cannot log in" in error(target.script("dump"))
    assert output(target.script("read_all")) == b""
    assert not differences(contents(target, POSTGRES_PASSWORD=PASSWORD), contents(source))


def test_postgresql_loads_what_psql_alone_cannot(start: Start):
    source, target = start(postgres, "secret"), start(postgres, "secret", "--synchronous-standby-names=absent")
    row = "SELECT pg_catalog.set_config('search_path', '', false);"
    source.sql(
        f"""CREATE EXTENSION earthdistance CASCADE;
        CREATE MATERIALIZED VIEW places AS SELECT ll_to_earth(1, 2);
        CREATE TABLE lines AS SELECT $${row}$$ AS line;
        ALTER DATABASE shop SET default_transaction_read_only = on""",
        "-dshop",
    )
    dump = output(source.script("dump"))
    # This session stays connected, as an extension's background worker does.
    session = [*target.client, "-cSELECT 'connected'", "-cSELECT pg_sleep(120)"]
    with subprocess.Popen(session, env=target.env | target.login, stdout=subprocess.PIPE) as worker:
        try:
            assert worker.stdout.readline() == b"connected\n"
            output(target.script("load", dump))
        finally:
            worker.kill()
    assert target.sql("SELECT line FROM lines, places", "-dshop") == row

    source.sql("ALTER DATABASE shop ALLOW_CONNECTIONS false")
    assert "would leave out database shop" in error(source.script("dump"))


def test_mariadb(start: Start):
    source, target = start(mariadb, PASSWORD), start(mariadb, "other")
    source.sql((FILES / "mariadb-data.sql").read_text())
    dump = output(source.script("dump"))

    target.sql("CREATE USER stager")
    assert "the dump has no role 'stager'@'%'" in error(target.script("load_as_copy", dump))
    target.sql("DROP USER stager")
    assert "cut short" in error(target.script("load", dump[: dump.index(b"-- Current Database: `mysql`")]))

    output(target.script("load_as_copy", dump))
    target.sql("FLUSH PRIVILEGES")
    assert target.sql("SELECT COUNT(*) FROM shop.orders", "-uapp", MYSQL_PWD="initial") == "2"
    assert "locked" in error(target.call([*target.client, "-uReport User"], MYSQL_PWD="reports"))

    output(target.script("load", dump))
    target.sql("FLUSH PRIVILEGES")
    assert not differences(contents(target, MYSQL_ROOT_PASSWORD=PASSWORD), contents(source))


def test_mariadb_loads_sequences_and_wide_tables_and_skips_a_broken_view(start: Start):
    server = start(mariadb, "secret")
    columns = ", ".join(f"c{number} varchar(60)" for number in range(200))
    server.sql(
        f"""CREATE SEQUENCE numbers; CREATE TABLE bills (id int DEFAULT NEXTVAL(numbers)); INSERT bills VALUES ();
        SET innodb_strict_mode = OFF; CREATE TABLE wide ({columns}) CHARSET latin1;
        CREATE VIEW intact AS SELECT * FROM bills;
        CREATE VIEW broken AS SELECT * FROM dropped_later; DROP TABLE dropped_later""",
        "shop",
    )
    output(server.script("read_all"))
    dump = output(server.script("dump"))
    output(server.script("load", dump))
    assert server.sql("SELECT id FROM shop.intact") == "1"
    assert "init script" not in error(server.script("load", dump.replace(b"INTO `orders`", b"INTO `missing`")))


def test_a_random_root_password_needs_a_user_who_sees_every_database(start: Start):
    server = start(mariadb, "unknown")
    server.sql("GRANT ALL ON shop.* TO app; DELETE FROM mysql.global_priv WHERE User = ''; FLUSH PRIVILEGES")
    server.env |= {"MYSQL_ROOT_PASSWORD": "", "MYSQL_RANDOM_ROOT_PASSWORD": "1"}
    server.env |= {"MYSQL_USER": "app", "MYSQL_PASSWORD": "initial"}
    server.sql("CREATE VIEW items AS SELECT item FROM orders", "shop")  # its definer is root
    server.sql("CREATE TABLE files (x longblob) SELECT REPEAT(0x00ff275c0a0d1a804142, 900000) AS x", "shop")
    checksum, dump = server.sql("SELECT MD5(x) FROM shop.files"), output(server.script("dump"))
    server.sql("DELETE FROM shop.orders")
    output(server.script("load", dump))
    assert server.sql("SELECT item, MD5(x) FROM shop.items, shop.files") == f"from the init script\t{checksum}"

    server.sql("CREATE DATABASE hidden")
    assert "cannot read every database: use the backup mode pause" in error(server.script("dump"))


@pytest.mark.parametrize(("engine", "listen"), [(postgres, ""), (mariadb, "--skip-networking")])
def test_a_server_that_initializes_a_volume_is_not_ready(start: Start, engine, listen):
    assert start(engine, "secret", listen=listen).script("ready").returncode != 0


def test_an_image_without_the_server_is_refused(tmp_path):
    (tmp_path / "sh").symlink_to("/bin/sh")
    message = error(Server("postgres", {"PATH": str(tmp_path)}, [], {}).script("dump"))
    assert "the image has no postgres: use the backup mode pause" in message
