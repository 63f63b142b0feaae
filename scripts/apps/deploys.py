"""Deploys mistakes and good changes under swarmpy. A few projects run at a time, each with its cases in order."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from scripts.apps.deploy_cases import CASES, START_MARKER, WEBSITES, Case, Kind, apply_edits
from scripts.apps.deploy_verdict import WAIT_LIMIT_S, Outcome, Request, describe_success, find_problems, judge_deploys
from scripts.apps.deployment import Deployment
from scripts.apps.engines import Container, running_swarmpy
from scripts.apps.machines import new_site
from scripts.apps.projects import DEPLOY_PROJECTS
from scripts.apps.shell import ExitError
from scripts.apps.verdict import Verdict
from scripts.bench.dockers import DockerError
from scripts.cluster import ROOT
from scripts.trial.deployment import CommandError
from swarmpy.errors import SwarmError
from swarmpy.worker.machine.listening_ports import tcp_listeners
from swarmpy.worker.machine.namespace import open_in

_MAX_PROJECTS: Final = (os.cpu_count() or 1) + 1
"""How many projects run at once. The cases' time limits assume that the containers do not wait long for a CPU."""
_POLL_INTERVAL_S: Final = 2.0
_REQUEST_INTERVAL_S: Final = 0.5
_SETTLE_TIMEOUT_S: Final = 90.0
_STEADY_S: Final = 5.0
_FIRST_START_TIMEOUT_S: Final = 180.0
_FAILURES: Final = (CommandError, DockerError)


@dataclass
class DeploySuite:
    """The suite of deploy cases. Run it inside `isolated_run`.

    Args:
        output: gets a directory with the transcripts and logs.
        sources: the source tree of the swarmpy under test.
    """

    output: Path
    cases: Sequence[Case] = CASES
    sources: Path = ROOT
    _outcomes: dict[str, Outcome] = field(default_factory=dict, init=False)

    def run(self) -> None:
        asyncio.run(self._run())

    def verdict(self) -> Verdict:
        """Judge what has run so far."""
        return judge_deploys(self.cases, self._outcomes)

    async def _run(self) -> None:
        task = asyncio.current_task()
        assert task is not None, "a coroutine runs in a task"
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        with new_site(self.output / "swarmpy") as site:
            async with running_swarmpy(site, self.sources) as engine:
                stacks = {
                    _Stack(Deployment(project, engine)): cases
                    for project in DEPLOY_PROJECTS
                    if (cases := [case for case in self.cases if case.project == project.name])
                }
                limit = asyncio.Semaphore(_MAX_PROJECTS)
                async with asyncio.TaskGroup() as group:
                    for stack, cases in stacks.items():
                        group.create_task(self._run_project(stack, cases, limit))

    async def _run_project(self, stack: _Stack, cases: Sequence[Case], limit: asyncio.Semaphore) -> None:
        async with limit:
            await stack.check_out()
            await self._run_cases(stack, cases)

    async def _run_cases(self, stack: _Stack, cases: Sequence[Case]) -> None:
        for case in cases:
            outcome = Outcome()
            try:
                await stack.run(case, outcome)
            except _FAILURES as error:
                outcome.problems.append(str(error))
            self._outcomes[case.name] = outcome
            problems = find_problems(case, self._outcomes)
            result = "; ".join(problems) or describe_success(case, outcome)
            print(f"{case.name}: {outcome.command_s:.0f} s, {result}", flush=True)
            if problems:
                await stack.describe()
        with contextlib.suppress(CommandError):  # this only frees the CPU for the other projects
            await stack.remove()


class _Stack:
    """A project's stack. After a case that leaves it in an unknown state, the next case starts with a new stack."""

    def __init__(self, app: Deployment) -> None:
        self._app = app
        self._website = WEBSITES.get(app.project.name)
        self._host = f"{app.project.name}.test"
        self._exists = self._is_sound = False
        self._first_deploy = (0.0, "")  # its duration and output
        self._first_listeners: set[str] = set()  # the services that listened when it returned

    async def check_out(self) -> None:
        await self._app.check_out()
        apply_edits(self._app.shell.directory, self._website.setup(self._host) if self._website else ())

    async def describe(self) -> None:
        with contextlib.suppress(CommandError):  # the transcript has the error
            await self._app.engine.describe(self._app.shell)

    async def remove(self) -> None:
        if self._exists:
            await self._app.engine.remove(self._app.shell, volumes=True)
            self._exists = False

    async def start_over(self) -> None:
        """Deploy the present files as a new stack, and store a first key."""
        self._app.shell.note("=== a new stack")
        self._is_sound = False
        await self.remove()
        code_version, self._app = self._app.code_version, Deployment(self._app.project, self._app.engine)
        self._app.code_version, self._exists = code_version, True
        started_s = time.monotonic()
        output = await self._app.engine.deploy(self._app.shell)
        self._first_deploy = (time.monotonic() - started_s, output)
        self._first_listeners = _listening(await self._app.containers())
        await self._wait_until_served(_FIRST_START_TIMEOUT_S)
        self._is_sound = True

    async def run(self, case: Case, outcome: Outcome) -> None:
        """Deploy a case, and fill in `outcome`. Raises CommandError if the application does not serve in the end."""
        shell = self._app.shell
        originals = apply_edits(shell.directory, case.before)
        try:
            if case.before or (not self._is_sound and case.kind is not Kind.FIRST_VERSION):
                await self.start_over()
            if case.kind is Kind.FIRST_DEPLOY:
                outcome.status, (outcome.command_s, outcome.output) = 0, self._first_deploy
                if (database := self._app.project.database) and database not in self._first_listeners:
                    outcome.problems.append(f"the deploy returned before {database} listened")
                self._is_sound = not case.before
                return
            shell.note(f"=== {case.name}")
            self._exists, self._is_sound = True, False
            originals = apply_edits(shell.directory, case.edits) | originals
            if case.kind.is_good:
                await self._run_good(case, outcome)
            else:
                await self._run_mistake(case, outcome, originals)
        finally:
            if not case.kind.is_kept:
                _restore(originals)
        # The next case can reuse the stack only if the stack matches the project's files.
        matches_files = outcome.status == 0 if case.kind.is_kept else bool(outcome.status) and not case.kind.is_good
        self._is_sound = (
            matches_files and not outcome.problems and not case.before and case.kind is not Kind.FIRST_VERSION
        )

    async def _run_mistake(self, case: Case, outcome: Outcome, originals: Mapping[Path, str]) -> None:
        before = await self._app.containers()
        listening = _listening(before)
        async with self._requesting(outcome):
            await self._deploy(case, outcome)
            if outcome.status == 0:
                outcome.stopped = await self._find_stopped(before, listening)
            elif case.kind is Kind.IMAGE_ON_DATA:
                _restore(originals)
                await self._app.engine.deploy(self._app.shell)
                await self._observe(outcome)  # the versions may differ, since this deploy can resolve the tags again
            elif case.kind is not Kind.FIRST_VERSION:
                await self._observe(outcome)
                if changed := await self._changed_services(before):
                    outcome.problems.append(f"the old version of {', '.join(changed)} is not what runs")

    async def _run_good(self, case: Case, outcome: Outcome) -> None:
        self._app.code_version = case.code_version or self._app.code_version
        before, rollbacks = await self._app.containers(), await self._rollbacks()
        async with self._requesting(outcome):
            await self._deploy(case, outcome)
            await self._observe(outcome)
        after = await self._app.containers()
        if case.kind is Kind.SLOW_LISTENER:
            markers = (Path(f"/proc/{container.pid}/root{START_MARKER}") for container in after)
            outcome.task_started_at = max((path.stat().st_mtime for path in markers if path.exists()), default=0.0)
        if {container.id for container in after} <= {container.id for container in before}:
            outcome.problems.append("no container was replaced")
        outcome.problems += (f"{name} was rolled back" for name, _ in await self._rollbacks() - rollbacks)

    async def _deploy(self, case: Case, outcome: Outcome) -> None:
        started_s = time.monotonic()
        try:
            await self._app.engine.deploy(self._app.shell, prune=case.prune)
            outcome.status = 0
        except ExitError as error:
            outcome.status = error.status
        outcome.command_s = time.monotonic() - started_s

    async def _observe(self, outcome: Outcome) -> None:
        started_s = time.monotonic()
        outcome.problems += await self._wait_until_served(_SETTLE_TIMEOUT_S)
        outcome.serves_after_s = time.monotonic() - started_s

    async def _wait_until_served(self, timeout_s: float) -> list[str]:
        """Poll the route and the probes until they respond, and return what the probes find wrong."""
        deadline_s = time.monotonic() + timeout_s
        while True:
            try:
                await self._get_route()
                return [f"{name}: {problem}" for name, problem in (await self._app.probe()).items() if problem]
            except CommandError as error:
                if time.monotonic() > deadline_s:
                    raise CommandError(f"it does not serve after {timeout_s:g} s: {error}") from error
            await asyncio.sleep(_POLL_INTERVAL_S)

    async def _get_route(self, port: int = 80) -> None:
        if self._website is not None:
            url = f"http://{self._app.engine.site.network.address(1)}:{port}{self._website.path}"
            command = ("curl", "-fsS", "--output", "/dev/null", "--header", f"Host: {self._host}", url)
            await self._app.shell.run(*command, quiet=True, timeout_s=WAIT_LIMIT_S + 30)

    @contextlib.asynccontextmanager
    async def _requesting(self, outcome: Outcome) -> AsyncIterator[None]:
        """Send one request after another on the route, if the project has one. The last one is left to finish."""
        is_over = asyncio.Event()

        async def send() -> None:
            while self._website is not None and not is_over.is_set():
                started_s, problem = time.monotonic(), ""
                try:
                    await self._get_route()
                except CommandError as error:
                    problem = str(error)
                    self._app.shell.note(f"a request on the route failed: {problem}")
                outcome.requests.append(Request(time.monotonic() - started_s, problem, time.time()))
                await asyncio.sleep(_REQUEST_INTERVAL_S)

        async with asyncio.TaskGroup() as group:
            group.create_task(send())
            try:
                yield
            except _FAILURES as error:
                outcome.problems.append(str(error))
            is_over.set()

    async def _find_stopped(self, before: Sequence[Container], listening: set[str]) -> list[str]:
        """Return what worked before a deploy and no longer does. `listening` has the services that listened before."""
        first = {container.id for container in await self._app.containers()}
        await asyncio.sleep(_STEADY_S)
        steady = [container for container in await self._app.containers() if container.id in first]
        missing = {container.service for container in before} - {container.service for container in steady}
        stopped = [f"{service} does not keep running" for service in sorted(missing)]
        stopped += (f"{service} does not listen" for service in sorted(listening - missing - _listening(steady)))
        for name, port in (("the route", 80), ("the published port", self._app.project.port)):
            try:
                await self._get_route(port)
            except CommandError as error:
                stopped.append(f"{name} fails: {error}")
        return stopped

    async def _changed_services(self, before: Sequence[Container]) -> list[str]:
        """Return the services whose images and environment variables do not return to those of `before`."""
        deadline_s = time.monotonic() + _SETTLE_TIMEOUT_S
        while True:
            changed = _versions(before) ^ _versions(await self._app.containers())
            if not changed or time.monotonic() > deadline_s:
                return sorted({service for service, _, _ in changed})
            await asyncio.sleep(_POLL_INTERVAL_S)

    async def _rollbacks(self) -> set[tuple[str, str]]:
        """Return the name and the start time for each running service whose last update is a rollback."""
        names = sorted({f"{self._app.project.name}_{container.service}" for container in await self._app.containers()})
        services = json.loads(await self._app.shell.run("swarmpy", "service", "inspect", *names, quiet=True))
        statuses = {service["Spec"]["Name"]: service.get("UpdateStatus") or {} for service in services}
        return {
            (name, status["StartedAt"])
            for name, status in statuses.items()
            if status.get("State", "").startswith("rollback")
        }


def _restore(originals: Mapping[Path, str]) -> None:
    for path, text in originals.items():
        path.write_text(text)


def _listening(containers: Sequence[Container]) -> set[str]:
    """Return the services that have a TCP listener beyond loopback."""
    services = set()
    for container in containers:
        with contextlib.suppress(SwarmError):  # the container has just exited
            listeners = open_in(Path(f"/proc/{container.pid}/ns/net"), tcp_listeners)
            if not all(ip_address(listener.address).is_loopback for listener in listeners):
                services.add(container.service)
    return services


def _versions(containers: Sequence[Container]) -> set[tuple[str, str, frozenset[str]]]:
    per_task = ("SWARMPY_", "HOSTNAME=")
    return {
        (
            container.service,
            container.image_id,
            frozenset(entry for entry in container.environment if not entry.startswith(per_task)),
        )
        for container in containers
    }
