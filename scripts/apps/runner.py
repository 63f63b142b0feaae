"""Takes projects through events on one engine, and records their checks."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Sequence
from typing import Final

from scripts.apps.deployment import Checks, Deployment
from scripts.apps.engines import Container, Engine
from scripts.apps.events import FIRST_DEPLOY, START_OVER, Event
from scripts.apps.projects import Project
from scripts.apps.verdict import COMMAND, SERVES, Results
from scripts.bench.dockers import DockerError
from scripts.trial.deployment import CommandError

_MAX_COMMANDS: Final = 6
_POLL_INTERVAL_S: Final = 3.0
_SETTLE_TIMEOUT_S: Final = 90.0
_FIRST_START_TIMEOUT_S: Final = 120.0
_FAILURES: Final = (CommandError, DockerError, TimeoutError)


class Runner:
    """Takes projects through events. It fills `results` as it goes, so that an interrupted run still has a report."""

    def __init__(self, engine: Engine, results: Results) -> None:
        self._engine, self._results = engine, results
        self._commands = asyncio.Semaphore(_MAX_COMMANDS)
        self._progress_at_s = 0.0

    async def run(self, projects: Sequence[Project], events: Sequence[Event]) -> None:
        """Run the events. A project that an event leaves down is deployed from scratch before the next event."""
        apps = [Deployment(project, self._engine) for project in projects]
        for app in apps:
            await app.check_out()
        serving, abandoned = await self._run_event(FIRST_DEPLOY, apps)
        down: list[Deployment] = []
        for event in events:
            recovered, still_down = await self._run_event(START_OVER, down)
            abandoned += still_down
            while abandoned and (serving or recovered):  # remove them, or their crash loops would slow the others
                with contextlib.suppress(CommandError):  # the transcript has the error
                    await self._engine.remove(abandoned.pop().shell)
            serving, down = await self._run_event(event, serving + recovered)

    async def _run_event(self, event: Event, apps: list[Deployment]) -> tuple[list[Deployment], list[Deployment]]:
        """Return the projects that serve after an event, and those that do not."""
        if not apps:
            return [], []
        started_s = time.monotonic()
        before = {app: await app.containers() if event.checks else [] for app in apps}
        try:
            if event.prepare:
                await event.prepare(self._engine)
        except _FAILURES as error:  # the machines are in an unknown state, so no project continues
            for app in apps:
                self._results[app.project.name][event.name] = {COMMAND: str(error), SERVES: "not checked"}
            return [], []
        async with asyncio.TaskGroup() as group:
            runs = {app: group.create_task(self._run_project(event, app, before[app])) for app in apps}
        down = [app for app, run in runs.items() if not run.result()]
        names = f"; down: {', '.join(app.project.name for app in down)}" if down else ""
        side = self._engine.site.output.name
        print(f"{side}: {event.name} took {time.monotonic() - started_s:.0f} s{names}", flush=True)
        return [app for app in apps if app not in down], down

    async def _run_project(self, event: Event, app: Deployment, before: Sequence[Container]) -> bool:
        """Apply an event, record the checks, and return whether the project serves."""
        checks = {COMMAND: ""}
        async with self._commands:
            app.shell.note(f"=== {event.name}")
            try:
                await event.apply(app)
            except _FAILURES as error:
                checks[COMMAND] = str(error)
        self._progress_at_s = time.monotonic()
        checks |= await self._observe(event, app, before)
        app.shell.note(f"checks: {checks}")
        if checks[COMMAND] or checks[SERVES]:
            with contextlib.suppress(CommandError):  # the transcript has the error
                await self._engine.describe(app.shell)
        if event is not START_OVER:
            self._results.setdefault(app.project.name, {})[event.name] = checks
        return not checks[SERVES]

    async def _observe(self, event: Event, app: Deployment, before: Sequence[Container]) -> Checks:
        """Poll until a project serves. The timeout counts from any project's last progress: they share the CPU."""
        timeout_s = _FIRST_START_TIMEOUT_S if event in (FIRST_DEPLOY, START_OVER) else _SETTLE_TIMEOUT_S
        while True:
            try:
                checks = await app.probe()
                break
            except CommandError as error:
                if time.monotonic() > self._progress_at_s + timeout_s:
                    return {SERVES: str(error)}
            await asyncio.sleep(_POLL_INTERVAL_S)
        self._progress_at_s = time.monotonic()
        for check in event.checks:
            checks |= check(app.project, before, await app.containers())
        return {SERVES: "", **checks}
