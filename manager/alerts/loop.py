"""The leader's alert loop, which finds the current issues and turns them into stored alerts."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from typing import Final

import msgspec
import structlog

from swarmpy.manager.alerts.failed_loops import AuxiliaryLoop, LoopFailures, loop_issues
from swarmpy.manager.alerts.issues import DetectedIssues, find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.policy import IssueTimers, issues_to_start
from swarmpy.manager.alerts.routing import alerts_in_queue, apply_mutes, issues_for
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import ALERT_MUTES, ALERT_RECEIVERS, ALERTS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.alerts.receivers import Alert, AlertMute, AlertReceiver, ReceiverKind
from swarmpy.util.aio.stalls import must_finish
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.util.ids import RandomBytes, new_id

CHECK_INTERVAL_S: Final = 2.0

_log = structlog.get_logger()


class AlertLoop:
    """The control loop that starts and ends alerts. It is idle without receivers and mutes. It can be restarted.

    Args:
        observe: returns the current observations.
        loop_failures: the state of the control loops, which is reported even if `observe` raises.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        random_bytes: RandomBytes,
        observe: Callable[[], Observations],
        loop_failures: LoopFailures,
    ) -> None:
        self._store, self._clock, self._random_bytes = store, clock, random_bytes
        self._observe, self._loop_failures = observe, loop_failures

    def list_issues(self) -> list[ClusterIssue]:
        """Return the current issues.

        If the search for issues raises and the alert loop is known to be failing, return only the issues of failing
        loops.
        """
        try:
            return self._find_issues().issues
        except Exception as error:
            if self._loop_failures.get(AuxiliaryLoop.ALERTS) is None:
                raise
            _log.warning("issues_incomplete", error=repr(error))
            return loop_issues(self._store.view(), self._loop_failures)

    async def run(self) -> None:
        # Alert on failing loops first, so that a failure of the code below is itself reported when this loop restarts.
        failing = self._with_mutes(DetectedIssues(loop_issues(self._store.view(), self._loop_failures)))
        await self._start_alerts(failing.issues, failing)
        timers = IssueTimers()
        while True:
            with self._store.watch(ALERT_RECEIVERS, ALERT_MUTES) as watch:
                view = self._store.view()
                if len(view.all(ALERT_RECEIVERS)) or len(view.all(ALERTS)) or len(view.all(ALERT_MUTES)):
                    await self._reconcile(timers)
                    await wait_with_timeout(self._clock, CHECK_INTERVAL_S, watch.wait())
                else:
                    timers = IssueTimers()
                    await watch.wait()

    def _find_issues(self) -> DetectedIssues:
        return self._with_mutes(find_issues(self._observe()))

    def _with_mutes(self, findings: DetectedIssues) -> DetectedIssues:
        return dataclasses.replace(findings, issues=apply_mutes(self._store.view(), findings, self._clock.now()))

    @must_finish
    async def _reconcile(self, timers: IssueTimers) -> None:
        """Start and end alerts, and delete expired mutes and the alerts of removed receivers."""
        alerts, receivers, now = self._store.view().all(ALERTS), self._receivers(), self._clock.now()
        firing = {alert.issue.key for alert in alerts if alert.is_firing}
        findings = self._find_issues()
        due, resolved = timers.observe(findings, firing, self._clock.monotonic())
        orphaned = [alert for alert in alerts if alert.receiver_id not in receivers]
        ended = [alert for alert in alerts if alert.is_firing and alert.issue.key in resolved]
        expired = [mute for mute in self._store.view().all(ALERT_MUTES) if mute.expires_at <= now]
        await self._start_alerts(due, findings)
        await self._store.update_each(ended, lambda tx, alert: _end(tx, alert, now))
        await self._store.update_each(orphaned, _delete)
        await self._store.update_each(expired, _delete_mute)

    async def _start_alerts(self, due: Sequence[ClusterIssue], findings: DetectedIssues) -> None:
        started, now = [], self._clock.now()
        for receiver in self._receivers().values():
            for recipient in receiver.queues:
                alerts = alerts_in_queue(self._store.view(), receiver.id, recipient)
                started += [
                    Alert(new_id(self._random_bytes), receiver.id, issue, started_at=now, recipient=recipient)
                    for issue in issues_to_start(issues_for(receiver, due, findings, alerts), alerts)
                ]
        await self._store.update_each(started, _start)

    def _receivers(self) -> dict[str, AlertReceiver]:
        """Return the receivers that get alerts, by id."""
        receivers = self._store.view().all(ALERT_RECEIVERS)
        return {receiver.id: receiver for receiver in receivers if receiver.kind is not ReceiverKind.HEARTBEAT}


def _start(tx: Transaction, alert: Alert) -> None:
    tx.create(ALERTS, msgspec.structs.replace(alert, start_revision=tx.revision))


def _end(tx: Transaction, alert: Alert, now: float) -> None:
    if (stored := tx.get(ALERTS, alert.id)) is not None:
        tx.update(ALERTS, msgspec.structs.replace(stored, ended_at=now, end_revision=tx.revision))


def _delete(tx: Transaction, alert: Alert) -> None:
    if tx.get(ALERTS, alert.id) is not None:
        tx.delete(ALERTS, alert.id)


def _delete_mute(tx: Transaction, mute: AlertMute) -> None:
    if tx.get(ALERT_MUTES, mute.id) == mute:  # otherwise it was removed or renewed
        tx.delete(ALERT_MUTES, mute.id)
