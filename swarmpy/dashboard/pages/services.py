"""The lists of services, jobs and stacks, and the pages of a service and a stack."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from swarmpy.client import Client
from swarmpy.client.rollout_reports import rollout_lines
from swarmpy.dashboard.charts import usage_charts
from swarmpy.dashboard.pages.base import Page, PageContext, PageNotFoundError, by_name, find, sort_key
from swarmpy.dashboard.pages.logs import MAX_TASK_CHOICES, log_page
from swarmpy.dashboard.pages.resources import route_listing, stack_volumes
from swarmpy.dashboard.pages.timeline import service_versions, timeline_values
from swarmpy.dashboard.service_forms import SETTINGS, environment_text, shown_digests
from swarmpy.dashboard.spec_changes import SpecChange, spec_changes
from swarmpy.dashboard.status import Badge, deploy_badge, stack_badge, update_badge, update_controls
from swarmpy.model.deploys.restrictions import keep_restrictions
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.model.networking.route import EdgeSpec
from swarmpy.model.reports.stats import Usage
from swarmpy.model.reports.task_counts import TaskCounts
from swarmpy.model.reports.urls import port_urls, route_url, site_urls
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.states import TaskState
from swarmpy.model.workload.failures import count_restarts
from swarmpy.model.workload.rollout_progress import failed_hook, is_retired, promotion_time
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

TABS: Final = (
    "tasks",
    "timeline",
    "logs",
    "metrics",
    "terminal",
    "environment",
    "configuration",
    "placement",
    "history",
)
TAB_ROLES: Final = {"logs": "log-reader", "terminal": "deployer"}


class ServiceRow(NamedTuple):
    service: Service
    badge: Badge
    counts: TaskCounts
    restarts: int


class StackRow(NamedTuple):
    name: str
    badge: Badge
    services: list[ServiceRow]


class TaskRow(NamedTuple):
    """A row of the task table. `failure` is the slot's latest failed task, if that explains why `task` is not ready."""

    task: Task
    is_history: bool
    failure: Task | None


def service_rows(view: PageContext, services: Iterable[Service]) -> list[ServiceRow]:
    """Return a row for each service, sorted by name, except that services with problems come first."""
    mirror = view.mirror
    rows = [
        ServiceRow(
            service,
            view.service_badge(service),
            mirror.counts(service),
            count_restarts(mirror.tasks_of(service.id)),
        )
        for service in by_name(services)
    ]
    return sorted(rows, key=lambda row: not row.badge.is_problem)


def service_usage(view: PageContext) -> dict[str, Usage]:
    async def fetch(client: Client) -> dict[str, Usage]:
        return {stats.id: stats.usage for stats in await client.stats.services()}

    return view.query("service stats", fetch).value or {}


def _filtered_rows(view: PageContext, *, jobs: bool) -> list[ServiceRow]:
    return service_rows(
        view,
        (
            service
            for service in view.mirror.services.values()
            if service.spec.mode.kind.is_job == jobs
            and view.matches(service.name, service.stack, service.spec.task.container.image)
        ),
    )


def service_list(view: PageContext) -> Page:
    rows = _filtered_rows(view, jobs=False)
    problems = [row for row in rows if row.badge.is_problem]
    shown = view.paginate(problems if view.parameter("show") == "problems" else rows)
    values = {"shown": shown, "total": len(rows), "problems": len(problems), "usage": service_usage(view)}
    return Page("services.html", "Services", values)


def job_list(view: PageContext) -> Page:
    return Page("jobs.html", "Jobs", {"shown": view.paginate(_filtered_rows(view, jobs=True))})


def stack_list(view: PageContext) -> Page:
    members: defaultdict[str, list[ServiceRow]] = defaultdict(list)
    for row in service_rows(view, (service for service in view.mirror.services.values() if service.stack)):
        members[row.service.stack].append(row)
    stacks = [
        StackRow(name, stack_badge(row.badge for row in members[name]), members[name])
        for name in sorted(members, key=sort_key)
        if view.matches(name)
    ]
    return Page("stacks.html", "Stacks", {"shown": view.paginate(stacks)})


def stack_detail(view: PageContext, name: str) -> Page:
    mirror = view.mirror
    rows = service_rows(view, (service for service in mirror.services.values() if service.stack == name))
    if not rows:
        raise PageNotFoundError(f"There is no stack “{name}”")
    tables: dict[str, Any] = {"networks": mirror.networks, "configs": mirror.configs, "secrets": mirror.secrets}
    values = {
        "stack": StackRow(name, stack_badge(row.badge for row in rows), rows),
        "shown": view.paginate(rows),
        "usage": service_usage(view),
        "issues": view.issues_of(*(row.service.id for row in rows)),
        **_deploy_values(view, name, [row.service for row in rows]),
        "volumes": stack_volumes(mirror, [row.service for row in rows]),
        "resources": {
            section: by_name(item for item in table.values() if item.spec.labels.get(STACK_LABEL) == name)
            for section, table in tables.items()
        },
    }
    return Page("stack.html", name, values)


def _deploy_values(view: PageContext, stack: str, services: list[Service]) -> dict[str, Any]:
    """Return the template values for a stack's URLs, deploys and Git commit.

    The commit is that of the last successful deploy, or else that of the stack's last change.
    """
    deploys = view.query(("deploys", stack), lambda client: client.deploys.list(stack), follows_store=True)
    listing = route_listing(view).value if any(service.spec.routes for service in services) else None
    live = next((deploy for deploy in deploys.value or () if deploy.result is DeployResult.SUCCEEDED), None)
    origin = max(services, key=lambda service: service.spec_revision).origin
    return {
        "urls": site_urls(services, listing.settings if listing else EdgeSpec(), view.mirror.nodes.values()),
        "live": live,
        "source": live.source if live else origin and origin.source,
        "deploys": deploys,
        "undone": _deploy_to_undo(deploys.value or (), services),
        "deploy_rows": [(deploy, deploy_badge(deploy.result)) for deploy in deploys.value or ()],
    }


def _deploy_to_undo(
    deploys: Iterable[StackDeploy], services: list[Service]
) -> tuple[StackDeploy, dict[str, list[SpecChange]]] | None:
    """Return the latest deploy that changed services, and what its rollback changes in each of them.

    The list is empty for a service that has changed again, since its previous spec is not the one before the deploy.
    """
    for deploy in deploys:
        if revisions := {row.name: row.spec_revision for row in deploy.services if row.is_changed}:
            return deploy, {
                service.name: spec_changes(service.spec, keep_restrictions(service.spec, service.previous_spec))
                if service.spec_revision == revisions[service.name]
                else []
                for service in services
                if service.name in revisions and service.previous_spec is not None
            }
    return None


def service_detail(view: PageContext, ref: str) -> Page:
    mirror = view.mirror
    service = find(mirror.services, "service", ref)
    is_job = service.spec.mode.kind.is_job
    all_tabs = ("runs", *TABS) if is_job else TABS
    tabs = [tab for tab in all_tabs if view.may(TAB_ROLES.get(tab, "viewer"), service.stack)]
    tab = view.parameter("tab") if view.parameter("tab") in tabs else all_tabs[0]
    if tab == "logs":
        return log_page(view, service)
    tasks = sorted(
        mirror.tasks_of(service.id),
        key=lambda t: (-t.iteration, t.slot_id, not t.is_wanted, is_retired(service, t), -t.created_at, -t.version),
    )
    selected = next((task for task in tasks if task.id == view.parameter("task")), None)
    previous = service.previous_spec
    values = {
        "service": service,
        "section": "jobs" if is_job else "services",
        "counts": mirror.counts(service),
        "restarts": count_restarts(tasks),
        "usage": service_usage(view).get(service.id, Usage()),
        "issues": view.issues_of(service.id),
        "update": update_badge(service),
        "controls": update_controls(service),
        "rollout_lines": rollout_lines(service),
        "promote_at": promotion_time(service),
        "failed_hook": failed_hook(service),
        "updated": sum(task.is_endpoint and task.spec_version == service.spec_version for task in tasks),
        "rollback": previous and spec_changes(service.spec, keep_restrictions(service.spec, previous)),
        "addresses": _addresses(view, service),
        "may_edit": view.is_live and view.may("deployer", service.stack),
        "tabs": tabs,
        "tab": tab,
        "selected": selected,
        **_tab_values(view, service, tab, tasks),
    }
    return Page("service.html", service.name, values)


def _addresses(view: PageContext, service: Service) -> dict[str, str]:
    """Return the URLs of a service's routes and published ports, by label. A wildcard route's URL is empty."""
    listing = route_listing(view).value if service.spec.routes else None
    routes = {route.address: route_url(route, listing.settings) if listing else "" for route in service.spec.routes}
    ports = port_urls(service, view.mirror.nodes.values())
    return routes | {url.removeprefix("http://"): url for url in ports}


def _tab_values(view: PageContext, service: Service, tab: str, tasks: list[Task]) -> dict[str, Any]:
    match tab:
        case "tasks":
            rows = task_rows(tasks)
            current = [row for row in rows if not row.is_history]
            stats = view.query(("task stats", service.id), lambda client: client.stats.tasks(service.id))
            return {
                "shown": view.paginate(rows if view.parameter("show") == "all" else current),
                "current_count": len(current),
                "total_count": len(rows),
                "task_usage": {task.id: task.usage for task in stats.value or ()},
            }
        case "metrics":
            history = view.query(("history", service.id), lambda client: client.stats.history(service=service.id))
            return {"history": history, "charts": usage_charts(history.value or ())}
        case "timeline":
            return timeline_values(view, service)
        case "terminal":
            running = [task for task in tasks if task.is_wanted and task.state is TaskState.RUNNING]
            return {"choices": running[:MAX_TASK_CHOICES]}
        case "environment":
            variables = environment_text(service.spec.task.container.env)
            return {"variables": variables, "shown_digests": shown_digests(service.editable_spec)}
        case "configuration":
            return {"settings": SETTINGS, "shown_digests": shown_digests(service.editable_spec)}
        case "placement":
            verdicts = view.query(
                ("explain", service.id), lambda client: client.services.explain(service.id), follows_store=True
            )
            ordered = sorted(verdicts.value or (), key=lambda verdict: (not verdict.is_next, bool(verdict.obstacles)))
            return {"verdicts": verdicts, "shown": view.paginate(ordered)}
        case "history":
            versions = service_versions(view, service)
            compared = next(
                (version for version in versions.value or () if str(version.number) == view.parameter("version")), None
            )
            differences = spec_changes(compared.spec, service.spec) if compared else []
            restored = _restored_changes(service.spec, compared.spec) if compared else []
            return {"versions": versions, "compared": compared, "differences": differences, "restored": restored}
    return {}


def _restored_changes(current: ServiceSpec, earlier: ServiceSpec) -> list[SpecChange]:
    """Return what `service rollback --to` changes. It keeps the scale of a service that is not a job."""
    if not current.mode.kind.is_job:
        earlier = replace(earlier, mode=current.mode, autoscaling=current.autoscaling)
    return spec_changes(current, keep_restrictions(current, earlier))


def task_rows(tasks: Iterable[Task]) -> list[TaskRow]:
    """Separate the current task of each slot from its history. `tasks` must be newest first within a slot."""
    slots: defaultdict[object, list[Task]] = defaultdict(list)
    for task in tasks:
        slots[task.slot_id].append(task)
    rows = []
    for newest, *older in slots.values():
        failure = next((task for task in older if task.error), None) if newest.restarts and not newest.ready else None
        is_removed = newest.desired_state is TaskState.REMOVE and newest.state.is_stopped
        rows.append(TaskRow(newest, is_removed, failure))
        rows.extend(TaskRow(task, task.state.is_stopped, None) for task in older)
    return rows
