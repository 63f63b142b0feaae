"""The page that lists current and recent alerts, mutes and receivers. Only admins see the receivers."""

from __future__ import annotations

from typing import Final

from swarmpy.dashboard.pages.base import Page, PageContext
from swarmpy.dashboard.pages.events import event_rows, recent_events
from swarmpy.model.alerts.issues import Severity
from swarmpy.model.alerts.receivers import AlertMute, MuteKind, ReceiverKind

MAX_ALERTS: Final = 10


def alert_settings(view: PageContext) -> Page:
    is_admin = view.may("admin")
    mutes = view.query("mutes", lambda client: client.alerts.mutes(), follows_store=True)
    receivers = view.query("receivers", lambda client: client.alerts.list(), follows_store=True) if is_admin else None

    def may_end(mute: AlertMute) -> bool:
        return is_admin or (mute.owning_stack is not None and view.may("operator", mute.owning_stack))

    history = recent_events(view).value
    sent = [event for event in history.events if event.action.startswith("alert:")] if history else []
    values = {
        "issues": view.issues(),
        "max_alerts": MAX_ALERTS,
        "recent": event_rows(view, sent[:MAX_ALERTS]),
        "receivers": receivers,
        "receiver_kinds": tuple(kind for kind in ReceiverKind if kind is not ReceiverKind.EMAIL),
        "severities": tuple(Severity),
        "mutes": mutes,
        "shown": view.paginate(mutes.value or ()),
        "mute_kinds": (MuteKind.SERVICE, MuteKind.STACK, *((MuteKind.NODE, MuteKind.CLUSTER) if is_admin else ())),
        "may_end": may_end,
    }
    return Page("alerts.html", "Alerts", values)
