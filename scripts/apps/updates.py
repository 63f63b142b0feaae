"""Follows the guide's page on updating with real PostgreSQL, while a client writes, and then counts the rows."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import shutil
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from scripts.apps.engines import Engine, running_swarmpy
from scripts.apps.images import DATA, MIGRATING_APP, POSTGRES_17
from scripts.apps.machines import new_site
from scripts.apps.probes import Endpoint
from scripts.apps.shell import ExitError
from scripts.apps.verdict import Verdict
from scripts.cluster import ROOT
from scripts.trial.deployment import CommandError
from swarmpy.util.aio.exception_groups import unwrap_exception_group
from tests.support.needs import DOCKER_CLIENTS
from tests.support.pages import Command, blocks

_PAGE: Final = "docs/guide/updating.md"
_STEPS: Final = (
    "a moved tag is listed",
    "an application migrates, and fails twice",
    "the way back from that",
    "PostgreSQL 17 to 18",
    "the way back to 17",
)
_ROWS: Final = 100_000
_PORT: Final = 8010
_WRITE_INTERVAL_S: Final = 0.2


@dataclass
class UpdateSuite:
    """The suite of updates. Run it inside `isolated_run`. For the arguments, see `DeploySuite`."""

    output: Path
    sources: Path = ROOT
    _rows: list[str] = field(default_factory=list, init=False)
    _failures: list[str] = field(default_factory=list, init=False)

    def run(self) -> None:
        os.environ["PATH"] += f":{DOCKER_CLIENTS}"  # for the nodes' restic
        asyncio.run(self._run())

    def verdict(self) -> Verdict:
        table = "\n".join(("| step | seconds | result |", "|---|---|---|", *self._rows))
        return Verdict(table, self._failures or [f"{step}: not run" for step in _STEPS[len(self._rows) :]])

    async def _run(self) -> None:
        with new_site(self.output / "swarmpy") as site:
            for build_number in (1, 2):
                site.registry.publish(MIGRATING_APP, str(build_number), build_number)
            async with running_swarmpy(site, self.sources) as engine:
                wiki = _Wiki(engine)
                steps = (wiki.list_moved_tag, wiki.fail_migration, wiki.go_back, wiki.upgrade, wiki.go_back)
                try:
                    await wiki.deploy()
                    for name, step, block in zip(_STEPS, steps, blocks(_PAGE), strict=True):
                        wiki.command_s = 0.0
                        result = await step(block.commands())
                        self._rows.append(f"| {name} | {wiki.command_s:.0f} | {result} |")
                        print(self._rows[-1], flush=True)
                except CommandError as error:
                    self._failures.append(f"{_STEPS[len(self._rows)]}: {error}")
                    await engine.describe(wiki.shell)


class _Wiki:
    """The stack from the guide. Each step returns its result in words, or raises CommandError."""

    def __init__(self, engine: Engine) -> None:
        self._site = site = engine.site
        self.shell = replace(engine.shells["laptop"], directory=site.home / "wiki", transcript=site.output / "wiki.txt")
        self.command_s = 0.0
        self._endpoint = Endpoint(self.shell, site.network.address(1), _PORT)
        self._keys = (f"key{number}" for number in itertools.count())
        self._acknowledged = {f"row{number}" for number in range(1, _ROWS + 1)}
        self._before_update: set[str] = set()

    async def deploy(self) -> None:
        shutil.copytree(DATA / "updates", self.shell.directory)
        await self.shell.run("swarmpy", "backup", "target", "add", "main", tempfile.mkdtemp(), quiet=True)
        await self.shell.run("swarmpy", "stack", "deploy", "wiki")
        await self._sql(f"INSERT INTO notes (text) SELECT 'row' || generate_series(1, {_ROWS})")

    async def list_moved_tag(self, commands: Sequence[Command]) -> str:
        listing = ("swarmpy", "stack", "outdated", "--format", "json")
        _require(not await self.shell.run(*listing), "a tag is listed before any has moved")
        self._site.registry.publish(POSTGRES_17, "17", build_number=2)
        await self._type(commands)
        row = json.loads(await self.shell.run(*listing))
        _require((row["Name"], row["Status"]) == ("wiki_db", "outdated"), f"it lists {row}")
        return "only wiki_db"

    async def fail_migration(self, commands: Sequence[Command]) -> str:
        self._before_update = set(self._acknowledged)
        async with self._writing():
            await self._type([*commands, commands[-1]])
        left = int(await self._sql("SELECT count(*) FROM notes"))
        _require(left < _ROWS, "the migration has not run")
        return f"both deploys fail, and {left:,} rows are left"

    async def go_back(self, commands: Sequence[Command]) -> str:
        """Roll back with data. The writes from before the backup must return, and a deploy must change nothing."""
        await self._type(commands)
        self._acknowledged = self._before_update
        result = await self._count(major=17)
        _require("Updating" not in await self.shell.run("swarmpy", "stack", "deploy", "wiki"), "the files differ")
        return result

    async def upgrade(self, commands: Sequence[Command]) -> str:
        async with self._writing():
            await asyncio.sleep(10 * _WRITE_INTERVAL_S)
            await self._change_only_the_tag(17, 18)
            await self._upgrade_with_writers(commands[1], commands[-3])
            await self._type(commands[:-2])
            self._before_update = set(self._acknowledged)
            await self._type(commands[-2:])
        await self._change_only_the_tag(18, 17)
        return await self._count(major=18)

    async def _change_only_the_tag(self, old: int, new: int) -> None:
        """Change the tag but not the mount. The deploy must name the missing edit, and leave the server running."""
        file, query = self.shell.directory / "compose.yaml", "SELECT pg_postmaster_start_time()"
        earlier, started_at = file.read_text(), await self._sql(query)
        file.write_text(earlier.replace(f"postgres:{old}", f"postgres:{new}"))
        refusal = await self._refused("swarmpy stack deploy wiki")
        _require("change the mount's target" in refusal, f"the deploy fails for another reason: {refusal}")
        _require(await self._sql(query) == started_at, "the refused deploy has restarted the database")
        file.write_text(earlier)

    async def _upgrade_with_writers(self, edit: Command, restore: Command) -> None:
        """Try a plain deploy first. Its dump lacks the client's later writes, so the restore must refuse it."""
        file = self.shell.directory / "compose.yaml"
        earlier = file.read_text()
        await self._type([edit])
        failure = await self._refused("swarmpy stack deploy wiki")
        _require(f"`{restore.text}`" in failure, f"the failed deploy names no way forward: {failure}")
        refusal = await self._refused(restore.text)
        _require("deploy its earlier image" in refusal, f"the restore fails for another reason: {refusal}")
        file.write_text(earlier)
        await self.shell.run("swarmpy", "stack", "deploy", "wiki")

    async def _refused(self, command: str) -> str:
        return await self.shell.run("sh", "-c", f"! {command} 2>&1")

    async def _type(self, commands: Sequence[Command]) -> None:
        """Run a page's commands, and answer their questions. A command must fail if the page shows an error."""
        started_s = time.monotonic()
        for command in commands:
            must_fail = any(line.startswith("Error: ") for line in command.output)
            try:
                await self.shell.run("sh", "-c", command.text, stdin=b"y\n")
            except ExitError as error:
                if not must_fail or error.status != 1:
                    raise
            else:
                _require(not must_fail, f"`{command.text}` has succeeded")
        self.command_s += time.monotonic() - started_s

    async def _count(self, *, major: int) -> str:
        version = (await self._sql("SHOW server_version")).split()[0]
        _require(version.startswith(f"{major}."), f"PostgreSQL {version} runs")
        lost = self._acknowledged - {text for (text,) in json.loads(await self._endpoint.get("/notes"))}
        _require(not lost, f"{len(lost)} of {len(self._acknowledged)} rows are lost")
        return f"all {len(self._acknowledged):,} rows, on PostgreSQL {version}"

    async def _sql(self, statement: str) -> str:
        return await self.shell.run(
            "swarmpy", "service", "exec", "wiki_db", "--", "psql", "-Upostgres", "-Atc", statement
        )

    @contextlib.asynccontextmanager
    async def _writing(self) -> AsyncIterator[None]:
        async def write() -> None:
            for key in self._keys:
                with contextlib.suppress(CommandError):  # only an acknowledged write has to last
                    await self._endpoint.post(f"/notes/{key}", b"")
                    self._acknowledged.add(key)
                await asyncio.sleep(_WRITE_INTERVAL_S)

        with unwrap_exception_group():
            async with asyncio.TaskGroup() as group:
                writer = group.create_task(write())
                yield
                writer.cancel()


def _require(condition: bool, problem: str) -> None:
    if not condition:
        raise CommandError(problem)
