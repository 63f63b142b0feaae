"""Runs commands against the services on the trial's hosts, and the load clients that visit them."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Final

from scripts.cluster import ROOT, Node
from scripts.cluster.command_line import Output
from scripts.trial.hosts import Hosts
from scripts.trial.load import records
from swarmpy.model.workload.primary import find_primary
from swarmpy.model.workload.task import Task

COMMAND_TIMEOUT_S: Final = 300.0


class TrialError(Exception):
    """A command failed, or the production is not in the state that it should be in."""


class CommandError(TrialError):
    """A command has reported a failure."""


class Deployment:
    """Runs commands on the hosts, by default on `control_host`, and records them and the clients' requests."""

    def __init__(self, hosts: Hosts, output: Path, *, slowdown: float = 1.0) -> None:
        """
        Args:
            output: receives the clients' records, a transcript of the commands, and the logs.
            slowdown: divides the rate of the clients' requests.
        """
        self.hosts, self.output = hosts, output
        self.control_host = hosts[0]
        self.transcript = output / "transcript.txt"
        self._slowdown = slowdown
        self._operations: list[records.Operation] = []
        self._reader = records.LineReader()
        self._records = output / "records"
        self._records.mkdir(parents=True, exist_ok=True)
        self._records.chmod(0o777)

    def note(self, text: str) -> None:
        """Add to the transcript."""
        with self.transcript.open("a") as transcript:
            transcript.write(f"{time.strftime('%T')} {text.rstrip()}\n")

    async def cli(
        self,
        *args: str,
        on: Node | None = None,
        check: bool = True,
        stdin: str = "",
        environ: Mapping[str, str] = MappingProxyType({}),
        quiet: bool = False,
    ) -> Output:
        """Run a swarmpy command on a host, by default the control host. `quiet` omits it from the transcript."""
        node = on or self.control_host
        return await self._run(node, ("swarmpy", *args), check=check, stdin=stdin, environ=environ, quiet=quiet)

    async def _run(
        self, node: Node, command: tuple[str, ...], *, check: bool, stdin: str, environ: Mapping[str, str], quiet: bool
    ) -> Output:
        shown = " ".join(command)
        if not quiet:
            self.note(f"[{node.name}]# {shown}")
        path = f"{self.hosts.programs(node)}:{node.environ['PATH']}"
        process = await asyncio.create_subprocess_exec(
            *node.location.nsenter,
            *command,
            env={**node.environ, "SWARMPY_STATE_DIR": str(node.state_dir), "PATH": path, **environ},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        try:
            out, err = await asyncio.wait_for(process.communicate(stdin.encode()), COMMAND_TIMEOUT_S)
        except TimeoutError:
            raise TrialError(f"`{shown}` did not return within {COMMAND_TIMEOUT_S:g} s") from None
        finally:
            if process.returncode is None:
                process.kill()
            status = await process.wait()
        done = Output(status, out.decode(errors="replace"), err.decode(errors="replace"))
        if not quiet:
            self.note(f"`{shown[:50]}` exited with {status}\n{done.out}{done.err}")
        if check and status:
            raise CommandError(f"`{shown}` failed: {done.err.strip()[-500:]}")
        return done

    @contextlib.asynccontextmanager
    async def _visitors(self, module: str, name: str, *hosts: Node) -> AsyncIterator[None]:
        """Run a module of `scripts.trial.load` on the visitors' machine, against the routes of these hosts."""
        ca_file = self.hosts.root / "ca.pem"
        ca_file.write_text((await self.cli("route", "ca", quiet=True)).out)
        visitors = await asyncio.create_subprocess_exec(
            *self.hosts.visitors.nsenter,
            *(sys.executable, "-m", module, str(self._records), name, str(ca_file)),
            *(node.address for node in hosts),
            cwd=ROOT,
            env={**os.environ, records.SLOWDOWN_VARIABLE: str(self._slowdown)},
        )
        try:
            yield
        finally:
            if visitors.returncode is None:
                visitors.kill()
            await visitors.wait()

    def operations(self) -> list[records.Operation]:
        for path in self._records.glob("*.jsonl"):
            self._operations += (records.Operation(**json.loads(line)) for line in self._reader.new_lines(path))
        return self._operations.copy()

    async def ready_tasks(self, service: str) -> list[Task]:
        client = self.control_host.client
        service_id = (await client.services.get(service)).service.id
        return [task for task in await client.tasks.list() if task.service_id == service_id and task.is_endpoint]

    async def primary(self, service: str) -> Task:
        nodes = {node.id: node for node in await self.control_host.client.nodes.list()}
        if (task := find_primary(await self.ready_tasks(service), nodes.get)) is None:
            raise TrialError(f"{service} has no ready primary")
        return task

    async def switch_over(self, service: str, host: Node) -> None:
        """Have Patroni make the member on a host the primary."""
        (task,) = [task for task in await self.ready_tasks(service) if await self.host_of(task) is host]
        if task.id != (await self.primary(service)).id:
            command = ("patronictl", "switchover", "--force", f"--candidate=db-{task.slot}")
            await self.cli("service", "exec", f"{service}.{task.slot}", "--", *command)

    async def host_of(self, task: Task) -> Node:
        name = (await self.control_host.client.nodes.get(task.node_id)).description.hostname
        return next(node for node in self.hosts.nodes if node.name == name)

    def copy_host_logs(self) -> None:
        for node in self.hosts.nodes:
            (self.output / f"{node.name}.log").write_text(node.log())
