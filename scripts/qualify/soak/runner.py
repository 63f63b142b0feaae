"""Runs a soak's rounds on a production, and checks the invariants after each."""

from __future__ import annotations

import asyncio
import contextlib
import json
import shutil
import time
from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from typing import Final

from scripts.qualify.soak import outages, plan, probes, verdict
from scripts.qualify.soak.actions import ACTIONS
from scripts.qualify.soak.periods import short_periods
from scripts.qualify.soak.plan import Action, Round, Step
from scripts.qualify.soak.result import Check, SoakResult, Violation
from scripts.qualify.soak.verdict import RECOVERY_S, Gauge, Symptom
from scripts.trial import accounting
from scripts.trial.accounting import Period
from scripts.trial.deployment import CommandError, TrialError
from scripts.trial.events import expect_shop_image, host_of_shop_data
from scripts.trial.load.records import LineReader
from scripts.trial.production import Production
from swarmpy.errors import SwarmError
from swarmpy.util.aio.exception_groups import unwrap_exception_group

_REPORTED_FAILURES: Final = (CommandError, SwarmError)
_FAILURES: Final = (TrialError, SwarmError, TimeoutError)
_POLL_INTERVAL_S: Final = 3.0
_WRITERS_INTERVAL_S: Final = 0.25


async def soak(
    production: Production, seed: int, minutes: float, *, only: Collection[str] = (), stop_at: Check | None = None
) -> SoakResult:
    """Soak a healthy production. Call it inside `Production.load`.

    It starts rounds for `minutes`, and stops earlier only if the production does not recover. The progress is printed,
    and written to soak.txt in the production's output directory.

    Args:
        only: the names of the actions to draw from, if not all.
        stop_at: the check whose first violation ends the soak at once.
    """
    run = _Soak(production, seed, stop_at)
    actions = [action for action in ACTIONS if not only or action.name in only]
    try:
        async with short_periods(production):
            with unwrap_exception_group():
                async with asyncio.TaskGroup() as group:
                    watchers = [group.create_task(watch()) for watch in (run.watch_writers, run.watch_issues)]
                    await run.run_rounds(actions, minutes)
                    for watcher in watchers:
                        watcher.cancel()
    except _StopError:
        pass  # the violation is already recorded in the result
    except _FAILURES as error:
        run.report(Check.RECOVERY, f"the soak cannot continue: {error}")
    return run.result()


class _StopError(Exception):
    """The violation that the caller was waiting for has been found."""


class _Soak:
    """The state of one soak. A round has four phases: its steps, their repetition, the recovery and the checks."""

    def __init__(self, production: Production, seed: int, stop_at: Check | None) -> None:
        self._production, self._hosts = production, production.hosts
        self._seed, self._stop_at = seed, stop_at
        self._start_s = time.time()
        self._round = 0
        self._faults: dict[str, Action] = {}  # those of the current round, by the name of their host
        self._finished: list[tuple[Action, Period]] = []
        self._violations: list[Violation] = []
        self._reported: set[object] = set()
        self._writes = 0
        self._samples: defaultdict[Gauge, list[int]] = defaultdict(list)
        self._reader = LineReader()
        self._judged_until_s = self._start_s

    async def run_rounds(self, actions: Sequence[Action], minutes: float) -> None:
        production = self._production
        await production.wait_until_healthy()
        self._start_s = self._judged_until_s = time.time()
        for steps in plan.draw_rounds(self._seed, actions):
            self._round += 1
            self._faults = {self._hosts[step.host].name: step.action for step in steps if step.action.is_fault}
            production.control_host = self._hosts[plan.command_host(steps)]
            try:
                placement = await self._placement()
                await self._recover(await self._run_steps(steps), placement)
                await self._check_data()
                await self._check_growth()
            finally:
                self._check_logs()
            self._print(f"checked {self._writes} writes; {len(self._violations)} violations so far")
            if time.time() > self._start_s + 60 * minutes:
                break
        not_run = {action.name for action in actions} - {action.name for action, _ in self._finished}
        for message in verdict.missing_samples(self._samples, self._writes, time.time() - self._start_s, not_run):
            self.report(Check.TOO_FEW_SAMPLES, message)
        others = [node for node in self._hosts.nodes if node is not production.data_host]
        production.control_host, production.spare_host = others

    # Steps.

    async def _placement(self) -> outages.Placement:
        production, index = self._production, self._hosts.nodes.index
        web = [await production.host_of(task) for task in await production.ready_tasks("shop_web")]
        return outages.Placement(index(production.data_host), set(map(index, web)))

    async def _run_steps(self, steps: Round) -> list[tuple[Step, Period]]:
        """Run a round's steps, and return when each ran.

        An operation may fail while another step runs, but must succeed afterwards.
        """
        ran = []
        async with asyncio.TaskGroup() as group:
            attempts = [group.create_task(self._attempt(step)) for step in steps]
        for step, attempt in zip(steps, attempts, strict=True):
            error, period = attempt.result()
            if isinstance(error, _REPORTED_FAILURES) and len(steps) > 1:
                error = await self._repeat(step)
                period = Period(period.start_s, time.time())
            if error:
                self.report(Check.OPERATION, f"{step.action.name}: {error}")
            ran.append((step, period))
        return ran

    async def _attempt(self, step: Step) -> tuple[Exception | None, Period]:
        await asyncio.sleep(step.delay_s)
        action, start_s, error = step.action, time.time(), None
        name = f"{action.name} of {self._hosts[step.host].name}" if action.is_fault else action.name
        self._production.note(f"===== round {self._round}: {name}")
        try:
            await action.run(self._production, step)
        except _FAILURES as failure:
            error = failure
        self._finished.append((action, period := Period(start_s, time.time())))
        self._print(f"{name}, from +{step.delay_s:.0f} s for {time.time() - start_s:.0f} s: {error or 'done'}")
        return error, period

    async def _repeat(self, step: Step) -> Exception | None:
        deadline_s = time.time() + RECOVERY_S
        while True:
            try:
                self._production.data_host = await host_of_shop_data(self._production)
                await step.action.run(self._production, step)
            except _FAILURES as error:
                if not isinstance(error, _REPORTED_FAILURES) or time.time() > deadline_s:
                    return error
                await asyncio.sleep(_POLL_INTERVAL_S)
            else:
                self._print(f"{step.action.name}, repeated: done")
                return None

    # Recovery.

    async def _recover(self, steps: Sequence[tuple[Step, Period]], placement: outages.Placement) -> None:
        """Wait for the health of the production, and judge the requests so far. Raise if it stays broken."""
        production, repaired_s = self._production, time.time()
        await self._wait_until_healthy()
        judged = Period(self._judged_until_s, time.time())
        for message in outages.excess_failures(production.operations(), steps, placement, judged):
            self.report(Check.FAILED_REQUEST, message)
        self._judged_until_s = judged.end_s
        if await self._wait_out_symptoms(repaired_s, after_fault=any(step.action.is_fault for step, _ in steps)):
            await self._wait_until_healthy()
            self._judged_until_s = time.time()  # a remedy may restart the database
        production.data_host = await host_of_shop_data(production)

    async def _wait_until_healthy(self) -> None:
        try:
            await self._production.wait_until_healthy(timeout_s=RECOVERY_S)
        except TrialError as error:
            self.report(Check.RECOVERY, str(error))
            await self._production.save_logs()
            await self._check_empty_starts()
            await self._production.wait_until_healthy(timeout_s=RECOVERY_S)

    async def _wait_out_symptoms(self, repaired_s: float, *, after_fault: bool) -> bool:
        """Wait until every symptom has ended or has been reported. Return whether a remedy was applied."""
        seen: dict[str, Symptom] = {}
        while symptoms := [
            symptom for symptom in await self._symptoms(after_fault) if symptom.key not in self._reported
        ]:
            for symptom in symptoms:
                if symptom.key not in seen:
                    seen[symptom.key] = symptom
                    self._print(f"waiting: {symptom.message}")
                    if symptom.remedy:
                        await self._production.cli(*symptom.remedy, check=False)
                        repaired_s = time.time()
                elif time.time() > repaired_s + symptom.limit_s:
                    self.report(symptom.check, f"after {symptom.limit_s:.0f} s, {symptom.message}", symptom.key)
            await asyncio.sleep(_POLL_INTERVAL_S)
        return any(symptom.remedy for symptom in seen.values())

    async def _symptoms(self, after_fault: bool) -> list[Symptom]:
        client, now_s = self._production.control_host.client, time.time()
        return [
            *verdict.issue_symptoms(await client.cluster.issues(), after_fault=after_fault),
            *verdict.stale_backups(await client.backups.list(), self._start_s, now_s),
            *verdict.expired_certificates(await asyncio.to_thread(probes.certificate_expiries, self._hosts), now_s),
            *verdict.expired_logs(probes.kept_logs(self._hosts), now_s),
        ]

    # Checks.

    async def watch_writers(self) -> None:
        """Report each pair of containers that can write to the same volume, until canceled."""
        while True:
            mounts = await asyncio.to_thread(probes.volume_writers, self._hosts)
            for volume, containers in verdict.shared_volumes(mounts).items():
                self.report(Check.TWO_WRITERS, f"{volume} is mounted by {' and '.join(containers)}", tuple(containers))
            await asyncio.sleep(_WRITERS_INTERVAL_S)

    async def watch_issues(self) -> None:
        """Report each issue that blames a machine without a reason, however briefly, until canceled."""
        while True:
            await asyncio.sleep(_POLL_INTERVAL_S)
            with contextlib.suppress(SwarmError):  # there is no leader
                issues = await self._production.control_host.client.cluster.issues(timeout_s=_POLL_INTERVAL_S)
                for issue in verdict.false_alarms(issues, self._faults):
                    self.report(Check.FALSE_ALARM, f"{issue.summary}: {issue.cause}", (issue.key, self._round))

    async def _check_data(self) -> None:
        production, read_at_s = self._production, time.time()
        stored, operations = await production.stored_keys(), production.operations()
        self._writes = sum(each.client in stored and not each.error and each.end_s < read_at_s for each in operations)
        if lost := accounting.lost_writes(operations, stored, read_at_s) - self._reported:
            self._reported |= lost
            clients = Counter(each.client for each in operations if each.key in lost)
            self.report(Check.LOST_WRITE, f"acknowledged writes are missing: {dict(clients)}, such as {min(lost)}")
        await self._check_empty_starts()
        try:
            await expect_shop_image(production)
        except TrialError as error:
            self.report(Check.OPERATION, str(error))

    async def _check_empty_starts(self) -> None:
        for task in await self._production.new_empty_starts():
            self.report(Check.EMPTY_START, f"{task} started without its data")

    async def _check_growth(self) -> None:
        used = await asyncio.to_thread(probes.resources, self._hosts)
        with (self._production.output / "resources.jsonl").open("a") as file:
            print(json.dumps({f"{gauge.resource} of {gauge.owner}": used[gauge] for gauge in used}), file=file)
        for gauge, value in used.items():
            self._samples[gauge].append(value)
            if levels := verdict.steady_growth(gauge, self._samples[gauge]):
                self.report(Check.GROWTH, f"{gauge.resource} of {gauge.owner} has not leveled off: {levels}", gauge)

    def _check_logs(self) -> None:
        """Check the logs, and copy them, so that even a soak that is killed leaves them behind."""
        for node in self._hosts.nodes:
            shutil.copy(node.log_path, self._production.output / f"{node.name}.log")
            lines = list(self._reader.new_lines(node.log_path))
            for line in verdict.needless_restarts(lines, self._faults.get(node.name)):
                self.report(Check.FALSE_ALARM, f"{node.name} has restarted containerd: {line}")
            if found := verdict.tracebacks(lines):
                self.report(Check.TRACEBACK, f"{len(found)} in the log of {node.name}, such as ...{found[0][-300:]}")
        for line in verdict.cli_bugs(self._reader.new_lines(self._production.transcript)):
            self.report(Check.TRACEBACK, line)

    # Results.

    def report(self, check: Check, message: str, key: object = None) -> None:
        """Record a violation, unless one with this key has been recorded."""
        if key is None or key not in self._reported:
            self._reported.add(key)
            self._violations.append(Violation(self._round, check, message))
            self._print(f"VIOLATION: {check}: {message}")
        if check is self._stop_at:
            raise _StopError

    def _print(self, text: str) -> None:
        line = f"{time.strftime('%T')} round {self._round}: {' '.join(text.split())}"
        print(line, flush=True)
        with (self._production.output / "soak.txt").open("a") as file:
            print(line, file=file)

    def result(self) -> SoakResult:
        return SoakResult(
            self._seed,
            minutes=(time.time() - self._start_s) / 60,
            operations=Counter(action.name for action, _ in self._finished if not action.is_fault),
            faults=Counter(action.name for action, _ in self._finished if action.is_fault),
            overlapping=verdict.started_during_another([period for _, period in self._finished]),
            writes=self._writes,
            violations=tuple(self._violations),
        )
