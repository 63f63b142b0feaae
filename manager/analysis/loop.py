"""The leader's analysis loop: collects the nodes' requests by version, and writes `Service.analysis`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import msgspec
import structlog

from swarmpy.errors import SwarmError
from swarmpy.manager.analysis.traffic_verdict import ComparedVersions, TrafficJudge
from swarmpy.manager.policy.comparison import Proportion
from swarmpy.manager.policy.rollout_traffic import is_under_analysis
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch, keep_watching, next_or_deadline
from swarmpy.manager.volumes.users import is_away
from swarmpy.model.cluster.node import Node
from swarmpy.model.reports.stats import StatsPoint, Usage
from swarmpy.model.reports.stats_report import MAX_PERIOD_S, MAX_REPORT_BYTES, MIN_PERIOD_S
from swarmpy.model.reports.version_counts import REPORT_INTERVAL_S, VersionCounts, VersionReport, add_counts
from swarmpy.model.workload.analysis import Analysis, AnalysisVerdict
from swarmpy.model.workload.rollout_progress import (
    is_canary,
    is_held_for_verdict,
    is_withheld,
    pending_message,
    stable_version,
)
from swarmpy.model.workload.service import Service
from swarmpy.util.clock import Clock

log = structlog.get_logger()

_DECODER: Final = msgspec.msgpack.Decoder(VersionReport)
_NO_COUNTS: Final = VersionCounts("", 0)
_WITHDRAWN: Final = "the release analysis failed on the leader, so the update waits for a new verdict"
# Verdicts, weakest first. A stored verdict is replaced only by a stronger one, so it cannot flap or be reset by a new
# leader.
_STRENGTH: Final = (
    AnalysisVerdict.PENDING,
    AnalysisVerdict.TOO_LITTLE_TRAFFIC,
    AnalysisVerdict.PASSED,
    AnalysisVerdict.FAILED,
)


@dataclass(slots=True)
class _AnalyzedRollout:
    """A rollout under analysis. `new` and `old` are each version's request counts not yet passed to `judge`."""

    service: Service
    judge: TrafficJudge
    new: VersionCounts = _NO_COUNTS
    old: VersionCounts = _NO_COUNTS


class RolloutAnalyzer:
    """Judges the rollouts that have error or latency limits, once a second.

    Request counts are not stored, so a new leader starts over.

    Args:
        usage_history: returns a service's usage during the given number of seconds, oldest first.
        silent_nodes: returns the nodes whose requests are not being reported. An idle node sends no counts either.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        usage_history: Callable[[Service, float], Sequence[StatsPoint]],
        silent_nodes: Callable[[], Sequence[Node]],
    ) -> None:
        self._store = store
        self._usage_history = usage_history
        self._silent_nodes = silent_nodes
        self._clock = clock
        self._rollouts: dict[str, _AnalyzedRollout] = {}

    def receive(self, data: bytes) -> None:
        """Record a node's encoded `VersionReport`. Raises ValueError if it is invalid."""
        if len(data) > MAX_REPORT_BYTES:
            raise ValueError(f"the request counts have {len(data)} bytes, and the limit is {MAX_REPORT_BYTES}")
        for row in _DECODER.decode(data):
            rollout = self._rollouts.get(row.service_id)
            if rollout is None:
                continue
            if row.spec_version == rollout.service.spec_version:
                rollout.new = add_counts(rollout.new, row)
            elif row.spec_version not in rollout.service.release.unpromoted_versions:
                rollout.old = add_counts(rollout.old, row)

    async def run(self) -> None:
        """Judge rollouts until cancelled. It can be called again after a failure."""
        try:
            await keep_watching("release analysis", self._store, self._follow, SERVICES)
        except Exception as error:
            await self._withdraw_verdicts(error)
            raise
        finally:
            self._rollouts.clear()

    async def _withdraw_verdicts(self, failure: Exception) -> None:
        """Withdraw the stored verdicts after this loop has failed, since no requests are being analyzed.

        The updates that depend on a verdict then wait for a new verdict.
        """
        services = [service.id for service in self._store.view().all(SERVICES) if _should_withdraw(service)]
        try:
            await self._store.update_each(services, partial(_withdraw_verdict, now=self._clock.now()))
        except SwarmError as error:
            raise ExceptionGroup("the analysis failed, and so did its last write", [failure, error]) from None

    async def _follow(self, watch: Watch) -> None:
        self._rollouts.clear()
        for service in self._store.view().all(SERVICES):
            self._track(service.id, service)
        due_s = self._clock.monotonic() + REPORT_INTERVAL_S
        while True:
            commit = await next_or_deadline(watch, self._clock, due_s if self._rollouts else None)
            if commit is not None:
                for change in commit.changes_to(SERVICES):
                    self._track(change.id, change.after)
                continue
            due_s = self._clock.monotonic() + REPORT_INTERVAL_S
            silent_node = min((node.name for node in self._silent_nodes()), default="")
            for rollout in list(self._rollouts.values()):
                await self._step(rollout, silent_node)
                await asyncio.sleep(0)

    def _track(self, service_id: str, service: Service | None) -> None:
        known = self._rollouts.get(service_id)
        if service is None or not is_under_analysis(service):
            self._rollouts.pop(service_id, None)
        elif known is not None and known.service.spec_version == service.spec_version:
            known.service = service
        else:
            points = self._usage_history(service, MAX_PERIOD_S)
            self._rollouts[service_id] = _AnalyzedRollout(
                service, TrafficJudge(_errors(points[-1].usage if points else Usage()))
            )

    async def _step(self, rollout: _AnalyzedRollout, silent_node: str) -> None:
        service, new, old = rollout.service, rollout.new, rollout.old
        rollout.new = rollout.old = _NO_COUNTS
        contenders = find_contenders(self._store.view(), service, silent_node)
        verdict, message = rollout.judge.step(service.spec.release, contenders, new, old, self._clock.monotonic())
        if _is_stronger(verdict, service):
            log.info("release_judged", service=service.name, verdict=verdict.name.lower(), reason=message)
            analysis = Analysis(service.spec_version, verdict, message, self._clock.now())
            await self._store.update(partial(_store_verdict, service.id, analysis))


def find_contenders(view: StoreView, service: Service, silent_node: str) -> ComparedVersions:
    """Return which versions of a service are serving."""
    ready = [task for task in view.find(TASKS, "service_id", service.id) if task.is_endpoint]
    new = [task for task in ready if task.spec_version == service.spec_version]
    is_one_canary = len(new) == 1 and is_canary(service, new[0]) and new[0].slot
    return ComparedVersions(
        new_name=f"canary {service.name}.{new[0].slot}" if is_one_canary else f"version {service.spec_version}",
        old_version=stable_version(service),
        is_ready=not all(is_away(view, task.node_id) for task in new),
        is_alone=all(task.spec_version == service.spec_version or is_withheld(service, task) for task in ready),
        silent_node=silent_node,
    )


def _errors(usage: Usage) -> Proportion:
    requests, errors = (round((rate or 0.0) * MIN_PERIOD_S) for rate in (usage.requests_per_s, usage.errors_per_s))
    return Proportion(max(requests, errors), errors)


def _is_stronger(verdict: AnalysisVerdict, service: Service) -> bool:
    return _STRENGTH.index(verdict) > _STRENGTH.index(service.analysis_verdict)


def _store_verdict(service_id: str, analysis: Analysis, tx: Transaction) -> None:
    service = tx.get(SERVICES, service_id)
    is_current = service is not None and service.spec_version == analysis.spec_version
    if service is not None and is_current and is_under_analysis(service) and _is_stronger(analysis.verdict, service):
        tx.update(SERVICES, msgspec.structs.replace(service, analysis=analysis))


def _should_withdraw(service: Service) -> bool:
    has_failed = service.analysis_verdict is AnalysisVerdict.FAILED
    return is_held_for_verdict(service) and not has_failed and not pending_message(service)


def _withdraw_verdict(tx: Transaction, service_id: str, *, now: float) -> None:
    if (service := tx.get(SERVICES, service_id)) is not None and _should_withdraw(service):
        analysis = Analysis(service.spec_version, AnalysisVerdict.PENDING, _WITHDRAWN, now)
        tx.update(SERVICES, msgspec.structs.replace(service, analysis=analysis))
