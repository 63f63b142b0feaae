"""Issues for tasks that wait for a silent node: a partition is suspected, or the task must never run twice. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import SWARM, new_issue
from swarmpy.manager.alerts.outages import has_data_on_node, with_services
from swarmpy.manager.policy import remedies
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.reports.task_waits import TaskWait
from swarmpy.model.workload.absence import TaskFate
from swarmpy.security.server_certificates import format_time

MAX_NAMED_NODES: Final = 100
"""The most nodes to name in the suggested command. Once the user has run that command, the issue names the next
nodes."""


def network_issues(view: StoreView, waits: Iterable[TaskWait]) -> Iterator[ClusterIssue]:
    """Yield one issue for the swarm if a suspected network outage delays replacing any of these tasks."""
    held = [wait for wait in waits if wait.ruling.fate is TaskFate.AWAITS_NETWORK]
    if not held:
        return
    nodes = sorted({wait.node.id: wait.node for wait in held}.values(), key=lambda node: node.name)
    remedy = remedies.replace_tasks(view, nodes[:MAX_NAMED_NODES])
    rest = f", and then the command for the other {len(nodes) - MAX_NAMED_NODES}" if nodes[MAX_NAMED_NODES:] else ""
    tasks = "1 task that may still be running is" if len(held) == 1 else f"{len(held)} tasks that may still run are"
    found = IssueAdvice(
        f"the network is the likely cause, so {tasks} not replaced before "
        f"{format_time(min(wait.ruling.until for wait in held))}, unless a service needs them sooner",
        f"check the network between the managers and the workers; if the machines are gone, run {remedy.quoted}{rest}",
        (remedy,),
    )
    summary, since = "fell silent together", min(node.absence.since for node in nodes if node.absence)
    issue = new_issue(Condition.NETWORK_SUSPECTED, SWARM, summary, found, since=since, subject="most workers")
    yield with_services(issue, [wait.service for wait in held])


def find_unconfirmed(waits: Iterable[TaskWait]) -> TaskWait | None:
    """Return the first entry of `waits` that needs an admin to confirm that a node is powered off, or None.

    Tasks that must never run twice need this confirmation before they are replaced. Services that are scaled to 0 are
    ignored.
    """
    unconfirmed = (wait for wait in waits if wait.ruling.fate is TaskFate.AWAITS_CONFIRMATION)
    return next((wait for wait in unconfirmed if wait.service.desired_replicas), None)


def for_unconfirmed(view: StoreView, wait: TaskWait) -> IssueAdvice:
    name, confirm = wait.node.name, remedies.confirm_off(view, wait.node)
    data = "; after that, it still waits for its data on that node" if has_data_on_node(view, wait.task) else ""
    return IssueAdvice(
        f"node {name} is down but may still run task {wait.task_name}, and at most one may run",
        f"have an admin bring {name} back, or power it off and then run {confirm.quoted}; if the machine is still "
        f"running, that command causes two copies{data}",
        (confirm,),
    )


def for_network_wait(wait: TaskWait) -> IssueAdvice:
    """Return advice for a replica that is not replaced because a network outage is suspected.

    The user may be unable to see the swarm-wide issue, which has the command that replaces the tasks of all nodes.
    """
    return IssueAdvice(
        f"task {wait.task_name} {wait.reason}",
        f"have an admin check the network, and see `swarmpy alert issues`; otherwise it is replaced at "
        f"{format_time(wait.ruling.until)}",
    )
