"""The guide's refresh of staging, with a real PostgreSQL server and a volume of files."""

from __future__ import annotations

import asyncio
import json
import os
import shlex
import socket
from pathlib import Path

import pytest

from scripts.cluster import Node
from swarmpy.security.recovery_key import new_recovery_key
from tests.e2e.test_database_dumps import IMAGE, TIMEOUT_S, write_image
from tests.support.overlay_swarm import OverlaySwarm, load_images
from tests.support.pages import blocks
from tests.support.restic_repositories import create_repositories

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "ip", "nft", "restic", "postgresql")]

MAIL_PORT = 2525
MAIL = 'timeout 1 bash -c "echo >/dev/tcp/$MAIL_HOST/$MAIL_PORT" && echo sent || echo blocked'
MIGRATE = f"""psql -c "INSERT INTO orders (item) VALUES ('migrated by $STACK: $({MAIL})')" """
SITE = "psql -Atc 'SELECT item FROM orders ORDER BY id' && cat /uploads/photo"


def write_stack(stack: str, path: Path, mail_host: str) -> None:
    """Write a stack like the guide's, whose migration records whether it could reach the mail server."""
    common = {"image": IMAGE, "stop_grace_period": "2s", "deploy": {"update_config": {"monitor": "1ms"}}}
    db = {
        "entrypoint": ["/postgres-entrypoint.sh"],
        "environment": {"POSTGRES_USER": "notes", "POSTGRES_PASSWORD_FILE": "/run/secrets/password"},
        "secrets": ["password"],
        "volumes": ["/usr:/usr:ro", "data:/var/lib/postgresql/data"],
        "healthcheck": {"test": "pg_isready -h 127.0.0.1", "start_period": "2m", "start_interval": "200ms"},
        "x-swarmpy": {"backup": {"mode": "dump", "schedule": "@yearly"}},
    }
    login = {"PGHOST": "db", "PGUSER": "notes", "PGPASSWORD": "secret://password"}
    web = {
        "command": ["sh", "-c", "trap 'exit 0' TERM; sleep 3600 & wait"],
        "environment": {**login, "STACK": stack, "MAIL_HOST": mail_host, "MAIL_PORT": MAIL_PORT},
        "volumes": ["/usr:/usr:ro", "uploads:/uploads"],
        "depends_on": {"db": {"condition": "service_healthy"}},
        "x-swarmpy": {
            "backup": {"mode": "live", "schedule": "@yearly"},
            "before_update": {"command": ["bash", "-ec", MIGRATE.replace("$", "$$")]},
        },
    }
    document = {
        "services": {"db": common | db, "web": common | web},
        "volumes": {"data": {}, "uploads": {}},
        "secrets": {"password": {"external": True, "name": f"{stack}_password"}},
    }
    path.write_text(json.dumps(document))


async def shell(node: Node, service: str, script: str) -> str:
    return (await node.cli("service", "exec", service, "--", "bash", "-ec", script, timeout_s=TIMEOUT_S)).out


async def deploy(node: Node, stack: str, directory: Path) -> None:
    write_stack(stack, path := directory / f"{stack}.yml", node.address)
    await node.cli("secret", "create", f"{stack}_password", "-", stdin=f"secret-of-{stack}".encode())
    await node.cli("stack", "deploy", "--resolve-image", "never", "-c", str(path), stack, timeout_s=TIMEOUT_S)
    await shell(node, f"{stack}_web", f"echo photo of {stack} >/uploads/photo")


async def test_one_command_gives_staging_an_isolated_copy_with_its_own_password(tmp_path):
    key = new_recovery_key(os.urandom)
    create_repositories(tmp_path / "nfs", key, "notes_data", "notes_uploads")
    write_image(tmp_path / "image.tar")
    (guide,) = (block.text for block in blocks("docs/guide/backups.md") if "copy-data" in block.text)
    async with OverlaySwarm(1) as swarm:
        node = swarm.manager
        await load_images(node, tmp_path / "image.tar")
        with swarm.on_host(node, lambda: socket.create_server((node.address, MAIL_PORT))):
            target = ("--recovery-key-file=-", "main", str(tmp_path / "nfs"))
            await node.cli("backup", "target", "add", *target, stdin=key.encode())
            await asyncio.gather(deploy(node, "notes", tmp_path), deploy(node, "staging", tmp_path))
            for service in ("notes_db", "notes_web"):
                await node.cli("backup", "run", service, timeout_s=TIMEOUT_S)
            production = [await swarm.live(service) for service in ("notes_db", "notes_web")]

            copied = await node.cli(*shlex.split(guide.splitlines()[0])[2:], "--yes", timeout_s=TIMEOUT_S)
            assert (await shell(node, "staging_web", f"{SITE}; {MAIL}")).splitlines() == [
                "from the init script",
                "migrated by notes: sent",
                "migrated by staging: blocked",
                "photo of notes",
                "blocked",
            ]
            assert "refused" in await shell(node, "staging_web", "PGPASSWORD=secret-of-notes psql -l || echo refused")
            assert all(f"staging_{name}.replaced" in copied.out for name in ("data", "uploads"))
            assert "staging_db gets no passwords" in copied.out + copied.err
            assert "staging" not in await shell(node, "notes_web", SITE)
            for before in production:
                assert [task.id for task in await swarm.live(before[0].service_id)] == [task.id for task in before]

            await node.cli("stack", "end-isolation", "staging")

            async def can_mail() -> bool:
                return "sent" in await shell(node, "staging_web", MAIL)

            await swarm.until(can_mail, what="staging reaches the mail server")
