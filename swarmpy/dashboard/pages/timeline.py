"""A service's timeline: its versions, crashes, scaling and alerts. Each entry links to the logs from that time."""

from __future__ import annotations

import math
from bisect import bisect
from collections.abc import Iterable, Iterator, Sequence
from itertools import zip_longest
from typing import Any, Final, NamedTuple

from swarmpy.cli.output.summaries import image_or_command
from swarmpy.dashboard.formatting import logs_link
from swarmpy.dashboard.pages.base import PageContext
from swarmpy.dashboard.pages.events import EventRow, event_rows, recent_events
from swarmpy.dashboard.queries import CachedQueryResult
from swarmpy.dashboard.spec_changes import spec_changes
from swarmpy.dashboard.status import BadgeColor, version_badge
from swarmpy.model.alerts.issues import ClusterIssue, Severity
from swarmpy.model.deploys.history import HistoryEntry, VersionOutcome
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.states import TaskState
from swarmpy.model.workload.failures import failure_times
from swarmpy.model.workload.hook import hook_job_name
from swarmpy.model.workload.service import Service
from swarmpy.util.units import format_duration

MAX_NAMED_CHANGES: Final = 10
LOGS_BEFORE_S: Final = 300
LOGS_AFTER_S: Final = 60
SAME_FAILURE_S: Final = 5.0
"""A node and the managers each record a task's failure. Records at most this far apart count as the same failure."""
KINDS: Final = {"deploy": "Deploys", "crash": "Failures", "scale": "Scaling", "alert": "Alerts"}
_CRASH_ACTIONS: Final = ("fail", "oom")
_DEPLOY_ACTIONS: Final = ("rollout", "release", "analysis", "hook")


class TimelineEntry(NamedTuple):
    """One entry of a timeline. `kind` is a key of `KINDS`, or empty. `task_id` limits the entry's logs to that task.

    `hook_task_id` is the task of a before-update command, which runs as a job of its own.
    """

    at: float
    kind: str
    tone: BadgeColor
    title: str
    details: str = ""
    task_id: str = ""
    hook_task_id: str = ""

    def logs_url(self, service: str) -> str:
        """Return the URL of the log page at this entry's time.

        If the entry is about one task, the URL has no start time, because that task's log is short or ends here.
        """
        since = 0 if self.task_id else math.floor(self.at) - LOGS_BEFORE_S
        until = math.ceil(self.at) + LOGS_AFTER_S
        return logs_link(service=service, task=self.task_id, since=since, until=until, at=f"{self.at:.3f}")

    def hook_logs_url(self, service: str) -> str:
        return logs_link(service=hook_job_name(service), task=self.hook_task_id, at=f"{self.at:.3f}")


def service_versions(view: PageContext, service: Service) -> CachedQueryResult[tuple[HistoryEntry, ...]]:
    return view.query(("versions", service.id), lambda client: client.services.history(service.id), follows_store=True)


def timeline_values(view: PageContext, service: Service) -> dict[str, Any]:
    """Return the template values for a service's timeline.

    Events are lost when a manager restarts, so versions and failures are also read from the store.
    """
    history, versions = recent_events(view), service_versions(view, service)
    all_events, gap = history.value or ([], None)
    events = [event for event in all_events if event.attributes.get("service.id", event.id) == service.id]
    kept = versions.value or ()
    steps, others = _group_by_version(event_rows(view, events), kept)
    entries = [
        *(
            _version_entry(version, previous, steps[version.number])
            for version, previous in zip_longest(kept, kept[1:])
        ),
        *filter(None, map(_event_entry, others)),
        *_stored_failures(view, service, events),
        *_unreported_issues(view.issues_of(service.id), events),
    ]
    entries.sort(key=lambda entry: -entry.at)
    shown = view.paginate([entry for entry in entries if view.parameter("kind") in ("", entry.kind)])
    return {"shown": shown, "kinds": KINDS, "gap": gap, "sources": (history, versions)}


def _group_by_version(
    rows: Iterable[EventRow], versions: Sequence[HistoryEntry]
) -> tuple[dict[int, list[EventRow]], list[EventRow]]:
    """Return the steps of each version's rollout, oldest first, and the other events. `versions` are newest first."""
    steps: dict[int, list[EventRow]] = {version.number: [] for version in versions}
    others = []
    for row in sorted(rows, key=lambda row: row.event.at):
        version = next((version for version in versions if version.created_at <= row.event.at), None)
        if version is not None and _topic(row) in _DEPLOY_ACTIONS:
            steps[version.number].append(row)
        else:
            others.append(row)
    return steps, others


def _topic(row: EventRow) -> str:
    return row.event.action.partition(":")[0]


def _version_entry(version: HistoryEntry, previous: HistoryEntry | None, steps: Sequence[EventRow]) -> TimelineEntry:
    """Return a version's timeline entry, with the last event of its before-update command, analysis and rollout."""
    last = {_topic(step): step for step in steps}
    title = f"Version {version.number} was deployed"
    if version.restored_from:
        title = f"Version {version.number} restored version {version.restored_from}"
    changed = [change.field for change in spec_changes(previous.spec, version.spec)] if previous else []
    if len(changed) > MAX_NAMED_CHANGES:
        changed[MAX_NAMED_CHANGES:] = [f"and {len(changed) - MAX_NAMED_CHANGES} more"]
    details = (
        image_or_command(version.spec.task),
        f"commit {version.source.short}" if version.source else "",
        f"changed: {', '.join(changed)}" if changed else "",
        version.user and f"by {version.user}",
        *(last[topic].summary for topic in ("hook", "analysis") if topic in last),
        _describe_outcome(version, last.get("rollout")),
    )
    hook_task_id = last["hook"].event.attributes.get("task", "") if "hook" in last else ""
    text = " · ".join(filter(None, details))
    return TimelineEntry(version.created_at, "deploy", version_badge(version).tone, title, text, "", hook_task_id)


def _describe_outcome(version: HistoryEntry, rollout: EventRow | None) -> str:
    if version.outcome is not VersionOutcome.COMPLETED:
        return ": ".join(filter(None, (version_badge(version).label.lower(), version.message)))
    if rollout is None or not rollout.event.action.endswith("completed"):
        return ""
    return f"{rollout.summary} in {format_duration(max(1, round(rollout.event.at - version.created_at)))}"


def _event_entry(row: EventRow) -> TimelineEntry | None:
    """Return an event's timeline entry; None if the event is routine, or a service version's entry covers it."""
    event, topic = row.event, _topic(row)
    if topic == "update" and "replicas.new" in event.attributes:
        title = f"Scaled from {event.attributes.get('replicas.old', '?')} to {event.attributes['replicas.new']}"
        return TimelineEntry(event.at, "scale", row.tone, title)
    if topic in ("create", "update", "ready") or event.action == "rollout: updating":
        return None
    if event.kind == "task":
        kind, task_id = "crash" if row.tone is BadgeColor.BAD else "", event.id if "node" in event.attributes else ""
        return TimelineEntry(event.at, kind, row.tone, f"{row.name} {row.summary}", row.details, task_id)
    if topic == "alert":
        return TimelineEntry(event.at, "alert", row.tone, event.action.capitalize().replace(":", ""), row.details)
    kind = (
        "deploy" if topic in _DEPLOY_ACTIONS else {"autoscale": "scale", "run: failed": "crash"}.get(event.action, "")
    )
    hook_task_id = event.attributes.get("task", "") if topic == "hook" else ""
    return TimelineEntry(event.at, kind, row.tone, f"The {event.kind} {row.summary}", row.details, "", hook_task_id)


def _stored_failures(view: PageContext, service: Service, events: Sequence[NodeEvent]) -> Iterator[TimelineEntry]:
    """Yield the failures that no event reports.

    These are the failed tasks that are still stored, and earlier failures of which only the time was recorded.
    """
    tasks = view.mirror.tasks_of(service.id)
    reported = {(event.id, event.at) for event in events if event.action in _CRASH_ACTIONS}
    reported_ids, known_times = {task_id for task_id, _ in reported}, [at for _, at in reported]
    for task in tasks:
        if task.state in (TaskState.FAILED, TaskState.REJECTED) and task.id not in reported_ids:
            title = f"{view.mirror.task_name(task)} failed"
            known_times.append(task.status_at)
            yield TimelineEntry(task.status_at, "crash", BadgeColor.BAD, title, task.error, task.id)
    known_times.sort()
    for title, times in zip(("A task failed", "A task ran out of memory"), failure_times(tasks), strict=True):
        for at in times:
            if bisect(known_times, at - SAME_FAILURE_S) == bisect(known_times, at + SAME_FAILURE_S):
                yield TimelineEntry(at, "crash", BadgeColor.BAD, title)


def _unreported_issues(issues: Iterable[ClusterIssue], events: Iterable[NodeEvent]) -> Iterator[TimelineEntry]:
    """Yield the current issues for which no alert was sent, as in a cluster without receivers."""
    sent = {event.attributes.get("condition"): event.action for event in sorted(events, key=lambda event: event.at)}
    for issue in issues:
        if issue.since and sent.get(issue.condition) != "alert: firing":
            tone = BadgeColor.BAD if issue.severity == Severity.CRITICAL else BadgeColor.WARN
            yield TimelineEntry(issue.since, "alert", tone, "An issue began", issue.summary)
