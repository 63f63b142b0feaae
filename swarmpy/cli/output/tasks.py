"""The table of tasks that `service ps`, `node ps` and `stack ps` share."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from swarmpy.cli.output.filters import filter_option, parse_filters
from swarmpy.cli.output.formats import is_default_table, is_table_format, list_options, show_list
from swarmpy.cli.output.summaries import (
    capitalize_first,
    format_host_ports,
    format_restarts,
    image_or_command,
    image_or_command_header,
    task_status_reason,
)
from swarmpy.cli.output.table import natural_sort_key, shorten
from swarmpy.cli.session import Session
from swarmpy.deploy.rollout.port_errors import port_errors_by_node
from swarmpy.docker_json.task import desired_state_name
from swarmpy.docker_json.timestamps import format_ago, format_timestamp
from swarmpy.errors import invalid
from swarmpy.model.cluster.node import Node
from swarmpy.model.reports.task_waits import TaskWait, find_waits
from swarmpy.model.spec.labels import has_labels, parse_label_filters
from swarmpy.model.spec.service_spec import TaskSpec
from swarmpy.model.states import TaskState, enum_name
from swarmpy.model.storage.mounts import is_system_path
from swarmpy.model.storage.services.shared_volumes import gathering_mounts
from swarmpy.model.workload.members import describe_wait
from swarmpy.model.workload.primary import find_primary, role_of
from swarmpy.model.workload.rollout_progress import is_canary, is_retired
from swarmpy.model.workload.service import Service, version_id
from swarmpy.model.workload.task import Task
from swarmpy.util.ids import short_id

if TYPE_CHECKING:
    from swarmpy.client import Client

Command = TypeVar("Command", bound=Callable[..., Any])

FILTERS: Final = ("id", "name", "node", "desired-state", "label", "service")
REASON_WIDTH: Final = 72

_SHUTDOWN_STATES: Final = (TaskState.SHUTDOWN, TaskState.REMOVE, TaskState.COMPLETE)
_DESIRED_STATES: Final[Mapping[str, tuple[TaskState, ...]]] = {
    "running": (TaskState.RUNNING,),
    "ready": (TaskState.READY,),
    "accepted": (TaskState.ACCEPTED,),
    "shutdown": _SHUTDOWN_STATES,
}


def task_options(command: Command) -> Command:
    """Add the options of a task table to a command."""
    for decorate in (
        filter_option,
        list_options,
        click.option("--no-trunc", is_flag=True, help="Do not truncate IDs, commands and errors."),
        click.option("--no-resolve", is_flag=True, help="Do not map IDs to names."),
    ):
        command = decorate(command)
    return command


@dataclass(frozen=True, slots=True)
class TaskTableOptions:
    """Display options for a task table, from the flags that `task_options` adds."""

    filters: Sequence[str]
    format_: str
    quiet: bool
    no_trunc: bool
    no_resolve: bool


@dataclass(frozen=True, slots=True)
class TaskListing:
    """Tasks to list, plus the services, nodes and task specs that they refer to, keyed by ID."""

    tasks: Sequence[Task]
    services: Mapping[str, Service]
    nodes: Mapping[str, Node]
    templates: Mapping[str, TaskSpec]
    # Errors in serving published ports, keyed by service and then by node.
    unserved: Mapping[str, Mapping[str, str]] = field(default_factory=dict)

    @classmethod
    async def fetch(
        cls, client: Client, tasks: Sequence[Task], services: Iterable[Service], nodes: Iterable[Node] | None = None
    ) -> TaskListing:
        """Build a listing for `tasks`.

        Fetch the spec of each task that runs an older version of its service. Fetch the nodes too if `nodes` is None.
        """
        known = {service.id: service for service in services}
        templates = {version_id(s.id, s.spec_version): s.spec.task for s in known.values()}
        for task in tasks:
            if task.service_version_id not in templates and task.service_id in known:
                _, version = await client.tasks.get(task.id)
                templates[task.service_version_id] = version.task
        found = await client.nodes.list() if nodes is None else nodes
        ports = {service.id: port_errors_by_node(service, found) for service in known.values()}
        return cls(tasks, known, {node.id: node for node in found}, templates, ports)

    def node_waits(self, now: float) -> dict[str, TaskWait]:
        """Return a `TaskWait` for each task that waits for a down node, by task ID. `now` is the Unix time."""
        by_service: defaultdict[str, list[Task]] = defaultdict(list)
        for task in self.tasks:
            by_service[task.service_id].append(task)
        return {
            wait.task.id: wait
            for service in self.services.values()
            for wait in find_waits(service, by_service[service.id], self.nodes.get, now)
        }

    def status_reason(self, task: Task, wait: TaskWait | None = None) -> str:
        """Return what the task waits for, and its status reason. Without either, return any published port's error."""
        ports = self.unserved.get(task.service_id, {}) if task.is_wanted else {}
        reason = "; ".join(filter(None, (self._wait_reason(task, wait), task_status_reason(task))))
        return reason or ports.get(task.node_id) or next(iter(ports.values()), "")

    def _wait_reason(self, task: Task, wait: TaskWait | None) -> str:
        """Return why a task is not being replaced.

        Either its node is down, or the service's replicas each have their own volume and another replica is missing.
        """
        if wait is not None and not wait.is_for_data:
            return wait.description
        service, node = self.services.get(task.service_id), self.nodes.get(task.node_id)
        if service is None or node is None or not task.is_wanted:
            return ""
        if node.is_down:
            if not (task.slot and (mounts := service.mounts.followed)):
                return f"node {node.name} is down"
            reason = f"waits for node {node.name}, which has its data: the node is down"
            if service.spec.backup is not None:
                reason += "; to restore it, see `swarmpy alert issues`"
            paths = {record.source for record in mounts if not is_system_path(record.source)}
            is_gathered = bool(gathering_mounts(service.effective_spec, paths))
            if is_gathered or service.holding_mounts(paths):
                reason += f"; to start without that data, run `swarmpy service abandon-data {service.name}.{task.slot}`"
            return reason
        is_held = service.member_wait is not None and task.slot in service.member_wait.held
        return describe_wait(service) if is_held and task.is_endpoint else ""

    def role(self, task: Task) -> str:
        """Return `primary` or `standby` for a task with a primary check."""
        others = (other for other in self.tasks if other.service_id == task.service_id)
        return "" if task.primary_claim is None else role_of(task, find_primary(others, self.nodes.get))

    def service_name(self, task: Task) -> str:
        service = self.services.get(task.service_id)
        return service.name if service else task.service_id

    def node_name(self, task: Task, *, resolve: bool) -> str:
        node_id = task.node_id or task.pinned_to
        node = self.nodes.get(node_id)
        return node.name if node and resolve else node_id


def show_tasks(session: Session, listing: TaskListing, view: TaskTableOptions) -> None:
    """Print tasks grouped by slot, the current task first, with the others indented below, newest first."""
    selected = _select(session, listing, view)
    names = {service_id: natural_sort_key(service.name) for service_id, service in listing.services.items()}

    def sort_key(task: Task) -> tuple[Any, ...]:
        service = listing.services.get(task.service_id)
        # List an abandoned canary below the task that still serves its slot, although the canary is newer.
        retired = service is not None and is_retired(service, task)
        slot = (names.get(task.service_id, ()), task.service_id, task.slot, task.pinned_to)
        return (*slot, not task.is_wanted, retired, -task.created_at, -task.version)

    ordered = sorted(selected, key=sort_key)
    rows, waits = [], listing.node_waits(session.now())
    for _, tasks in groupby(ordered, key=lambda t: (t.service_id, t.slot, t.pinned_to)):
        for position, task in enumerate(tasks):
            rows.append(_row(session, listing, task, waits.get(task.id), view, indented=position > 0))
    columns = {
        "ID": "ID",
        "NAME": "Name",
        image_or_command_header(listing.templates.values()): "Image",
        "NODE": "Node",
        "DESIRED STATE": "DesiredState",
        "CURRENT STATE": "CurrentState",
        "ERROR": "Error",
        "PORTS": "Ports",
    }
    show_list(session, columns, rows, format_=view.format_, quiet=view.quiet)


def _row(
    session: Session, listing: TaskListing, task: Task, wait: TaskWait | None, view: TaskTableOptions, *, indented: bool
) -> dict[str, Any]:
    name = f"{task.service_id if view.no_resolve else listing.service_name(task)}.{task.slot_id}"
    template = listing.templates.get(task.service_version_id)
    reason = listing.status_reason(task, wait)
    in_table = is_table_format(view.format_)
    service = listing.services.get(task.service_id)
    if in_table and service is not None and task.is_wanted and is_canary(service, task):
        name += " (canary)"
    if (role := listing.role(task)) and in_table:
        name += f" ({role})"
    is_updated = service is not None and task.spec_version != service.spec_version
    if is_updated and reason == task.desired_reason and is_default_table(view.format_) and not view.no_trunc:
        reason = ""  # an update is no error
    state = format_current_state(task, session.now())
    if is_default_table(view.format_) and task.total_restarts and not indented:
        state += f" ({format_restarts(task.total_restarts)})"
    return {
        "ID": short_id(task.id, no_trunc=view.no_trunc),
        "Name": f" \\_ {name}" if indented and in_table else name,
        "Image": image_or_command(template, no_trunc=view.no_trunc) if template else "",
        "Node": listing.node_name(task, resolve=not view.no_resolve),
        "DesiredState": capitalize_first(desired_state_name(task)),
        "CurrentState": state,
        "Error": reason if view.no_trunc or not in_table else shorten(reason, REASON_WIDTH),
        "Ports": format_host_ports(task, service),
        "Addresses": ", ".join(network.address for network in task.networks),
        "Role": role,
        "ExitCode": task.exit_code,
        "Restarts": task.total_restarts,
        "OOMKills": task.oom_kills,
        "PID": task.pid,
        "SpecVersion": task.spec_version,
        "CreatedAt": format_timestamp(task.created_at),
    }


def format_current_state(task: Task, now: float) -> str:
    """Return a task's state and how long ago it entered it: `Running about a minute ago`."""
    return (
        f"{capitalize_first(enum_name(task.state))} {format_ago(task.status_at or task.created_at, now).lower()}"
    ).rstrip()


def _select(session: Session, listing: TaskListing, view: TaskTableOptions) -> list[Task]:
    wanted = parse_filters(view.filters, FILTERS)
    if "self" in wanted["node"]:
        local_node_id = session.run(lambda client: client.node.info()).node_id
        wanted["node"] = tuple(local_node_id if ref == "self" else ref for ref in wanted["node"])
    states = [state for text in wanted["desired-state"] for state in _parse_desired_state(text)]
    labels = parse_label_filters(wanted["label"])

    def matches(task: Task) -> bool:
        name = f"{listing.service_name(task)}.{task.slot_id}"
        node = listing.nodes.get(task.node_id)
        on_node = (task.node_id, node.name if node else "")
        service = listing.services.get(task.service_id)
        return (
            (not wanted["id"] or task.id.startswith(wanted["id"]))
            and (not wanted["name"] or name.startswith(wanted["name"]))
            and (not wanted["node"] or any(w and (w in on_node or task.node_id.startswith(w)) for w in wanted["node"]))
            and (not states or task.desired_state in states)
            and (
                not wanted["service"]
                or any(w in (task.service_id, listing.service_name(task)) for w in wanted["service"])
            )
            and (not labels or (service is not None and has_labels(service.spec.labels, labels)))
        )

    return [task for task in listing.tasks if matches(task)]


def _parse_desired_state(text: str) -> tuple[TaskState, ...]:
    text = text.lower()
    if text not in _DESIRED_STATES:
        raise invalid(f'invalid desired state "{text}": use one of {", ".join(_DESIRED_STATES)}')
    return _DESIRED_STATES[text]
