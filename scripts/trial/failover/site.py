"""The notes application on the trial's hosts, operated with the guide's commands."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import shutil
import time
from pathlib import Path
from typing import Final

import yaml

from scripts.cluster import Node
from scripts.cluster.command_line import Output
from scripts.trial import imitations
from scripts.trial.deployment import Deployment, TrialError
from scripts.trial.failover.hosts import RebootingHosts
from swarmpy.errors import SwarmError
from swarmpy.model.storage.backup_target import TargetAccess

SITE: Final = "notes.internal"
DB: Final = "notes_db"
RECOVERY_TIMEOUT_S: Final = 240.0
PLAIN: Final = "plain"
"""The variant with the application's own database, before the guide replaces it."""
_STEADY_S: Final = 3.0
_NO_REGISTRIES: Final = """unqualified-search-registries = ["docker.io"]
registry = [{prefix = "docker.io", location = "127.0.0.1:1"}, {prefix = "quay.io", location = "127.0.0.1:1"}]
"""


class Site(Deployment):
    """`project` is a copy of examples/notes, with a copy of examples/postgres-cluster in it."""

    hosts: RebootingHosts

    def __init__(self, hosts: RebootingHosts, bucket: TargetAccess, output: Path) -> None:
        super().__init__(hosts, output)
        self.bucket = bucket
        self.project = hosts.root / "notes"
        self.members = 3
        """How many tasks the database has."""
        self.in_no_backup: set[str] = set()
        """The notes that a restore has discarded, because they were newer than its backup."""

    async def set_up(self, variant: str) -> None:
        shutil.copytree(imitations.NOTES, self.project)
        shutil.copytree(
            imitations.CLUSTER, self.project / "postgres-cluster", ignore=shutil.ignore_patterns("__pycache__")
        )
        (self.project / ".env").write_text("POSTGRES_USER=notes\n")
        (self.project / "init.sql").write_text("CREATE TABLE made_by_init_script ();")
        (self.hosts.root / "registries.conf").write_text(_NO_REGISTRIES)
        self.include(variant)
        if variant == PLAIN:
            await self.import_plain_image()
        await self.open_bucket("backup", "target", "add", "--recovery-key-file=-", "main")
        await self.cli("secret", "create", "notes_db_password", "-", stdin=secrets.token_hex())

    def include(self, variant: str) -> None:
        """Replace the database in the application's stack file with one of the directory's files, unless PLAIN."""
        stack = yaml.safe_load((imitations.NOTES / "compose.yaml").read_text())
        stack["services"]["web"]["x-swarmpy"]["routes"] = [{"host": SITE, "port": 8000, "tls": "internal"}]
        if variant != PLAIN:
            del stack["services"]["db"], stack["volumes"]
            stack["include"] = [{"path": [f"postgres-cluster/{variant}", "db.yaml"]}]
        (self.project / "compose.yaml").write_text(yaml.safe_dump(stack))
        override = {"volumes": ["../init.sql:/docker-entrypoint-initdb.d/init.sql:ro"]}
        (self.project / "db.yaml").write_text(yaml.safe_dump({"services": {"db": override}}))
        self.members = 3 if variant == "compose.yaml" else 1

    def set_variable(self, name: str, value: str) -> None:
        with (self.project / ".env").open("a") as variables:
            variables.write(f"{name}={value}\n")

    async def import_plain_image(self) -> None:
        """Give the hosts the image of a single PostgreSQL, which they cannot pull."""
        archive = self.hosts.root / "postgres.tar"
        await asyncio.to_thread(imitations.write_archive, imitations.POSTGRES_IMAGE, archive)
        await asyncio.gather(*(self.cli("image", "import", str(archive), on=node) for node in self.hosts.nodes))
        archive.unlink()

    async def deploy(self, *args: str, stack: str = "notes", file: Path | None = None, **variables: str) -> Output:
        """Deploy with `--build`. `args` are services and options, and `variables` its environment."""
        file = file or self.project / "compose.yaml"
        options = ("--build", "--builder=buildah", "--resolve-image=never", f"--compose-file={file}")
        registries = {"CONTAINERS_REGISTRIES_CONF": str(self.hosts.root / "registries.conf")}
        environ = {**imitations.BUILD_ENVIRON, **registries, **variables}
        return await self.cli("stack", "deploy", *options, stack, *args, environ=environ)

    async def open_bucket(self, *args: str) -> Output:
        login = self.bucket.credentials
        environ = {"AWS_ACCESS_KEY_ID": login.username, "AWS_SECRET_ACCESS_KEY": login.password}
        return await self.cli(*args, self.bucket.url, stdin=self.bucket.recovery_key, environ=environ)

    def load(self) -> contextlib.AbstractAsyncContextManager[None]:
        return self._visitors("scripts.trial.load.notes", SITE, *self.hosts.nodes)

    async def leader(self) -> Node:
        (name,) = [
            row.name for row in await self.control_host.client.nodes.list() if row.manager and row.manager.leader
        ]
        return next(node for node in self.hosts.nodes if node.name == name)

    async def run_on_primary(self, *command: str) -> str:
        slot = (await self.primary(DB)).slot if self.members > 1 else 1
        return (await self.cli("service", "exec", f"{DB}.{slot}", "--", *command, quiet=True)).out

    async def sql(self, query: str) -> list[str]:
        return (await self.run_on_primary("psql", "-U", "notes", "-Atc", query)).split()

    def avoid(self, host: Node) -> None:
        """Run the commands on another host."""
        self.control_host = next(node for node in self.hosts.nodes if node is not host)

    async def wait_for_write(self, since_s: float) -> None:
        """Wait until a write that started after `since_s` has succeeded."""
        while not any(write.start_s > since_s and not write.error for write in self.operations()):
            if time.time() > since_s + RECOVERY_TIMEOUT_S:
                raise TrialError(f"no write has succeeded for {RECOVERY_TIMEOUT_S:g} s")
            await asyncio.sleep(0.5)

    async def wait_until_healthy(self) -> None:
        """Wait until all members are ready, and writes have been succeeding for a few seconds."""
        start_s = time.time()
        while True:
            try:
                return await self._check_health()
            except (TrialError, SwarmError) as error:
                self.note(f"waiting: {error}")
                if time.time() > start_s + RECOVERY_TIMEOUT_S:
                    raise TrialError(f"not healthy after {RECOVERY_TIMEOUT_S:g} s: {error}") from error
            await asyncio.sleep(1)

    async def _check_health(self) -> None:
        if not all(node.is_ready for node in await self.control_host.client.nodes.list()):
            raise TrialError("a node is not ready")
        if (ready := len(await self.ready_tasks(DB))) != self.members:
            raise TrialError(f"{ready} of {self.members} members are ready")
        recent = [write for write in self.operations() if write.end_s > time.time() - _STEADY_S]
        if not recent or any(write.error for write in recent):
            raise TrialError("writes are failing")
        if (
            self.members > 1
            and (states := await self.sql("SELECT sync_state FROM pg_stat_replication")) != ["quorum"] * 2
        ):
            raise TrialError(f"the primary's standbys are {states}")

    async def save_logs(self) -> None:
        self.copy_host_logs()
        await self.cli("service", "ps", "--no-trunc", DB, "notes_web", check=False)
        await self.cli("alert", "issues", check=False)
        logs = await self.cli("service", "logs", "--timestamps", DB, check=False, quiet=True)
        (self.output / f"{DB}.log").write_text(logs.out + logs.err)
