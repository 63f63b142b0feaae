"""`swarmpy service explain`: show the scheduler's placement decision for each node."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from swarmpy.cli.output import table
from swarmpy.cli.output.formats import json_option, show_json
from swarmpy.cli.session import Session
from swarmpy.model.reports.task_waits import TaskWait, find_waits
from swarmpy.model.workload.verdict import NodeVerdict

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.workload.service import Service
    from swarmpy.model.workload.task import Task


@click.command()
@json_option
@click.argument("ref", metavar="SERVICE")
@click.pass_obj
def explain(session: Session, ref: str, as_json: bool) -> None:
    """Show for each node whether the service's next task can be scheduled there, and why."""

    async def work(client: Client) -> tuple[Service, list[Task], list[TaskWait], tuple[NodeVerdict, ...]]:
        from swarmpy.client import TaskFilter

        service = (await client.services.get(ref)).service
        tasks = await client.tasks.list(TaskFilter(service_ids=(service.id,)))
        nodes = {node.id: node for node in await client.nodes.list()}
        waits = find_waits(service, tasks, nodes.get, session.now())
        return service, tasks, waits, await client.services.explain(service.id)

    service, tasks, waits, verdicts = session.run(work)
    tasks_by_node: defaultdict[str, list[str]] = defaultdict(list)
    pending: list[tuple[str, str]] = []
    for task in sorted(tasks, key=lambda task: task.slot_id):
        if task.occupies_node:
            tasks_by_node[task.node_id].append(f"{service.name}.{task.slot_id}")
        elif task.pending_reason and task.is_wanted:
            pending.append((f"{service.name}.{task.slot_id}", task.pending_reason))
    is_global = service.spec.mode.kind.is_global
    if as_json:
        nodes = [_node_document(verdict, tasks_by_node[verdict.node_id], is_global=is_global) for verdict in verdicts]
        waiting = [{"Task": name, "Reason": reason} for name, reason in pending]
        held = [{"Task": wait.task_name, "Reason": wait.description} for wait in waits]
        show_json(session, {"Service": service.name, "Pending": waiting, "Waiting": held, "Nodes": nodes})
        return
    for wait in waits:
        session.echo(f"{wait.task_name} {wait.description}")
    for name, reason in pending:
        session.echo(f"{name} is pending: {reason}")
    session.echo(table.render(verdict_rows(verdicts, tasks_by_node, on_each_node=is_global)))


def _node_document(verdict: NodeVerdict, tasks: Sequence[str], *, is_global: bool) -> dict[str, Any]:
    return {
        "ID": verdict.node_id,
        "Name": verdict.node_name,
        "Tasks": tasks,
        "Fits": not verdict.obstacles,
        "IsNext": verdict.is_next and not is_global,
        "Obstacles": verdict.obstacles,
        "ServiceTasks": verdict.tasks_of_service,
        "TotalTasks": verdict.tasks,
        "RecentFailures": verdict.failures,
    }


def verdict_rows(
    verdicts: Iterable[NodeVerdict], tasks_by_node: Mapping[str, Sequence[str]], *, on_each_node: bool
) -> list[list[str]]:
    """Return the table rows: each node, the service's tasks on it, and whether the next task can be placed there."""
    lines = [["NODE", "TASKS", "THE NEXT TASK"]]
    for verdict in verdicts:
        messages = list(verdict.obstacles) or [_describe_verdict(verdict, is_global=on_each_node)]
        for number, message in enumerate(messages):
            node, tasks = (
                (verdict.node_name, ", ".join(tasks_by_node.get(verdict.node_id, ()))) if number == 0 else ("", "")
            )
            lines.append([node, tasks, message])
    return lines


def _describe_verdict(verdict: NodeVerdict, *, is_global: bool) -> str:
    if is_global:
        return "fits"
    return f"{'goes here' if verdict.is_next else 'could go here'}: {', '.join(_describe_counts(verdict))}"


def _describe_counts(verdict: NodeVerdict) -> Iterator[str]:
    yield f"{verdict.tasks_of_service} of the service's tasks"
    yield f"{verdict.tasks} in total"
    if verdict.failures:
        yield f"{verdict.failures} failed recently"
