"""Adopts projects from real Compose while a client writes, and interrupts an adoption at each of its steps."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

from scripts.apps.engines import Compose, Engine, running_swarmpy
from scripts.apps.machines import new_site, running_dockerd, start_dockerd
from scripts.apps.probes import Endpoint, key_name, keys_in
from scripts.apps.projects import PROJECTS, Project
from scripts.apps.shell import ExitError
from scripts.apps.verdict import Verdict
from scripts.bench.dockers import DockerDaemon, DockerError
from scripts.cluster import ROOT, until
from scripts.trial.deployment import CommandError
from swarmpy.manager.deploys.adoption_loop import INTERVAL_S, SILENCE_S
from swarmpy.worker.volume.mount_syscalls import mount

STEPS: Final = ("Getting the image", "Copying ", "Stopping the Compose", "Copying the last", "Creating service")
"""The start of the line that the command prints at each step."""
MAX_DOWNTIME_S: Final = 30.0
_AT_ONCE: Final = 5
_START_TIMEOUT_S: Final = 240.0
_ABANDONED_S: Final = SILENCE_S + 2 * INTERVAL_S + 10
"""The time within which the leader must have resolved an abandoned adoption. It is well below five minutes."""
_FULL_DISK_S: Final = 8.0
_SPARE_BYTES: Final = 200 << 20
_FIRST_PORT: Final = 6000
_BY_NAME: Final = {project.name: project for project in PROJECTS}
_FILL_WORDPRESS: Final = """
docker-compose exec -T wordpress sh -c 'mkdir bulk; for n in $(seq 512); do head -c 1M /dev/urandom >bulk/$n; done'
docker-compose exec -T db mariadb -ublog -psecret blog -e \
    'CREATE TABLE bulk (data LONGBLOB) SELECT REPEAT(MD5(seq), 32768) AS data FROM seq_1_to_512'
"""
_FAILURES: Final = (CommandError, DockerError, TimeoutError)


@dataclass(frozen=True)
class Host:
    """A swarm whose first node also runs Docker. `projects` is a directory of that node."""

    swarm: Engine
    compose: Compose
    daemon: DockerDaemon
    projects: Path


@dataclass
class AdoptionSuite:
    """The suite of adoptions. Run it inside `isolated_run`.

    Args:
        projects: the projects to adopt once.
        has_trials: also measure WordPress with 1 GB, and interrupt adoptions.
    """

    output: Path
    projects: Sequence[Project] = PROJECTS
    has_trials: bool = True
    sources: Path = ROOT
    _rows: dict[str, str] = field(default_factory=dict, init=False)
    _failures: list[str] = field(default_factory=list, init=False)
    _has_ended: bool = field(default=False, init=False)

    def run(self) -> None:
        asyncio.run(self._run())

    def verdict(self) -> Verdict:
        head = (
            "| case | writes acknowledged | lost | longest gap, or for a whole server each gap, s |",
            "|---|---|---|---|",
        )
        table = "\n".join((*head, *(f"| {name} | {row} |" for name, row in self._rows.items())))
        return Verdict(table, [*self._failures, *([] if self._has_ended else ["the run has not ended"])])

    async def _run(self) -> None:
        task = asyncio.current_task()
        assert task is not None, "a coroutine runs in a task"
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        await self._run_cases()
        self._has_ended = True

    async def _run_cases(self) -> None:
        if self.projects:
            async with self._host("projects") as host:
                limit = asyncio.Semaphore(_AT_ONCE)
                moves = (Move(host, project) for project in self.projects)
                await asyncio.gather(*(self._case(move, _adopt_once, limit) for move in moves))
                if self.has_trials:
                    large = Move(host, _BY_NAME["wordpress"], "wordpress-1gb", _FIRST_PORT)
                    await self._case(large, _adopt_large, limit)
                await self._check_boot(host)
        if self.has_trials:
            await self._interrupt()

    async def _abandon(self) -> None:
        """Run the cases whose client never returns. They run at once, since they mostly wait for the leader."""
        steps = (*STEPS[:-1], "Creating network", STEPS[-1])
        cases: dict[str, Callable[[Move], Awaitable[None]]]
        cases = {"-".join(("abandoned", *step.lower().split())): partial(_abandon_at, step) for step in steps}
        cases |= {
            "abandoned-frozen": partial(_freeze_at, "Copying the last"),
            "abandoned-failing": _abandon_failing,
        }
        async with self._host("abandoned") as host:
            limit, ports = asyncio.Semaphore(len(cases)), itertools.count(_FIRST_PORT)
            moves = {name: Move(host, _BY_NAME["pg-latest"], name, next(ports)) for name in cases}
            await asyncio.gather(*(self._case(moves[name], adopt, limit) for name, adopt in cases.items()))

    async def _interrupt(self) -> None:
        disk, ports = Path(tempfile.mkdtemp()), itertools.count(_FIRST_PORT)
        mount("tmpfs", str(disk), "tmpfs", 0, "size=3g,mode=711")
        async with self._host("interruptions", disk) as host:
            for kind in ("killed", "full"):
                limit, cases = asyncio.Semaphore(len(STEPS) if kind == "killed" else 1), []
                for step in STEPS:
                    move = Move(host, _BY_NAME["pg-latest"], "-".join((kind, *step.lower().split())), next(ports))
                    killed, full = partial(_adopt_twice, step, _kill), partial(_adopt_on_filling_disk, disk, step)
                    cases.append(self._case(move, killed if kind == "killed" else full, limit))
                await asyncio.gather(*cases)
            await self._check_boot(host)

    @contextlib.asynccontextmanager
    async def _host(self, name: str, disk: Path | None = None) -> AsyncIterator[Host]:
        """Start the machines. With `disk`, the servers and Docker keep all their files there."""
        with new_site(self.output / name) as site:
            async with contextlib.AsyncExitStack() as stack:
                before, tempfile.tempdir = tempfile.tempdir, str(disk or tempfile.gettempdir())
                try:
                    daemon = await stack.enter_async_context(running_dockerd(site, 1))
                    swarm = await stack.enter_async_context(running_swarmpy(site, self.sources))
                    host = Host(swarm, Compose(site, daemon), daemon, Path(tempfile.mkdtemp(prefix="srv-")))
                finally:
                    tempfile.tempdir = before
                yield host

    async def _case(self, move: Move, adopt: Callable[[Move], Awaitable[None]], limit: asyncio.Semaphore) -> None:
        async with limit:
            try:
                await move.start_compose()
                await adopt(move)
                await move.check()
                await move.laptop.run("swarmpy", "stack", "rm", "--volumes", "--yes", move.name)
            except _FAILURES as error:
                move.problems.append(str(error) or "it did not serve in time")
        self._rows[move.name] = f"{move.acknowledged} | {move.lost} | {move.longest_gap_s:.0f}"
        self._failures += (f"{move.name}: {problem}" for problem in dict.fromkeys(move.problems))
        print(f"{move.name}: {self._rows[move.name]} {'; '.join(move.problems)}", flush=True)

    async def _check_boot(self, host: Host) -> None:
        await asyncio.to_thread(host.daemon.stop)
        await start_dockerd(host.daemon)
        if running := await host.compose.shells["laptop"].run("docker", "ps", "--format={{.Names}}"):
            self._failures.append(f"Docker has started {', '.join(running.split())} again")


class Move:
    """A project that runs under Compose on the server, with a copy of its files on the laptop."""

    def __init__(self, host: Host, project: Project, name: str = "", port: int = 0) -> None:
        self.host, self.project, self.name, self._port = host, project, name or project.name, port or project.port
        site = host.swarm.site
        transcript = site.output / f"{self.name}.txt"
        self.laptop = replace(host.swarm.shells["laptop"], directory=site.home / self.name, transcript=transcript)
        self.server = replace(host.compose.shells["laptop"], directory=host.projects / self.name, transcript=transcript)
        self.command = ("swarmpy", "stack", "deploy", "--adopt", "--yes", self.name)
        self._endpoint = Endpoint(self.laptop, site.network.address(1), self._port)
        self._keys = map(key_name, itertools.count())
        self._stored: dict[str, set[str]] = {name: set() for name in project.probes}
        self.problems: list[str] = []
        self.lost, self.longest_gap_s = 0, 0.0

    @property
    def acknowledged(self) -> int:
        return sum(map(len, self._stored.values()))

    async def start_compose(self) -> None:
        shutil.copytree(self.project.source, self.laptop.directory)
        self.edit(f'"{self.project.port}:', f'"{self._port}:')
        commit = "git -c user.name=user -c user.email=user@laptop.invalid commit -m Start"
        await self.laptop.run("sh", "-ec", f"git init; git add .; {commit}", quiet=True)
        shutil.copytree(self.laptop.directory, self.server.directory)
        await self.host.compose.deploy(self.server)
        await self._await_write()

    def edit(self, old: str, new: str) -> None:
        path = self.laptop.directory / "compose.yaml"
        path.write_text(path.read_text().replace(old, new))

    async def issue(self) -> str:
        """Return the critical issue about this adoption, in JSON; empty if there is none."""
        lines = (await self.laptop.run("sh", "-c", "swarmpy alert issues --format json || true")).splitlines()
        return next((line for line in lines if f"--adopt {self.name}`" in line and '"critical"' in line), "")

    async def _await_write(self) -> None:
        async with asyncio.timeout(_START_TIMEOUT_S):
            while True:
                if await self._write():
                    return
                await asyncio.sleep(0.5)

    async def _write(self) -> bool:
        key = next(self._keys)
        try:
            for name, probe in self.project.probes.items():
                await probe.write(self._endpoint, key)
                self._stored[name].add(key)
        except CommandError:
            return False
        return True

    @contextlib.asynccontextmanager
    async def under_load(self) -> AsyncIterator[None]:
        """Keep writing, and watch for two writers, until the block has ended and one more write has succeeded."""
        has_ended = asyncio.Event()

        async def write() -> None:
            written_s, is_last = time.monotonic(), False
            while not is_last:
                is_last = has_ended.is_set()
                await self._await_write()
                self.longest_gap_s = max(self.longest_gap_s, time.monotonic() - written_s)
                written_s = time.monotonic()
                await asyncio.sleep(0.3)

        tasks = [asyncio.ensure_future(write()), asyncio.ensure_future(self._watch_writers())]
        try:
            yield
            has_ended.set()
            await tasks[0]
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _watch_writers(self) -> None:
        while True:
            with contextlib.suppress(DockerError):  # a container has just gone, or the disk is full
                old = partial(self.host.compose.containers, self.server)
                if await old() and await self.host.swarm.containers(self.laptop) and await old():
                    self.problems.append("containers of both sides ran at the same time")
            await asyncio.sleep(0.5)

    async def check(self) -> None:
        for name, probe in self.project.probes.items():
            for _ in range(10):  # retry, since a queue may still hold some writes
                if not (lost := self._stored[name] - keys_in(await probe.read(self._endpoint))):
                    break
                await asyncio.sleep(1)
            self.lost += len(lost)
        if self.lost:
            self.problems.append(f"{self.lost} acknowledged writes were lost")
        if await self.host.compose.containers(self.server):
            self.problems.append("Compose still runs it")
        await self.laptop.run("swarmpy", "stack", "plan", self.name)  # it fails if a deploy would change anything


async def _adopt_once(move: Move) -> None:
    if move.name == "guestbook":  # its database is among the container's own files
        with contextlib.suppress(ExitError):  # without --yes, the command stops at its confirmation prompt
            await move.laptop.run(*(word for word in move.command if word != "--yes"))
        if "/app/notes.db among its own files" not in move.laptop.transcript.read_text():
            move.problems.append("the plan does not name the database in the container")
        move.edit("    environment:\n      TZ: ${TZ:-UTC}\n", "    volumes: [app:/app]\nvolumes:\n  app:\n")
    if move.name == "flask":  # its database is among its code, so the plan asks for a choice
        move.edit("      - .:/app\n", "      - project:/app\n      - ./app.py:/app/app.py:ro\nvolumes:\n  project:\n")
    if move.name == "mosquitto":  # it writes a file beside its settings
        settings = "- ./config/mosquitto.conf:/mosquitto/config/mosquitto.conf:ro"
        move.edit("- ./config:/mosquitto/config", f"- config:/mosquitto/config\n      {settings}")
        move.edit("\n  messages:", "\n  messages:\n  config:")
    async with move.under_load():
        await move.laptop.run(*move.command)


async def _adopt_large(move: Move) -> None:
    await move.server.run("sh", "-ec", _FILL_WORDPRESS)
    await _adopt_once(move)
    if move.longest_gap_s > MAX_DOWNTIME_S:
        move.problems.append(f"it was down for more than {MAX_DOWNTIME_S:g} s")


_Fault = Callable[[asyncio.subprocess.Process], Awaitable[None]]


async def _adopt_twice(step: str, fault: _Fault, move: Move) -> None:
    """Cause a fault as soon as the command announces a step, and then repeat the command."""
    async with move.under_load():
        await _adopt_with_fault(step, fault, move)
        await move.laptop.run(*move.command)


async def _abandon_at(step: str, move: Move) -> None:
    """Kill the client for good. One of the sites must serve once the leader has dealt with the attempt."""
    async with move.under_load():
        await _adopt_with_fault(step, _kill, move)
        await asyncio.sleep(_ABANDONED_S)
    if issue := await move.issue():
        move.problems.append(f"it serves, but has an issue: {issue}")
    await move.laptop.run(*move.command)  # finish the adoption, so that the data is checked as usual


async def _freeze_at(step: str, move: Move) -> None:
    """Suspend the client, as a laptop's lid does, until Compose runs again. It must not deploy when it wakes."""

    async def freeze(process: asyncio.subprocess.Process) -> None:
        process.send_signal(signal.SIGSTOP)
        await asyncio.sleep(_ABANDONED_S)
        if not await move.host.compose.containers(move.server):
            move.problems.append("Compose does not run again")
        process.send_signal(signal.SIGCONT)

    async with move.under_load():
        if await _adopt_with_fault(step, freeze, move) != 1 or await move.host.swarm.containers(move.laptop):
            move.problems.append("the attempt has continued after it was given up")
    await move.laptop.run(*move.command)


async def _abandon_failing(move: Move) -> None:
    """Kill the client of a deploy that then fails, and return to Compose with the commands of the issue."""
    broken = '    command: ["false"]\n    image:'
    move.edit("    image:", broken)
    async with move.under_load():
        await _adopt_with_fault("Creating service", _kill, move)
        await asyncio.sleep(_ABANDONED_S)
        commands = re.findall("`(swarmpy stack rm .*?|docker start .*?)`", await move.issue())
        if len(commands) != 2:
            raise CommandError("no critical issue has the way back")
        await move.laptop.run("sh", "-c", commands[0])
        await move.server.run("sh", "-c", commands[1])

    async def has_ended() -> bool:
        return not await move.issue()

    await until(has_ended, what="the issue ends")
    move.edit(broken, "    image:")
    await move.laptop.run("swarmpy", "stack", "rm", "--volumes", "--yes", move.name)
    await move.laptop.run(*move.command)


async def _adopt_with_fault(step: str, fault: _Fault, move: Move) -> int | None:
    """Run the command, cause a fault as soon as it announces a step, and return its exit status."""
    shell = move.laptop
    process = await asyncio.create_subprocess_exec(
        *(*shell.location.nsenter, *move.command),
        env=shell.environ,
        cwd=shell.directory,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,  # a suspended process gets SIGHUP if the shell that started its group exits
    )
    assert process.stdout is not None
    has_struck = False
    try:
        async with asyncio.timeout(_START_TIMEOUT_S + _ABANDONED_S):
            async for line in process.stdout:
                shell.note(line.decode())
                if not has_struck and line.startswith(step.encode()):
                    has_struck = True
                    await fault(process)
            await process.wait()
    finally:
        await _kill(process)
    if not has_struck:
        move.problems.append(f"the command never printed {step!r}")
    return process.returncode


async def _kill(process: asyncio.subprocess.Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        process.kill()
    await process.wait()


async def _adopt_on_filling_disk(disk: Path, step: str, move: Move) -> None:
    """Fill the disk during a step. Most of it is filled beforehand, so that the rest takes less time than the step."""
    with tempfile.TemporaryFile(dir=disk) as filler:

        def grow(size_bytes: int) -> None:
            os.posix_fallocate(filler.fileno(), os.fstat(filler.fileno()).st_size, size_bytes)

        async def fill(_process: asyncio.subprocess.Process) -> None:
            until_s = time.monotonic() + _FULL_DISK_S
            while time.monotonic() < until_s:  # programs may free some space
                with contextlib.suppress(OSError):  # it is full
                    while True:
                        grow(max(4096, shutil.disk_usage(disk).free // 2))
                await asyncio.sleep(0.02)
            filler.truncate(0)

        await asyncio.to_thread(grow, shutil.disk_usage(disk).free - _SPARE_BYTES)
        await _adopt_twice(step, fill, move)
