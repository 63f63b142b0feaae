"""The issue of a service whose tasks write data outside their volumes, from the nodes' reports. Pure."""

from __future__ import annotations

import posixpath
import shlex
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.policy import remedies
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Node
from swarmpy.model.reports.stats_report import StatsReport
from swarmpy.model.storage.unsaved_files import UnsavedDatabase, UnsavedFiles
from swarmpy.model.workload.service import Service

_MAX_PATHS_SHOWN: Final = 8
_MAX_TASKS_SHOWN: Final = 6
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
    return list(
        dict.fromkeys(path for task in reported for path in task.files.unacknowledged(service.acknowledged_files))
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


def for_unsaved_files(view: StoreView, service: Service, reported: Sequence[ReportedFiles]) -> IssueAdvice | None:
    """Return the advice for a service's unsaved files, or None if all are acknowledged."""
    if not (paths := unacknowledged_paths(service, reported)):
        return None
    pending = [task for task in reported if task.files.unacknowledged(service.acknowledged_files)]
    shown = sorted(pending, key=lambda task: not task.files.volume)[:_MAX_TASKS_SHOWN]
    names = ", ".join(paths[:_MAX_PATHS_SHOWN]) + (" and more" if len(paths) > _MAX_PATHS_SHOWN else "")
    cause = f"its tasks have written {names} outside any lasting volume, and each new task starts without that"
    if stopped := sum(bool(task.files.volume) for task in pending):
        cause += f"; the files of {stopped} stopped task{'s' * (stopped > 1)} are kept"
    commands = ", ".join(f"`swarmpy {shlex.join(words)}`" for task in shown for words in _save_commands(view, task))
    if len(pending) > len(shown):
        commands += f" (and likewise for {len(pending) - len(shown)} more tasks)"
    acknowledge = remedies.acknowledge_files(service.name)
    return IssueAdvice(
        cause,
        f"save the files with {commands}, and have the service write them to a named volume; then, or if they are not "
        f"needed, an operator can run {acknowledge.quoted}, which deletes nothing",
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
