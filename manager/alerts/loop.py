"""The leader's alert loop, which turns issues into stored alerts and runs one delivery task for each receiver."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

import msgspec
import structlog

from swarmpy.clock import Clock, wait_with_timeout
from swarmpy.errors import SwarmError
from swarmpy.ids import RandomBytes, new_id
from swarmpy.manager.alerts.delivery import AlertSender
from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.policy import IssueTimers, issues_to_start
from swarmpy.manager.alerts.webhook import WebhookSender
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import ALERT_RECEIVERS, ALERTS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.alerts import Alert, ReceiverKind

CHECK_INTERVAL_S: Final = 2.0

_log = structlog.get_logger()


class AlertLoop:
    """The control loop that sends alerts. It is idle while there is no receiver. Call `run` again for each Raft term.

    Args:
        disk_usage: returns the used fraction of each node's disk, by node id.
        read_barrier: returns once a quorum has confirmed the leader; raises SwarmError otherwise.
        route_problems, silent_nodes: see `find_issues`.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        random_bytes: RandomBytes,
        sender: WebhookSender,
        disk_usage: Callable[[], Mapping[str, float]],
        read_barrier: Callable[[], Awaitable[None]],
        route_problems: Callable[[], Mapping[str, Sequence[str]]] = dict,
        silent_nodes: Callable[[], Mapping[str, float]] = dict,
    ) -> None:
        self._store, self._clock, self._random_bytes = store, clock, random_bytes
        self._sender, self._disk_usage, self._read_barrier = sender, disk_usage, read_barrier
        self._route_problems, self._silent_nodes = route_problems, silent_nodes
        self._deliveries: dict[str, tuple[AlertSender, asyncio.Task[None]]] = {}

    def last_outcome(self, receiver_id: str) -> tuple[float, str]:
        """Return the time of a receiver's last successful delivery and its last error, since this manager became
        leader.
        """
        if receiver_id not in self._deliveries:
            return 0.0, ""
        delivery, _ = self._deliveries[receiver_id]
        return delivery.last_success_at, delivery.last_error

    async def run(self) -> None:
        timers = IssueTimers()
        try:
            async with asyncio.TaskGroup() as group:
                while True:
                    with self._store.watch(ALERT_RECEIVERS) as watch:
                        self._sync_deliveries(group)
                        if not self._deliveries and not self._store.view().all(ALERTS):
                            timers = IssueTimers()
                            await watch.wait()
                            continue
                        await self._reconcile(timers)
                        await wait_with_timeout(self._clock, CHECK_INTERVAL_S, watch.wait())
        finally:
            self._deliveries.clear()

    def _sync_deliveries(self, group: asyncio.TaskGroup) -> None:
        receivers = {receiver.id: receiver for receiver in self._store.view().all(ALERT_RECEIVERS)}
        for removed in self._deliveries.keys() - receivers.keys():
            _, task = self._deliveries.pop(removed)
            task.cancel()
        for added in receivers.keys() - self._deliveries.keys():
            delivery = AlertSender(receivers[added], self._store, self._clock, self._sender, self._read_barrier)
            self._deliveries[added] = (delivery, group.create_task(delivery.run()))

    async def _reconcile(self, timers: IssueTimers) -> None:
        """Start and end alerts, and delete those of removed receivers."""
        view, now = self._store.view(), self._clock.now()
        alerts = view.all(ALERTS)
        webhooks = {one.id for one in view.all(ALERT_RECEIVERS) if one.kind is not ReceiverKind.HEARTBEAT}
        firing = {alert.issue.key for alert in alerts if alert.is_firing}
        findings = find_issues(view, self._disk_usage(), now, self._route_problems(), self._silent_nodes())
        due, resolved = timers.observe(findings, firing, self._clock.monotonic())
        orphaned = [alert for alert in alerts if alert.receiver_id not in webhooks]
        ended = [alert for alert in alerts if alert.is_firing and alert.issue.key in resolved]
        started = [
            Alert(id=new_id(self._random_bytes), receiver_id=receiver_id, issue=issue, started_at=now)
            for receiver_id in webhooks
            for issue in issues_to_start(due, view.find(ALERTS, "receiver_id", receiver_id))
        ]
        try:
            await self._store.update_each(started, _start)
            await self._store.update_each(ended, lambda tx, alert: _end(tx, alert, now))
            await self._store.update_each(orphaned, _delete)
        except SwarmError as error:
            # The next pass retries. Raising would stop the other control loops too.
            _log.info("alert_write_failed", reason=error.message)


def _start(tx: Transaction, alert: Alert) -> None:
    tx.create(ALERTS, msgspec.structs.replace(alert, start_revision=tx.revision))


def _end(tx: Transaction, alert: Alert, now: float) -> None:
    if (stored := tx.get(ALERTS, alert.id)) is not None:
        tx.update(ALERTS, msgspec.structs.replace(stored, ended_at=now, end_revision=tx.revision))


def _delete(tx: Transaction, alert: Alert) -> None:
    if tx.get(ALERTS, alert.id) is not None:
        tx.delete(ALERTS, alert.id)
