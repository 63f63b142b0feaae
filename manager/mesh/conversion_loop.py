"""The leader's `mesh conversion` loop, which tests the pairs of nodes and stores what `conversion.py` decides."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final

import structlog
from msgspec.structs import replace

from swarmpy.manager.membership.group import RaftGroup
from swarmpy.manager.mesh import conversion
from swarmpy.manager.reboots.loop import POLL_INTERVAL_S
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, find_cluster, get_cluster
from swarmpy.manager.store.watch import Watch, keep_watching, next_or_deadline
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.mesh import MeshPhase, MeshSpec, MeshStatus
from swarmpy.model.networking.ping import PingResult
from swarmpy.util.aio.stalls import excused
from swarmpy.util.clock import Clock

_log: Final = structlog.get_logger()

SETTLE_S: Final = 3.0
"""How long after a conversion request the nodes may still report devices and problems from the previous settings."""
GRACE_S: Final = 20.0
"""How long nodes may take to set up their devices and find each other's endpoints before that is a problem."""
RETRY_INTERVAL_S: Final = 15.0

PairTest = Callable[[Sequence[Node], ClusterSpec], Awaitable[Sequence[PingResult]]]
"""Tests the mesh between all pairs of these nodes, and returns the failures."""


class MeshConverter:
    """Converts a swarm to the mesh."""

    def __init__(self, store: Store, raft: RaftGroup, clock: Clock, test_pairs: PairTest) -> None:
        self._store, self._raft, self._clock, self._test_pairs = store, raft, clock, test_pairs
        self._reported: tuple[MeshSpec | None, tuple[str, ...]] = None, ()
        self._grace_ends_s = 0.0

    async def run(self) -> None:
        await keep_watching("mesh conversion", self._store, self._follow, CLUSTERS)

    async def _follow(self, watch: Watch) -> None:
        while True:
            watch.drain()
            status = _status(self._store.view())
            match status.phase:
                case MeshPhase.ACTIVE:
                    await watch.next()
                case MeshPhase.PREPARING if not status.is_canceled:
                    delay_s = await self._prepare()
                    await next_or_deadline(watch, self._clock, self._clock.monotonic() + delay_s)
                case _:
                    if self._plan(self._store.view()) is None or not await self._store.update(self._advance):
                        await self._clock.sleep(POLL_INTERVAL_S)

    async def _prepare(self) -> float:
        """Start switching nodes to the mesh, or store the problems that prevent it.

        Return the seconds until the next attempt.
        """
        view = self._store.view()
        cluster, tested = get_cluster(view), conversion.identities(view)
        spec, stored = cluster.spec.mesh, cluster.mesh_status.problems
        if (spec, stored) != self._reported:  # a new leader, or a new request, which clears the problems
            self._reported, self._grace_ends_s = (spec, stored), self._clock.monotonic() + GRACE_S
            await self._clock.sleep(SETTLE_S)
            return 0.0
        retry_s = POLL_INTERVAL_S
        if (problems := list(conversion.blockers(view))) or conversion.is_blocked(view):
            self._grace_ends_s = self._clock.monotonic() + GRACE_S
        elif not (problems := list(conversion.unprepared(view)) or await self._broken_pairs(view)):
            await self._store.update(partial(_start_switching, spec, tested, self._clock.now()))
            return retry_s
        elif self._clock.monotonic() < self._grace_ends_s:
            problems = []
        else:
            retry_s = RETRY_INTERVAL_S
        shown = conversion.bounded_problems(problems)
        self._reported = spec, shown
        if shown != stored:
            await self._store.update(partial(_report, spec, stored, shown))
        return retry_s

    async def _broken_pairs(self, view: StoreView) -> list[str]:
        with excused():  # each probe has a deadline, but a large swarm has many pairs
            return conversion.pair_problems(await self._test_pairs(conversion.live_nodes(view), get_cluster(view).spec))

    def _plan(self, view: StoreView) -> Node | Cluster | None:
        return conversion.next_change(view, self._raft.status(), self._clock.now())

    def _advance(self, tx: Transaction) -> bool:
        """Plan again and store the result, and return whether the next step may follow at once."""
        change = self._plan(tx)
        if isinstance(change, Node):
            tx.update(NODES, change)
            return not (change.maintenance and change.maintenance.message)
        if change is not None:
            tx.update(CLUSTERS, change)
            _log.info("mesh_conversion_completed" if change.spec.mesh else "mesh_conversion_canceled")
        return change is not None


def _status(view: StoreView) -> MeshStatus:
    return MeshStatus() if (cluster := find_cluster(view)) is None else cluster.mesh_status


def _start_switching(
    spec: MeshSpec | None, tested: Mapping[str, tuple[str, str]], now_s: float, tx: Transaction
) -> None:
    """Move the conversion from the preparing phase to switching, unless its inputs changed during the ping test."""
    cluster = get_cluster(tx)
    is_unchanged = cluster.spec.mesh == spec and conversion.identities(tx) == tested
    is_hindered = any(conversion.blockers(tx)) or any(conversion.unprepared(tx)) or conversion.is_blocked(tx)
    if is_unchanged and not is_hindered and not cluster.mesh_status.is_canceled:
        status = replace(cluster.mesh_status, phase=MeshPhase.SWITCHING, problems=(), started_at=now_s)
        tx.update(CLUSTERS, replace(cluster, mesh_status=status))


def _report(spec: MeshSpec | None, before: tuple[str, ...], problems: tuple[str, ...], tx: Transaction) -> None:
    """Store the problems that a connectivity test found.

    Nothing is stored if the conversion was canceled or requested again during the test. The user may have fixed the
    problems before making the new request.
    """
    cluster = get_cluster(tx)
    if (cluster.spec.mesh, cluster.mesh_status.problems) == (spec, before) and not cluster.mesh_status.is_canceled:
        tx.update(CLUSTERS, replace(cluster, mesh_status=replace(cluster.mesh_status, problems=problems)))
