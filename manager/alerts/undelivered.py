"""The issues of receivers whose messages cannot be delivered. Pure."""

from __future__ import annotations

from typing import Final

from swarmpy.manager.store.tables import ALERTS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts import AlertReceiver
from swarmpy.model.issues import ClusterIssue, Condition, Severity, issue_key

KIND: Final = "receiver"
OVERDUE_S: Final = 60.0


def undelivered_issue(view: StoreView, receiver: AlertReceiver, error: str, now: float) -> ClusterIssue | None:
    """Return an issue if one of a receiver's messages has waited a minute. `error` is the last attempt's error."""
    queued = (alert for alert in view.find(ALERTS, "receiver_id", receiver.id) if alert.queued_messages)
    since = min((alert.ended_at if alert.is_start_sent else alert.started_at for alert in queued), default=now)
    if now - since < OVERDUE_S:
        return None
    return ClusterIssue(
        key=issue_key(Condition.ALERTS_UNDELIVERED, receiver.id),
        severity=Severity.WARNING.value,
        kind=KIND,
        object_id=receiver.id,
        name=receiver.name,
        summary=f"alert receiver {receiver.name} does not get its messages",
        cause=error,
        fix=f"the messages are kept and retried; check with `swarmpy alert test {receiver.name}`, and if its settings "
        "are wrong, add another receiver and remove this one",
        since=since,
        condition=Condition.ALERTS_UNDELIVERED.value,
    )
