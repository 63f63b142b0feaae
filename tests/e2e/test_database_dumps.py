"""The manual's databases and their built-in dumps, with real PostgreSQL and MariaDB servers.

The image has only the entrypoints in `tests/testdata/databases/`. Its programs are this machine's, mounted at /usr.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
from dataclasses import dataclass
from pathlib import Path

import pytest

from swarmpy.security.recovery_key import new_recovery_key
from tests.support.images import Entry, ImageBuilder, directory, symlink, write_layout_tar
from tests.support.needs import postgresql_programs
from tests.support.overlay_swarm import OverlaySwarm, load_images
from tests.support.pages import ROOT, blocks
from tests.support.restic_repositories import create_repositories

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.needs("containers", "ip", "nft", "restic", "tini", "postgresql", "mariadb"),
]

FILES = ROOT / "tests/testdata/databases"
IMAGE = "databases:1"
TIMEOUT_S = 180.0
AS_ROOT = "export MYSQL_PWD=$(cat $MARIADB_ROOT_PASSWORD_FILE); "


@dataclass(frozen=True)
class Database:
    """A stack from the manual, and shell commands for its container.

    Attributes:
        environment: overrides the manual's.
        client: runs the SQL on its standard input as the administrator.
        describe: prints everything that a restore must bring back.
        use: logs in with the users' passwords, calls a procedure that fires a trigger, and reads the result.
    """

    stack: str
    kind: str
    environment: dict[str, str]
    client: str
    describe: str
    use: str


def postgres(stack: str, user: str, name: str, environment: dict[str, str]) -> Database:
    login = f'psql -v ON_ERROR_STOP=1 -h "$HOSTNAME" -d {name} -At'  # unlike 127.0.0.1, that address needs a password
    return Database(
        stack,
        "postgres",
        environment,
        client=f"psql -v ON_ERROR_STOP=1 -U {user} -d {name}",
        describe=f"pg_dumpall -U {user} | grep -v 'restrict '",  # those lines have a random key
        use=f"""PGPASSWORD=changed {login} -U app -c "CALL place('new')"
            PGPASSWORD=reports {login} -U 'Report User' -c 'SELECT item FROM orders'""",
    )


DATABASES = (
    postgres("named", "admin", "shop", {"POSTGRES_USER": "admin", "POSTGRES_DB": "shop"}),
    postgres("unnamed", "postgres", "postgres", {"POSTGRES_DB": "postgres"}),
    Database(
        "maria",
        "mariadb",
        {},
        client=f"{AS_ROOT} mariadb",
        describe=f"""{AS_ROOT} mariadb-dump --skip-comments --hex-blob --routines --events --databases accounts shop
            mariadb-dump --skip-comments --system=users | grep -v healthcheck
            mariadb -e 'SHOW DATABASES'""",
        use="""mariadb -u app -pchanged shop -e "CALL place('new')"
            mariadb -u 'Report User' -preports shop -e 'SELECT item, twice(1) FROM orders'""",
    ),
)


def write_image(path: Path) -> None:
    entries = [
        *map(directory, ("etc", "usr", "run", "var", "var/lib", "opt")),
        directory("tmp", 0o1777),
        *(symlink(name, f"usr/{name}") for name in ("bin", "lib", "lib64")),
        symlink("var/run", "../run"),
        Entry("etc/passwd", b"root:x:0:0::/:/bin/sh\ndb:x:999:999::/tmp:/bin/sh\n"),
        Entry("etc/group", b"root:x:0:\ndb:x:999:\n"),
        *(Entry(file.name, file.read_bytes(), 0o755) for file in FILES.iterdir()),
    ]
    env = [f"PATH={postgresql_programs()}:/usr/sbin:/usr/bin:/", "LANG=C.UTF-8", "PGDATA=/var/lib/postgresql/data"]
    write_layout_tar(path, {IMAGE: ImageBuilder().layer(entries).build({"Env": env, "StopSignal": "SIGTERM"})})


def write_stack(database: Database, path: Path) -> list[str]:
    """Write the manual's stack file and what this test changes in it, and return the flags that name both."""
    (text,) = (one.text for one in blocks("docs/reference/databases.md") if f"image: {database.kind}:" in one.text)
    service = {
        "image": IMAGE,
        "entrypoint": [f"/{database.kind}-entrypoint.sh"],
        "environment": database.environment,
        "volumes": ["/usr:/usr:ro"],
        "deploy": {"update_config": {"monitor": "1ms"}},
    }
    path.mkdir()
    (path / "manual.yml").write_text(text)
    (path / "test.yml").write_text(json.dumps({"services": {"db": service}}))
    return ["-c", str(path / "manual.yml"), "-c", str(path / "test.yml")]


async def lose_and_restore(swarm: OverlaySwarm, database: Database, files: list[str]) -> None:
    stack, service = database.stack, f"{database.stack}_db"

    async def run(*arguments: str, **options):
        return await swarm.manager.cli(*arguments, timeout_s=TIMEOUT_S, **options)

    async def shell(script: str) -> str:
        return (await run("service", "exec", service, "--", "bash", "-ec", script)).out

    await run("stack", "deploy", "--resolve-image", "never", *files, stack)
    await shell(f"{database.client} < /{database.kind}-data.sql")
    expected = await shell(database.describe)
    assert all(word in expected for word in ("Käse", "Report User", "noted", "place"))
    await run("backup", "run", service)

    await run("stack", "rm", "--volumes", "--yes", stack)
    assert "Deploy it" in (await run("volume", "restore", f"{stack}_db")).out
    await run("stack", "deploy", "--resolve-image", "never", *files, stack)
    assert await shell(database.describe) == expected
    assert re.search("from the init script.*Käse.*new", await shell(database.use), re.DOTALL)


async def test_the_built_in_dumps_bring_everything_back_after_the_stack_was_removed(tmp_path):
    key = new_recovery_key(os.urandom)
    create_repositories(tmp_path / "nfs", key, *(f"{one.stack}_db" for one in DATABASES))
    write_image(tmp_path / "image.tar")
    async with OverlaySwarm(1) as swarm:
        node = swarm.manager
        await load_images(node, tmp_path / "image.tar")
        await node.cli(
            "backup", "target", "add", "--recovery-key-file=-", "main", str(tmp_path / "nfs"), stdin=key.encode()
        )
        await node.cli("secret", "create", "db_admin_password", "-", stdin=b"top-secret")
        async with asyncio.TaskGroup() as group:
            for database in DATABASES:
                group.create_task(lose_and_restore(swarm, database, write_stack(database, tmp_path / database.stack)))
