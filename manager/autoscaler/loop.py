"""The autoscaler's control loop, the writer of `Service.autoscaled`."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, Protocol

import msgspec
import structlog

from swarmpy.manager.autoscaler.decide import ReplicaChange, ServiceScaler
from swarmpy.manager.autoscaler.load import CpuLoad, CpuMeter, ServiceLoad, sum_traffic
from swarmpy.manager.stats.samples import NodeStatsSample
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.spec.autoscaling import ScalingDecision
from swarmpy.model.workload.service import Service
from swarmpy.util.aio.stalls import must_finish
from swarmpy.util.clock import Clock, wait_with_timeout

CHECKS_PER_REPORT: Final = 5
"""Nodes report at different moments, so the load is checked several times in each of their periods."""

_log = structlog.get_logger()


class LoadSource(Protocol):
    """The nodes' current stats samples, by node ID, which are renewed every `period_s`."""

    period_s: float

    def samples(self) -> Mapping[str, NodeStatsSample]: ...


@dataclass(slots=True)
class _TrackedService:
    scaler: ServiceScaler
    cpu: CpuMeter = field(default_factory=CpuMeter)


class Autoscaler:
    """Scales the services that have an autoscaling policy. Call `run` again for each Raft term."""

    def __init__(self, store: Store, clock: Clock, stats: LoadSource) -> None:
        self._store, self._clock, self._stats = store, clock, stats
        self._tracked: dict[str, _TrackedService] = {}
        self._awaited: set[str] = set()
        self._has_awaited = asyncio.Event()
        self._silent_since_s: dict[str, float] = {}

    def wake(self, service_ids: Iterable[str]) -> None:
        """Note that clients are waiting for these services, which starts the idle ones."""
        self._awaited.update(service_id for service_id in service_ids if service_id in self._tracked)
        if self._awaited:
            self._has_awaited.set()

    def silent_nodes(self) -> dict[str, float]:
        """Return the nodes whose missing stats keep a service from scaling down, with the seconds of silence."""
        now_s = self._clock.monotonic()
        return {node_id: now_s - since_s for node_id, since_s in self._silent_since_s.items()}

    async def run(self) -> None:
        try:
            while True:
                with self._store.watch(SERVICES) as watch:
                    if not self._track_services():
                        self._silent_since_s = {}
                        await watch.wait()
                await self._check_load()
                await self._wake_until(self._clock.monotonic() + self._stats.period_s / CHECKS_PER_REPORT)
        finally:
            self._tracked, self._awaited, self._silent_since_s = {}, set(), {}

    def _track_services(self) -> bool:
        """Track the services that are autoscaled and not stopped, and return whether there are any."""
        services, now_s = self._store.view().all(SERVICES), self._clock.monotonic()
        self._tracked = {
            service.id: self._tracked.get(service.id) or _TrackedService(ServiceScaler(now_s))
            for service in services
            if service.spec.autoscaling is not None and service.spec.mode.replicas
        }
        return bool(self._tracked)

    @must_finish
    async def _check_load(self) -> None:
        if not self._tracked:
            return
        samples = self._stats.samples()
        traffic, unreported = sum_traffic(samples.values(), self._tracked), self._nodes_without_traffic(samples)
        # A node on which sampling is expensive reports less often than it was asked to.
        period_s = max([self._stats.period_s, *(sample.report.period_s for sample in samples.values())])
        silent: set[str] = set()
        needs_traffic, changes = False, []
        for service_id, tracked in self._tracked.items():
            view, now_s = self._store.view(), self._clock.monotonic()
            service = view.get(SERVICES, service_id)
            if service is None or service.spec.autoscaling is None or not service.spec.mode.replicas:
                continue
            tasks = view.find(TASKS, "service_id", service_id)
            load = ServiceLoad(
                traffic=traffic[service_id],
                cpu=tracked.cpu.measure(tasks, samples, now_s) if service.spec.autoscaling.cpu_ratio else CpuLoad(),
                has_ready_task=any(task.is_endpoint for task in tasks),
                all_nodes_reported=not unreported,
                period_s=period_s,
            )
            silent |= load.cpu.silent_node_ids
            needs_traffic |= service.scales_to_zero or service.spec.autoscaling.counts_traffic
            if change := tracked.scaler.decide(service, load, now_s):
                changes.append((service, change))
            await asyncio.sleep(0)
        now_s, silent = self._clock.monotonic(), (silent | unreported if needs_traffic else silent)
        self._silent_since_s = {node_id: self._silent_since_s.get(node_id, now_s) for node_id in silent}
        await self._store.update_each(changes, self._write)

    def _nodes_without_traffic(self, samples: Mapping[str, NodeStatsSample]) -> set[str]:
        """Return the IDs of the nodes that may have clients, but whose traffic is unknown."""
        return {
            node.id
            for node in self._store.view().all(NODES)
            if node.may_serve_clients and (node.id not in samples or samples[node.id].report.traffic is None)
        }

    async def _wake_until(self, deadline_s: float) -> None:
        """Start idle services for their waiting clients, without delay, until the next check is due."""
        while (remaining_s := deadline_s - self._clock.monotonic()) > 0:
            await wait_with_timeout(self._clock, remaining_s, self._has_awaited.wait())
            self._has_awaited.clear()
            awaited, self._awaited = self._awaited, set()
            changes = []
            for service_id in awaited & self._tracked.keys():
                service, scaler = self._store.view().get(SERVICES, service_id), self._tracked[service_id].scaler
                if service is not None and (change := scaler.wake(service, self._clock.monotonic())):
                    changes.append((service, change))
            await self._store.update_each(changes, self._write)

    def _write(self, tx: Transaction, item: tuple[Service, ReplicaChange]) -> None:
        decided_for, change = item
        service = tx.get(SERVICES, decided_for.id)
        if service is None or service.spec_revision != decided_for.spec_revision:
            return  # the next check decides for the new spec
        decision = ScalingDecision(
            replicas=change.replicas, at=self._clock.now(), reason=change.reason, spec_revision=service.spec_revision
        )
        tx.update(SERVICES, msgspec.structs.replace(service, autoscaled=decision))
        _log.info(
            "autoscaled",
            service=service.name,
            before=service.desired_replicas,
            replicas=change.replicas,
            reason=change.reason,
        )
