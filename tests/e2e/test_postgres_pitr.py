"""The commands of examples/postgres-pitr, with real PostgreSQL, pgBackRest and S3 servers.

The image has only the example's files and an entrypoint. Its programs are this machine's, mounted at /usr.
"""

from __future__ import annotations

import json
import re
import shlex
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from tests.support import backup_servers as servers
from tests.support.images import Entry, ImageBuilder, directory, symlink, write_layout_tar
from tests.support.needs import postgresql_programs
from tests.support.overlay_swarm import OverlaySwarm, load_images
from tests.support.pages import ROOT

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.needs("containers", "ip", "nft", "tini", "postgresql", "pgbackrest", "minio", "openssl"),
]

EXAMPLE = ROOT / "examples/postgres-pitr"
IMAGE = "pitr:1"
EXAMPLE_TIME = "2026-01-31 13:05:42+00"
ENTRYPOINT = b"""#!/bin/sh
# Like the official image, it initializes an empty volume only if the command is the server.
set -e
if [ "$1" = postgres ]; then
    chmod 700 "$PGDATA"
    [ -s "$PGDATA/PG_VERSION" ] || initdb --no-sync --pwfile "$POSTGRES_PASSWORD_FILE"
    set -- "$@" -c listen_addresses='*'
fi
exec "$@"
"""


def write_image(path: Path) -> None:
    data = "var/lib/postgresql/data"
    entries = [
        *map(directory, ("etc", "etc/pgbackrest", "usr", "run", "var", "var/lib", "var/lib/postgresql", "opt")),
        directory("tmp", 0o1777),
        *(Entry(name, mode=0o700, kind=directory(name).kind, uid=999, gid=999) for name in (data, "run/postgresql")),
        *(symlink(name, f"usr/{name}") for name in ("bin", "lib", "lib64")),
        symlink("var/run", "../run"),
        Entry("etc/passwd", b"root:x:0:0::/:/bin/sh\npostgres:x:999:999::/tmp:/bin/sh\n"),
        Entry("etc/group", b"root:x:0:\npostgres:x:999:\n"),
        Entry("etc/pgbackrest/pgbackrest.conf", (EXAMPLE / "pgbackrest.conf").read_bytes()),
        Entry("opt/entrypoint", ENTRYPOINT, 0o755),
        *(Entry(f"opt/{file.name}", file.read_bytes(), 0o755) for file in EXAMPLE.glob("pitr-*")),
    ]
    env = [f"PATH={postgresql_programs()}:/usr/bin:/opt", "LANG=C.UTF-8", f"PGDATA=/{data}"]
    config = {"Env": env, "StopSignal": "SIGINT", "Entrypoint": ["/opt/entrypoint"]}
    write_layout_tar(path, {IMAGE: ImageBuilder().layer(entries).build(config)})


def write_stack(tmp_path: Path, endpoint: str) -> list[str]:
    """Write the example with the test's image and server, and return the flags that name its files."""
    text = (EXAMPLE / "compose.yaml").read_text().replace("build: .", f"image: {IMAGE}")
    (tmp_path / "compose.yaml").write_text(text)
    (tmp_path / ".env").write_text(f"S3_ENDPOINT={endpoint}\nS3_BUCKET=bucket\n")
    changes = {"environment": {"PGBACKREST_REPO1_STORAGE_VERIFY_TLS": "n"}, "volumes": ["/usr:/usr:ro"]}
    quick = {"deploy": {"update_config": {"monitor": "1ms"}}}
    (tmp_path / "test.yaml").write_text(json.dumps({"services": {"db": changes | quick, "backup": changes}}))
    return ["--resolve-image", "never", "-c", str(tmp_path / "compose.yaml"), "-c", str(tmp_path / "test.yaml")]


def readme_commands(heading: str) -> list[str]:
    """Return the last block of commands under a heading."""
    section = (EXAMPLE / "README.md").read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[-1].splitlines()


async def test_the_database_returns_to_a_chosen_second_and_survives_the_loss_of_its_volume(tmp_path):
    write_image(tmp_path / "image.tar")
    async with OverlaySwarm(1) as swarm, AsyncExitStack() as cleanup:
        node, storage = swarm.manager, swarm.hosts.locate(2)
        files = write_stack(tmp_path, f"{storage.address}:9000")
        settings = (tmp_path / ".env").read_text()

        async def run(line: str) -> None:
            variables, _, command = line.partition("swarmpy ")
            (tmp_path / ".env").write_text(settings + variables.strip())
            await node.cli(*shlex.split(command.replace("--build -c compose.yaml", shlex.join(files))), timeout_s=120)

        async def sql(*statements: str) -> str:
            commands = (word for statement in statements for word in ("-c", statement))
            psql = ("psql", "-h", "/var/run/postgresql", "-qAt", "-v", "ON_ERROR_STOP=1", *commands)
            return (await node.cli("service", "exec", "pg_db", "--", *psql)).out.strip()

        await load_images(node, tmp_path / "image.tar")
        secrets = {"s3_key": servers.LOGIN.username, "s3_secret": servers.LOGIN.password}
        for name, value in (secrets | {"passphrase": "phrase", "db_password": "password"}).items():
            await node.cli("secret", "create", f"pitr_{name}", "-", stdin=value.encode())
        servers.write_certificates(tmp_path, storage.address)
        cleanup.enter_context(servers.s3_server(tmp_path, storage))
        cleanup.push_async_callback(run, "swarmpy stack rm pg")  # PostgreSQL needs the bucket to shut down
        for line in ("swarmpy stack deploy --build -c compose.yaml pg", *readme_commands("Deploy")):
            await run(line)

        await sql("SELECT pg_sleep(1)", "CREATE TABLE orders (item text)", "INSERT INTO orders VALUES ('kept')")
        second = await sql("SELECT date_trunc('second', clock_timestamp()) FROM pg_sleep(1)")
        await sql("DELETE FROM orders")
        for line in readme_commands("Return to an earlier time"):
            if "pitr-restore" in line:  # a server that was killed leaves this file
                await run("swarmpy service run pg_db -- sh -c 'echo 1 > $PGDATA/postmaster.pid'")
            await run(line.replace(EXAMPLE_TIME, second))
        assert await sql("SELECT item FROM orders") == "kept"

        await run("swarmpy service restart pg_backup")  # the scheduled job, on the database's volumes
        assert (await node.cli("service", "exec", "pg_db", "pgbackrest", "info")).out.count(" backup: ") == 3
        await sql("INSERT INTO orders VALUES ('after the last backup')")
        for line in readme_commands("After losing the node"):
            await run(line)
        assert (await sql("SELECT item FROM orders")).splitlines() == ["kept", "after the last backup"]
