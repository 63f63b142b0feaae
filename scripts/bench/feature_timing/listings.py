"""The cases for unused volumes, and for the roles of replicas."""

from __future__ import annotations

from functools import partial
from typing import Final

from scripts.bench.feature_timing.containers import IDLE, Command, counted, expect, on_both, printing
from scripts.bench.feature_timing.harness import Bench, Trial, run
from scripts.bench.feature_timing.services import Dashboard, connect, signed_in
from scripts.bench.servers import IMAGE
from swarmpy.client import TaskFilter

SIZES: Final = (3, 150)
ROLE_REPLICAS: Final = 5


async def volumes_and_roles(bench: Bench) -> None:
    async with signed_in(bench) as dashboard:
        for count in SIZES:
            await _unused_volumes(bench, count)
        await _roles(bench, dashboard)


async def _unused_volumes(bench: Bench, count: int) -> None:
    client = bench.ours.node.client
    version = await run(*bench.docker.cli, "version", "--format={{.Server.Version}}")
    is_old_docker = int(version.partition(".")[0]) < 23  # it has no `--all`, and always prunes named volumes

    async def create(cli: Command) -> None:
        with connect(cli if cli == bench.docker.cli else bench.api_cli) as api:
            for number in range(count):
                await api.call("POST", "/volumes/create", {"Name": f"unused{number}"})

    async def list_volumes() -> int:
        return sum(volume.name.startswith("unused") for volume in await client.volumes.list())

    def prune(cli: Command) -> Trial:
        async def action() -> None:
            every = () if cli == bench.docker.cli and is_old_docker else ("--all",)
            expect((await run(*cli, "volume", "prune", "--force", *every)).count("unused"), count)

        return Trial(action, partial(create, cli))

    async def prune_by_client() -> None:
        expect(len((await client.volumes.prune(every=True))[0]), count)

    for cli in (bench.api_cli, bench.docker.cli):
        await create(cli)
    listing = printing(count, "volume", "ls", "--quiet", "--filter=name=unused")
    await bench.compare_commands(f"volume ls, {count}", listing, {"client": counted(list_volumes, count)})
    by_client = Trial(prune_by_client, partial(create, bench.api_cli))
    await bench.compare_commands(f"volume prune, {count}", prune, {"client": by_client})


async def _roles(bench: Bench, dashboard: Dashboard) -> None:
    """Docker has no roles, so it lists the same service without them."""
    client = bench.ours.node.client
    create = ("service", "create", "--no-resolve-image", "--name=db", f"--replicas={ROLE_REPLICAS}")
    check = ("--hostname=db{{.Task.Slot}}", "--primary-cmd=test $(hostname) = db1", "--update-monitor=1ms")
    await run(*bench.ours.cli, *create, *check, IMAGE, *IDLE)
    await run(*bench.docker.cli, *create, "--detach", IMAGE, *IDLE)
    selection = TaskFilter(service_ids=((await client.services.get("db")).service.id,))

    async def list_tasks() -> int:
        return len(await client.tasks.list(selection))

    await bench.compare_commands(
        f"service ps with roles, {ROLE_REPLICAS}",
        printing(ROLE_REPLICAS + 1, "service", "ps", "db"),
        {"client": counted(list_tasks, ROLE_REPLICAS), "dashboard": dashboard.showing("primary", "/services/db")},
    )
    await on_both(bench, "service", "rm", "db")
