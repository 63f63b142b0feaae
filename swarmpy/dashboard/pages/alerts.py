"""The page of alert receivers, which only admins see, and of mutes."""

from __future__ import annotations

from swarmpy.dashboard.pages.base import Page, PageContext
from swarmpy.model.alerts import AlertMute, MuteKind, ReceiverKind
from swarmpy.model.issues import Severity


def alert_settings(view: PageContext) -> Page:
    is_admin = view.may("admin")
    mutes = view.query("mutes", lambda client: client.alerts.mutes(), follows_store=True)
    receivers = view.query("receivers", lambda client: client.alerts.list(), follows_store=True) if is_admin else None

    def may_end(mute: AlertMute) -> bool:
        return is_admin or (mute.owning_stack is not None and view.may("operator", mute.owning_stack))

    values = {
        "receivers": receivers,
        "receiver_kinds": tuple(ReceiverKind),
        "severities": tuple(Severity),
        "mutes": mutes,
        "shown": view.paginate(mutes.value or ()),
        "mute_kinds": (MuteKind.SERVICE, MuteKind.STACK, *((MuteKind.NODE, MuteKind.CLUSTER) if is_admin else ())),
        "may_end": may_end,
    }
    return Page("alerts.html", "Alerts", values)
