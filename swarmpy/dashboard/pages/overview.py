"""The overview page: current issues and operations, then totals, nodes, services and recent events."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final

from swarmpy.dashboard.pages.base import Page, PageContext
from swarmpy.dashboard.pages.events import event_rows, recent_events
from swarmpy.dashboard.pages.nodes import node_stats, sorted_nodes
from swarmpy.dashboard.pages.services import service_rows
from swarmpy.model.reports.event import NodeEvent

MAX_ROWS: Final = 6
MAX_ISSUES: Final = 4
MAX_OPERATIONS: Final = 50


def overview(view: PageContext) -> Page:
    mirror = view.mirror
    issues, events, stats = view.issues(), recent_events(view), node_stats(view)
    services = service_rows(
        view, (service for service in mirror.services.values() if not service.spec.mode.kind.is_job)
    )
    measured = [node for node in stats.values() if not node.unknown_reason]
    operations = view.operations()
    values = {
        "operations": operations,
        "shown_operations": (operations.value or ())[:MAX_OPERATIONS],
        "may_cancel": lambda operation: (
            operation.cancel is not None and view.may(operation.role_to_cancel, operation.stack)
        ),
        "issues": issues,
        "shown_issues": view.paginate(issues.value or (), MAX_ISSUES),
        "nodes": sorted_nodes(view)[:MAX_ROWS],
        "ready_nodes": sum(node.is_ready for node in mirror.nodes.values()),
        "stats": stats,
        "services": services[:MAX_ROWS],
        "service_count": len(services),
        "service_tones": Counter(row.badge.tone.value for row in services),
        "ready_tasks": sum(min(row.counts.ready, row.counts.desired) for row in services),
        "desired_tasks": sum(row.counts.desired for row in services),
        "cpu_used": _total(node.usage.cpu_cores for node in measured),
        "cpu_total": _total(node.cpu_count for node in measured),
        "memory_used": _total(node.usage.memory_bytes for node in measured),
        "memory_total": _total(node.memory_total_bytes for node in measured),
        "events": events,
        "event_rows": event_rows(view, _latest_per_object(events.value.events if events.value else ())),
    }
    return Page("overview.html", "Overview", values)


def _latest_per_object(events: Iterable[NodeEvent]) -> list[NodeEvent]:
    """Return the newest events, one for each name, so that a task in a restart loop does not fill the list."""
    latest: dict[str, NodeEvent] = {}
    for event in events:
        latest.setdefault(event.attributes.get("name", event.id), event)
        if len(latest) == MAX_ROWS:
            break
    return list(latest.values())


def _total(values: Iterable[float | None]) -> float | None:
    known = [value for value in values if value is not None]
    return sum(known) if known else None
