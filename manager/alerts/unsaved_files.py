"""The issue of a service whose tasks write data outside their volumes, from the nodes' reports. Pure."""

from __future__ import annotations

import posixpath
import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from swarmpy.errors import precondition
from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import Finding, Undecided, new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.policy import remedies
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.kept_files import acknowledged_for_node
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.cluster.node import Node
from swarmpy.model.reports.stats_report import StatsReport
from swarmpy.model.storage.unsaved_files import MAX_RESCUED_BYTES, MAX_RESCUES, UnsavedDatabase, UnsavedFiles
from swarmpy.model.workload.service import Service
from swarmpy.util.units import human_bytes

_MAX_PATHS_SHOWN: Final = 8
_MAX_TASKS_SHOWN: Final = 6
_MAX_VOLUMES_SHOWN: Final = 20
_MAX_DATABASES: Final = 1000


class ReportedFiles(NamedTuple):
    node: Node
    files: UnsavedFiles


def reported_by_service(view: StoreView, reports: Mapping[str, StatsReport]) -> Mapping[str, Sequence[ReportedFiles]]:
    """Return the unsaved files on all nodes, by the case-folded name of their service."""
    found = defaultdict(list)
    for node_id, report in sorted(reports.items()):
        if report.unsaved_files and (node := view.get(NODES, node_id)) is not None:
            for files in report.unsaved_files:
                found[files.service.casefold()].append(ReportedFiles(node, files))
    return found


def unacknowledged_paths(service: Service, reported: Sequence[ReportedFiles]) -> list[str]:
    return list(dict.fromkeys(path for task in reported for path in _pending_paths(service, task.files)))


def _pending_paths(service: Service, files: UnsavedFiles) -> list[str]:
    """Displaced files have no paths to acknowledge, since each of their rescues is acknowledged by itself."""
    return [] if files.is_displaced else files.unacknowledged(service.acknowledged_files)


def unacknowledged_rescues(service: Service, reported: Sequence[ReportedFiles]) -> list[ReportedFiles]:
    """Return the rescues that their nodes must not delete."""
    return [task for task in reported if task.files.volume and not _is_acknowledged(service, task.files)]


def _is_acknowledged(service: Service, files: UnsavedFiles) -> bool:
    return files.is_acknowledged or files.is_covered_by(acknowledged_for_node(service))


def _describe_excess(rescues: Sequence[ReportedFiles]) -> str:
    """Return how a service's unacknowledged rescues exceed their limit; empty if they do not."""
    size_bytes = sum(task.files.size_bytes for task in rescues)
    if size_bytes >= MAX_RESCUED_BYTES:
        return f"its rescued files take {human_bytes(size_bytes)}, and the limit is {human_bytes(MAX_RESCUED_BYTES)}"
    return f"it has {len(rescues)} rescued volumes, and the limit is {MAX_RESCUES}" * (len(rescues) >= MAX_RESCUES)


def check_rescue_limit(view: StoreView, reports: Mapping[str, StatsReport], services: Iterable[Service]) -> None:
    """Raise FAILED_PRECONDITION if a service has so many unacknowledged rescues that it must not be deployed."""
    reported = reported_by_service(view, reports)
    for service in services:
        if excess := _describe_excess(unacknowledged_rescues(service, reported.get(service.name.casefold(), ()))):
            raise precondition(
                f"service {service.name}: {excess}: save what you need, as `swarmpy alert issues` shows, and then have "
                f"an operator run {remedies.acknowledge_files(service.name).quoted}"
            )


def unsaved_databases(view: StoreView, reports: Mapping[str, StatsReport], stack: str) -> list[UnsavedDatabase]:
    """Return the databases that a stack's services have written outside any volume.

    Paths that the user has acknowledged are left out, as are services that `view` hides. The databases of running tasks
    come first.
    """
    reported = reported_by_service(view, reports)
    databases = {
        UnsavedDatabase(service.name, path, files.volume)
        for service in view.find(SERVICES, "stack", stack)
        for _, files in reported.get(service.name.casefold(), ())
        for path in files.databases
        if path not in service.acknowledged_files
    }
    return sorted(databases, key=lambda database: (database.volume, database.service, database.path))[:_MAX_DATABASES]


def unsaved_file_issues(observed: Observations) -> Iterator[Finding]:
    view = observed.view
    reported = reported_by_service(view, observed.reports)
    expected = (observed.reports.get(node.id) for node in view.all(NODES) if not node.is_down)
    is_complete = all(report is not None and report.unsaved_files is not None for report in expected)
    for service in view.all(SERVICES):
        own = reported.get(service.name.casefold())
        if own and (found := _for_unsaved_files(view, service, own)):
            yield new_issue(Condition.UNSAVED_FILES, service, "has data outside its volumes", found)
        elif not is_complete:
            yield Undecided(service.id, Condition.UNSAVED_FILES)


def _for_unsaved_files(view: StoreView, service: Service, reported: Sequence[ReportedFiles]) -> IssueAdvice | None:
    """Return the advice for a service's unsaved files, or None if all are acknowledged."""
    rescues = unacknowledged_rescues(service, reported)
    excess = _describe_excess(rescues)
    named = [task for task in rescues if excess or task.files.is_displaced]
    pending = [task for task in reported if task in named or _pending_paths(service, task.files)]
    if not pending:
        return None
    rescued_paths = (path for task in named for path in task.files.paths)
    paths = list(dict.fromkeys([*unacknowledged_paths(service, reported), *rescued_paths]))
    shown = sorted(pending, key=lambda task: not task.files.volume)[:_MAX_TASKS_SHOWN]
    names = ", ".join(paths[:_MAX_PATHS_SHOWN]) + (" and more" if len(paths) > _MAX_PATHS_SHOWN else "")
    cause = f"its tasks have written {names} outside any lasting volume, and an update or a move leaves that behind"
    if stopped := sum(bool(task.files.volume) for task in pending):
        cause += f"; the files of {stopped} stopped task{'s' * (stopped > 1)} are kept"
    if excess:
        cause += f"; its deploys are refused, because {excess}"
    commands = ", ".join(f"`swarmpy {shlex.join(words)}`" for task in shown for words in _save_commands(view, task))
    if others := [task for task in pending if task not in shown]:
        volumes = ", ".join(task.files.volume for task in others[:_MAX_VOLUMES_SHOWN] if task.files.volume)
        commands += f" (and likewise for {len(others)} more tasks{': ' * bool(volumes)}{volumes})"
    acknowledge = remedies.acknowledge_files(service.name)
    return IssueAdvice(
        cause,
        f"save the files with {commands}, and have the service write them to a named volume; then, or if they are not "
        f"needed, an operator can run {acknowledge.quoted}, after which old rescued volumes may be deleted",
        (acknowledge,),
    )


def _save_commands(view: StoreView, reported: ReportedFiles) -> Iterator[tuple[str, ...]]:
    node, files = reported
    if files.volume:
        yield "volume", "export", "--node", remedies.node_ref(view, node), "-o", f"{files.volume}.tar", files.volume
        return
    # Copy the whole directory, since a database keeps its latest writes in a journal file beside it.
    for number, path in enumerate(files.paths if files.directory == "/" else [files.directory], 1):
        yield (
            "service",
            "cp",
            f"{files.task_id}:{posixpath.normpath(path)}",
            f"{files.service}-{files.task_id}-{number}",
        )
