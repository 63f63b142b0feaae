"""Runs the projects under both Docker Compose and swarmpy (the two sides), each on its own machines."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from scripts.apps.engines import Engine, running_compose, running_swarmpy
from scripts.apps.events import EVENTS, FIRST_DEPLOY, Event
from scripts.apps.machines import new_site
from scripts.apps.projects import COMPARED_PROJECTS, Project
from scripts.apps.references import References
from scripts.apps.runner import Runner
from scripts.apps.verdict import INTENDED_DIFFERENCES, Results, Verdict, judge
from scripts.cluster import ROOT
from tests.support.needs import locate, remedies, unmet

SIDES: Final = ("compose", "swarmpy")
_NEEDS: Final = ("dockerd", "docker-compose", "docker-buildx", "docker-registry", "curl", "postgresql", "redis-server")
_OTHER_PROGRAMS: Final = {
    "mosquitto_sub": "apt-get install mosquitto-clients",
    "npm": "apt-get install npm",
    "micromamba": "put micromamba on PATH",
}


def require_machine(*needs: str) -> None:
    """Exit with the remedies if the machine lacks something, including one of these further `needs`."""
    missing = [remedies(unmet(*_NEEDS, *needs))]
    missing += (remedy for name, remedy in _OTHER_PROGRAMS.items() if not locate(name))
    if any(missing):
        sys.exit(f"the applications cannot run here: {'; '.join(filter(None, missing))}")


@dataclass
class Comparison:
    """A comparison of Compose and swarmpy on the same projects and events. Run it inside `isolated_run`.

    Args:
        output: gets a directory of transcripts and logs for each side.
        sources: the source tree of the swarmpy under test.
        sides: the sides to run. If it is empty, Compose runs only the projects that have no cached results.
        keep: leave the machines running after the events, until the run is cancelled.
    """

    output: Path
    projects: Sequence[Project] = COMPARED_PROJECTS
    events: Sequence[Event] = EVENTS
    sources: Path = ROOT
    sides: Collection[str] = ()
    keep: bool = False
    _compose: Results = field(default_factory=dict, init=False)
    _swarmpy: Results = field(default_factory=dict, init=False)

    def __post_init__(self) -> None:
        self._event_names = [event.name for event in (FIRST_DEPLOY, *self.events)]
        self._runs_swarmpy = not self.sides or "swarmpy" in self.sides

    def run(self) -> None:
        """Build the missing layers, and run the sides at the same time."""
        asyncio.run(self._run(References(self._event_names)))

    def verdict(self) -> Verdict:
        """Judge what has run so far. If only Compose ran, it is compared with itself, which shows its failed checks."""
        names = [project.name for project in self.projects]
        ours = self._swarmpy if self._runs_swarmpy else self._compose
        return judge(names, self._event_names, self._compose, ours, INTENDED_DIFFERENCES)

    async def _run(self, references: References) -> None:
        task = asyncio.current_task()
        assert task is not None, "a coroutine runs in a task"
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        if "compose" not in self.sides:
            self._compose |= references.load(self.projects)
        pending = [project for project in self.projects if project.name not in self._compose]
        async with asyncio.TaskGroup() as group:
            if "compose" in self.sides or (pending and not self.sides):
                group.create_task(self._run_compose(pending, references))
            if self._runs_swarmpy:
                group.create_task(self._run_swarmpy())

    async def _run_compose(self, projects: Sequence[Project], references: References) -> None:
        with new_site(self.output / "compose") as site:
            async with running_compose(site) as engine:
                _write_launchers(engine)
                await Runner(engine, self._compose).run(projects, self.events)
                references.save(projects, self._compose)
                if self.keep and "compose" in self.sides:
                    await _keep_running(engine, signal.SIGUSR2)

    async def _run_swarmpy(self) -> None:
        with new_site(self.output / "swarmpy") as site:
            async with running_swarmpy(site, self.sources, workers=2) as engine:
                _write_launchers(engine)
                await Runner(engine, self._swarmpy).run(self.projects, self.events)
                if self.keep:
                    await _keep_running(engine, signal.SIGUSR1)


def _write_launchers(engine: Engine) -> None:
    for name, shell in engine.shells.items():
        shell.write_launcher(engine.site.output / name)
    (engine.site.output / "home").symlink_to(engine.site.home)


async def _keep_running(engine: Engine, reboot_signal: signal.Signals) -> None:
    output, requested = engine.site.output, asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(reboot_signal, requested.set)
    print(
        f"Still running. Put projects in {output}/home; their ports are on {engine.site.network.address(1)}.",
        *(f"  {output / name} [COMMAND]" for name in engine.shells),
        f"`kill -{reboot_signal.name} {os.getpid()}` reboots the servers, and `kill {os.getpid()}` ends the run.",
        sep="\n",
        flush=True,
    )
    while await requested.wait():
        requested.clear()
        await engine.reboot()
        print(f"{output.name}: rebooted", flush=True)
