"""Measures what failing health checks do to applications. All cases run at once, under Compose and under swarmpy."""

from __future__ import annotations

import asyncio
import contextlib
import math
import signal
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from scripts.apps.comparison import SIDES
from scripts.apps.engines import Engine, running_compose, running_swarmpy
from scripts.apps.health_cases import HEALTH_CASES, HealthCase
from scripts.apps.health_stack import Figure, HealthStack, Step
from scripts.apps.images import HEALTH_APP
from scripts.apps.machines import new_site
from scripts.apps.verdict import Verdict
from scripts.bench.dockers import DockerError
from scripts.cluster import ROOT
from scripts.trial.deployment import CommandError

OUTAGE_MINUTES: Final = 15.0
_FIRST_DEPLOY_TIMEOUT_S: Final = 180.0


@dataclass
class HealthSuite:
    """The suite of health check cases. Run it inside `isolated_run`. For the other arguments, see `Comparison`.

    Args:
        minutes: how long the busy database's check fails. It also limits the other database's absence.
    """

    output: Path
    cases: Sequence[HealthCase] = HEALTH_CASES
    sources: Path = ROOT
    sides: Collection[str] = SIDES
    minutes: float = OUTAGE_MINUTES
    _stacks: list[HealthStack] = field(default_factory=list, init=False)
    _errors: dict[HealthStack, str] = field(default_factory=dict, init=False)

    def run(self) -> None:
        asyncio.run(self._run())

    def verdict(self) -> Verdict:
        """Judge what has run so far."""
        compose: dict[str, Figure] = {}
        swarmpy: dict[str, Figure] = {}
        for stack in self._stacks:
            figures = compose if stack.is_compose else swarmpy
            figures.update({f"{stack.name}: {label}": figure for label, figure in stack.figures.items()})
        verdict = judge_health(compose, swarmpy)
        return Verdict(verdict.table, [*verdict.failures, *self._errors.values()])

    async def _run(self) -> None:
        task = asyncio.current_task()
        assert task is not None, "a coroutine runs in a task"
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        async with contextlib.AsyncExitStack() as machines:
            engines = []
            for side in self.sides:
                site = machines.enter_context(new_site(self.output / side))
                site.registry.publish(HEALTH_APP, "latest", build_number=1)
                running = running_compose(site) if side == "compose" else running_swarmpy(site, self.sources)
                engines.append(await machines.enter_async_context(running))
            await self._measure(engines)

    async def _measure(self, engines: Sequence[Engine]) -> None:
        cases = {
            stack: case
            for case in self.cases
            for stack in (HealthStack(case.name, case.services, engine, 60 * self.minutes) for engine in engines)
            if case.runs_under_compose or not stack.is_compose
        }
        self._stacks += cases
        # Finish all first deploys before any case is timed, since unpacking their images loads the machine.
        await self._run_steps(dict.fromkeys(cases, _deploy))
        await self._run_steps({stack: case.measure for stack, case in cases.items()})
        last = {
            stack: case.after_reboot for stack, case in cases.items() if case.after_reboot and stack not in self._errors
        }
        for engine in engines:
            if steps := {stack: step for stack, step in last.items() if stack.engine is engine}:
                await engine.reboot()
                await self._run_steps(steps)

    async def _run_steps(self, steps: Mapping[HealthStack, Step]) -> None:
        async with asyncio.TaskGroup() as group:
            for stack, step in steps.items():
                if stack not in self._errors:
                    group.create_task(self._run_step(stack, step))

    async def _run_step(self, stack: HealthStack, step: Step) -> None:
        name = f"{stack.name} under {stack.engine.site.output.name}"
        try:
            await step(stack)
        except (CommandError, DockerError, TimeoutError) as error:
            self._errors[stack] = f"{name}: {str(error) or 'timed out'}"
        if stack.figures or stack in self._errors:
            print(self._errors.get(stack, f"{name}: measured"), flush=True)
            with contextlib.suppress(CommandError):  # the transcript has the error
                await stack.engine.describe(stack.shell)


async def _deploy(stack: HealthStack) -> None:
    async with asyncio.timeout(_FIRST_DEPLOY_TIMEOUT_S):
        await stack.deploy()
        if math.inf in await asyncio.gather(*map(stack.served_at, stack.services)):
            raise CommandError("it does not serve after its first deploy")


def judge_health(compose: Mapping[str, Figure], swarmpy: Mapping[str, Figure]) -> Verdict:
    """Return a row for each figure. Only swarmpy's can fail, and a relative limit needs Compose's figure."""
    rows, failures = ["| figure | Compose | swarmpy |", "|---|---|---|"], []
    rows += (
        f"| {name} | {_format(compose.get(name))} | {_format(swarmpy.get(name))} |" for name in {**swarmpy, **compose}
    )
    for name, figure in swarmpy.items():
        limit = figure.limit + (compose.get(name, Figure(math.inf)).value if figure.is_relative else 0)
        if not math.isfinite(figure.value):
            failures.append(f"{name}: never")
        elif figure.value > limit:
            failures.append(f"{name}: {_format(figure)}, but the limit is {round(limit, 1):g}")
    return Verdict("\n".join(rows), failures)


def _format(figure: Figure | None) -> str:
    if figure is None:
        return "-"
    return f"{round(figure.value, 1):g}" if math.isfinite(figure.value) else "never"
