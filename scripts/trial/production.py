"""The two example stacks on the trial's hosts, with their load."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import time
from collections.abc import AsyncIterator, Mapping
from functools import partial
from pathlib import Path
from typing import Final

from scripts.cluster import ROOT, until
from scripts.cluster.command_line import Output
from scripts.trial import accounting, images, imitations
from scripts.trial.accounting import AfterBackup
from scripts.trial.deployment import Deployment, TrialError
from scripts.trial.empty_starts import MESSAGES, find_empty_starts
from scripts.trial.hosts import Hosts
from scripts.trial.load import records
from scripts.trial.load.web import upload_content
from swarmpy.errors import SwarmError
from swarmpy.model.states import NodeState, UpdateState
from swarmpy.model.storage.backup_target import TargetAccess

SHOP_HOST: Final = "shop.internal"
RECOVERY_TIMEOUT_S: Final = 180.0
_STEADY_S: Final = 5.0
CLUSTER: Final = "pg_db"
"""The service of examples/postgres-cluster."""
_REPLICAS: Final = {"shop_web": 3, "shop_worker": 1, "shop_db": 1, "shop_redis": 1, CLUSTER: 3}


class Production(Deployment):
    """Deploys, inspects and operates the stacks, with the commands that their owner would use.

    The hosts have roles, which `deploy` assigns: `data_host` has the shop's database and Redis; `control_host` runs the
    commands and the clients inside the swarm, so no event takes it away alone; `spare_host` is the third.
    """

    def __init__(
        self, hosts: Hosts, bucket: TargetAccess, output: Path, stacks: Path, *, slowdown: float = 1.0
    ) -> None:
        super().__init__(hosts, output, slowdown=slowdown)
        self.bucket = bucket
        self.after_backups: list[AfterBackup] = []
        self._empty_starts: set[str] = set()
        self.data_host, self.control_host, self.spare_host = hosts.nodes
        self.stacks = stacks
        """The `examples/production` directory of the release that the hosts run."""
        self.has_cluster = False
        """Whether the stack `pg` is deployed."""
        self.shop_image = images.FIRST_IMAGE
        self.shop_overrides: tuple[Path, ...] = ()
        """Stack files that are merged into the shop's."""
        self._uploads = hosts.root / "uploads"

    # Commands.

    async def run_script(self, script: Path) -> None:
        await self._run(self.control_host, (str(script),), check=True, stdin="", environ={}, quiet=False)

    async def exec(self, service: str, *command: str) -> str:
        return (await self.cli("service", "exec", service, "--", *command, quiet=True)).out

    async def shop_sql(self, query: str) -> list[str]:
        return (await self.exec("shop_db", "psql", "-Atc", query, "shop")).split()

    async def patroni_sql(self, query: str) -> list[str]:
        slot = (await self.primary(CLUSTER)).slot
        return (await self.exec(f"{CLUSTER}.{slot}", "psql", "-U", "postgres", "-Atc", query)).split()

    # Deployment.

    async def deploy(self) -> None:
        """Follow the README of the examples."""
        await self.import_images()
        await self.open_bucket("backup", "target", "add", "--recovery-key-file=-", "main")
        self._uploads.mkdir()
        self._uploads.chmod(0o777)
        login = f"shop_a:{secrets.token_hex()}"
        values = {"shop_db_first_login": login, "shop_db_login": login}
        for name in ("shop_django_key", "pg_db_password"):
            values[name] = secrets.token_hex()
        for name, value in values.items():
            await self.cli("secret", "create", name, "-", stdin=value)
        await self.deploy_shop(self.shop_image)
        (database,) = await self.ready_tasks("shop_db")
        self.data_host = await self.host_of(database)
        self.control_host, self.spare_host = (node for node in self.hosts.nodes if node is not self.data_host)
        await self.wait_until_healthy(with_load=False)
        await self._expect_empty_starts("shop_db", "shop_redis")
        if self.stacks == images.EXAMPLE:  # COMPAT(0.11.0): 0.9.0 cannot run the cluster, so the upgrade adds it later
            await self.deploy_cluster()

    async def deploy_cluster(self) -> None:
        """Deploy the stack `pg`, with an image that has been built already."""
        override = self.hosts.root / "pg.yaml"
        override.write_text(f"services:\n  db:\n    build: !reset null\n    image: {imitations.CLUSTER_IMAGE}\n")
        self.has_cluster = True  # first, so that a failed deploy leaves its logs too
        await self._deploy_stack("pg", {}, imitations.CLUSTER / "compose.yaml", override)
        await self.wait_until_healthy(with_load=False)
        await self.patroni_sql("CREATE TABLE ledger (key text PRIMARY KEY)")
        await self._expect_empty_starts(CLUSTER)

    async def _expect_empty_starts(self, *services: str) -> None:
        if len(first := await self.new_empty_starts()) != len(services):
            raise TrialError(f"{services} have just started empty, but the logs show it only for {first}")

    async def import_images(self) -> None:
        """Give every host the images. The trial has no registry."""
        archive = self.hosts.root / "images.tar"
        for write in (images.write_archive, partial(imitations.write_archive, imitations.CLUSTER_IMAGE)):
            await asyncio.to_thread(write, archive)
            await asyncio.gather(*(self.cli("image", "import", str(archive), on=node) for node in self.hosts.nodes))
            archive.unlink()

    async def open_bucket(self, *args: str) -> Output:
        """Run a command that takes the backup target's URL, credentials and recovery key."""
        login = self.bucket.credentials
        environ = {"AWS_ACCESS_KEY_ID": login.username, "AWS_SECRET_ACCESS_KEY": login.password}
        return await self.cli(*args, self.bucket.url, stdin=self.bucket.recovery_key, environ=environ)

    async def deploy_shop(self, image: str, *, check: bool = True) -> Output:
        settings = {"SHOP_IMAGE": image, "SHOP_HOST": SHOP_HOST, "SHOP_UPLOADS": str(self._uploads)}
        return await self._deploy_stack(
            "shop", settings, self.stacks / "shop/compose.yaml", *self.shop_overrides, check=check
        )

    async def _deploy_stack(self, name: str, settings: Mapping[str, str], *paths: Path, check: bool = True) -> Output:
        files = (f"--compose-file={file}" for file in paths)
        return await self.cli("stack", "deploy", "--resolve-image=never", *files, name, environ=settings, check=check)

    @contextlib.asynccontextmanager
    async def load(self) -> AsyncIterator[None]:
        """Run the clients: the shop's visitors on a machine of their own, and the others as a service."""
        await self.cli(
            *("service", "create", "--detach", "--name=load", "--no-resolve-image", "--volume-affinity=none"),
            f"--constraint=node.hostname=={self.control_host.name}",
            "--network=shop_default",
            *(("--network=pg_default", "--secret=pg_db_password") if self.has_cluster else ()),
            f"--mount=type=bind,src={ROOT / 'scripts'},dst=/scripts,readonly",
            f"--mount=type=bind,src={self._records},dst=/records",
            f"--env={records.SLOWDOWN_VARIABLE}={self._slowdown}",
            *("--workdir=/", images.BASE, "python3", "-m", "scripts.trial.load.overlay", "/records"),
        )
        async with self._visitors("scripts.trial.load.web", SHOP_HOST, *self.hosts.nodes):
            yield

    def steady_load(self) -> contextlib.AbstractAsyncContextManager[None]:
        """Run a visitor that sends up to 20 GETs a second through the control host."""
        return self._visitors("scripts.trial.load.steady", SHOP_HOST, self.control_host)

    # State.

    async def running_images(self, service: str) -> set[str]:
        listed = await self.cli("service", "ps", "--filter=desired-state=running", "--format={{.Image}}", service)
        return set(listed.out.split())

    async def stored_keys(self) -> dict[str, set[str]]:
        """Return the keys that are stored, for each client that writes."""
        uploads = {file.name for file in self._uploads.iterdir() if file.read_bytes() == upload_content(file.name)}
        return {
            "upload": uploads,
            "order": set(await self.shop_sql("SELECT reference FROM shop_order")),
            "patroni": set(await self.patroni_sql("SELECT key FROM ledger") if self.has_cluster else ()),
        }

    async def new_empty_starts(self) -> list[str]:
        """Return the tasks that have started on an empty volume since the last call."""
        found: set[str] = set()
        for service, message in MESSAGES.items():
            if service == CLUSTER and not self.has_cluster:
                continue
            logs = await self.cli("service", "logs", f"--grep={message}", service, quiet=True)
            found |= find_empty_starts(service, logs.out + logs.err)
        new = sorted(found - self._empty_starts)
        self._empty_starts |= found
        return new

    async def wait_until_serving(self) -> None:
        """Wait until all clients have been succeeding for a few seconds, whatever else is still wrong."""

        async def is_serving() -> bool:
            await asyncio.sleep(1.0)
            return not self._unsteady_clients(time.time() - _STEADY_S)

        await until(is_serving, what="all clients succeed", deadline_s=RECOVERY_TIMEOUT_S)

    async def wait_until_healthy(self, *, with_load: bool = True, timeout_s: float = RECOVERY_TIMEOUT_S) -> None:
        """Wait until everything runs, and all clients have been succeeding for a few seconds."""
        start_s = time.time()
        while True:
            await asyncio.sleep(1.0)
            try:
                await self._check_services()
                if with_load:
                    await self._check_load(max(start_s, time.time() - _STEADY_S))
            except (TrialError, SwarmError) as error:
                self.note(f"waiting: {error}")
                if time.time() > start_s + timeout_s:
                    raise TrialError(f"not healthy after {timeout_s:.0f} s: {error}") from error
            else:
                if time.time() > start_s + _STEADY_S:
                    return

    async def _check_services(self) -> None:
        client = self.control_host.client
        if away := [node.name for node in await client.nodes.list() if node.state is not NodeState.READY]:
            raise TrialError(f"nodes are not ready: {', '.join(away)}")
        tasks = await client.tasks.list()
        for listed in await client.services.list():
            service, name = listed.service, listed.service.spec.name
            ready = sum(task.service_id == service.id and task.is_endpoint for task in tasks)
            if ready != _REPLICAS.get(name, ready):
                raise TrialError(f"{name} has {ready} of {_REPLICAS[name]} ready tasks")
            if name in _REPLICAS and service.update_status.state in (UpdateState.UPDATING, UpdateState.PAUSED):
                raise TrialError(f"the update of {name} has not finished: {service.update_status.message}")
        if self.has_cluster:
            await self.primary(CLUSTER)

    def _unsteady_clients(self, since_s: float) -> dict[str, str]:
        unsteady = accounting.unsteady_clients(self.operations(), since_s)
        return {client: reason for client, reason in unsteady.items() if self.has_cluster or client != "patroni"}

    async def _check_load(self, since_s: float) -> None:
        operations = self.operations()
        if unsteady := self._unsteady_clients(since_s):
            raise TrialError(f"clients are failing: {unsteady}")
        recent = ",".join(
            f"'{operation.key}'"
            for operation in operations
            if operation.client == "order" and operation.start_s >= since_s
        )
        if not await self.shop_sql(f"SELECT 1 FROM shop_order WHERE confirmed AND reference IN ({recent}) LIMIT 1"):
            raise TrialError("the background worker does not confirm new orders")

    async def save_logs(self) -> None:
        """Copy the hosts' logs, and whatever the swarm can report about its services."""
        self.copy_host_logs()
        services = [service for service in _REPLICAS if self.has_cluster or service != CLUSTER]
        await self.cli("service", "ps", "--no-trunc", *services, check=False)
        await self.cli("alert", "issues", check=False)
        for service in services:
            logs = await self.cli("service", "logs", "--timestamps", service, check=False, quiet=True)
            (self.output / f"{service}.log").write_text(logs.out + logs.err)
