"""The list of cluster events."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from swarmpy.client import Client
from swarmpy.dashboard.formatting import link
from swarmpy.dashboard.pages.base import Page, PageContext
from swarmpy.dashboard.queries import CachedQueryResult
from swarmpy.dashboard.status import BadgeColor
from swarmpy.model.reports.detailed_events import GAP_KIND
from swarmpy.model.reports.event import NodeEvent
from swarmpy.registry.names import without_digest

_ACTIONS: Final = {
    "create": (BadgeColor.BUSY, "was created"),
    "update": (BadgeColor.BUSY, "was updated"),
    "remove": (BadgeColor.IDLE, "was removed"),
    "data-left-behind": (BadgeColor.WARN, "started a task without its data"),
    "ready": (BadgeColor.GOOD, "became ready"),
    "not-ready": (BadgeColor.WARN, "stopped being ready"),
    "pending": (BadgeColor.WARN, "cannot be scheduled"),
    "unhealthy": (BadgeColor.BAD, "became unhealthy"),
    "fail": (BadgeColor.BAD, "failed"),
    "oom": (BadgeColor.BAD, "ran out of memory"),
    "lost": (BadgeColor.BAD, "was lost"),
    "two-copies": (BadgeColor.WARN, "ran at the same time as its replacement"),
    "late-result": (BadgeColor.WARN, "ended after its retry had started"),
    "up": (BadgeColor.GOOD, "came up"),
    "down": (BadgeColor.BAD, "went down"),
    "reachable": (BadgeColor.GOOD, "became reachable"),
    "unreachable": (BadgeColor.BAD, "became unreachable"),
    "leader": (BadgeColor.BUSY, "became the leader"),
    "rollout: updating": (BadgeColor.BUSY, "started updating"),
    "rollout: paused": (BadgeColor.BAD, "paused its update"),
    "rollout: completed": (BadgeColor.GOOD, "finished updating"),
    "rollout: rollback-started": (BadgeColor.WARN, "started rolling back"),
    "rollout: rollback-paused": (BadgeColor.BAD, "paused its rollback"),
    "rollout: rollback-completed": (BadgeColor.GOOD, "finished rolling back"),
    "release: hook": (BadgeColor.BUSY, "is waiting for its before-update command"),
    "release: canary": (BadgeColor.BUSY, "started its canaries"),
    "release: awaiting-promotion": (BadgeColor.BUSY, "has canaries ready"),
    "release: standby": (BadgeColor.BUSY, "switched its traffic"),
    "release: first-batch": (BadgeColor.BUSY, "started updating its first tasks"),
    "release: rolling": (BadgeColor.BUSY, "started rolling out"),
    "analysis: passed": (BadgeColor.GOOD, "passed its release analysis"),
    "analysis: too-little-traffic": (BadgeColor.WARN, "had too little traffic to judge its release"),
    "analysis: failed": (BadgeColor.BAD, "failed its release analysis"),
    "hook: running": (BadgeColor.BUSY, "started its before-update command"),
    "hook: succeeded": (BadgeColor.GOOD, "completed its before-update command"),
    "hook: failed": (BadgeColor.BAD, "failed its before-update command"),
    "alert: firing": (BadgeColor.BAD, "raised an alert"),
    "alert: resolved": (BadgeColor.GOOD, "resolved an alert"),
    "autoscale": (BadgeColor.BUSY, "was scaled automatically"),
    "run: complete": (BadgeColor.GOOD, "completed a run"),
    "run: failed": (BadgeColor.BAD, "failed a run"),
    "run: replaced": (BadgeColor.IDLE, "replaced a run"),
}


class VisibleEventHistory(NamedTuple):
    """The events worth showing, newest first. `gap` is the latest marker that says that some events were lost."""

    events: list[NodeEvent]
    gap: NodeEvent | None


class EventRow(NamedTuple):
    event: NodeEvent
    name: str
    url: str
    tone: BadgeColor
    summary: str
    details: str


def select_events(events: Iterable[NodeEvent]) -> VisibleEventHistory:
    """Select the events to show.

    A node's `update` event is shown only if its availability changed, and a service's only if the event has details.
    Other such events come from the managers' own writes, and are redundant.
    """
    selected, gaps, availability = [], [], dict[str, str]()
    for event in events:
        if event.kind == GAP_KIND:
            gaps.append(event)
        elif (event.kind, event.action) == ("node", "update"):
            before = availability.get(event.id, "active")
            availability[event.id] = event.attributes.get("availability.new", before)
            if availability[event.id] != before:
                selected.append(event)
        elif (event.kind, event.action) != ("service", "update") or _details(event):
            selected.append(event)
    return VisibleEventHistory(selected[::-1], max(gaps, key=lambda gap: gap.at, default=None))


def recent_events(view: PageContext) -> CachedQueryResult[VisibleEventHistory]:
    async def fetch(client: Client) -> VisibleEventHistory:
        events, _ = await client.recent_events(since=0.0, detailed=True)
        return select_events(events)

    return view.query("events", fetch, follows_store=True)


def event_rows(view: PageContext, events: Iterable[NodeEvent]) -> list[EventRow]:
    return [
        EventRow(event, _name(view, event), _url(view, event), *_describe(event), _details(event)) for event in events
    ]


def event_list(view: PageContext) -> Page:
    history, kind = recent_events(view), view.parameter("kind")
    events, gap = history.value or VisibleEventHistory([], None)
    selected = [
        event
        for event in events
        if kind in ("", event.kind) and view.matches(event.kind, _describe(event)[1], *event.attributes.values())
    ]
    shown = view.paginate(selected)
    values = {"events": history, "gap": gap, "shown": shown, "rows": event_rows(view, shown.rows)}
    return Page("events.html", "Events", values)


def _describe(event: NodeEvent) -> tuple[BadgeColor, str]:
    return _ACTIONS.get(event.action, (BadgeColor.IDLE, event.action))


def _name(view: PageContext, event: NodeEvent) -> str:
    if task := view.mirror.tasks.get(event.id):
        return view.mirror.task_name(task)
    return event.attributes.get("name") or view.mirror.node_name(event.id)


def _url(view: PageContext, event: NodeEvent) -> str:
    """Return the URL of the event's object, or "" if it has no page or no longer exists."""
    if service := view.mirror.services.get(event.attributes.get("service.id", event.id)):
        return link("services", service.name)
    return link("nodes", event.id) if event.id in view.mirror.nodes else ""


def _details(event: NodeEvent) -> str:
    attributes = event.attributes
    parts = [
        f"{name} {without_digest(attributes[f'{name}.old'])} → {without_digest(attributes[f'{name}.new'])}"
        for name in ("replicas", "image", "node")
        if f"{name}.old" in attributes and f"{name}.new" in attributes
    ]
    if event.action == "update" and "availability.new" in attributes:
        parts.append(f"availability {attributes['availability.new']}")
    if "node" in attributes:
        parts.append(f"on {attributes['node']}")
    if event.action == "autoscale":
        parts.append(attributes.get("reason", ""))
    if "message" in attributes:
        parts.append(attributes["message"])
    return " · ".join(parts)
