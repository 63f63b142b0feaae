"""The dashboard's pages. Each is a function from a `PageContext` to a `Page`, and never waits."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Final, NamedTuple

from swarmpy.dashboard.pages import access, alerts, events, logs, nodes, overview, resources, search, services
from swarmpy.dashboard.pages.base import Page, PageContext, PageNotFoundError

_LIST_PAGES: Final[Mapping[str, Callable[[PageContext], Page]]] = {
    "": overview.overview,
    "services": services.service_list,
    "stacks": services.stack_list,
    "jobs": services.job_list,
    "nodes": nodes.node_list,
    "events": events.event_list,
    "alerts": alerts.alert_settings,
    "logs": logs.log_page,
    "routes": resources.route_list,
    "networks": resources.network_list,
    "volumes": resources.volume_list,
    "configs": resources.config_list,
    "secrets": resources.secret_list,
    "search": search.search_results,
}
_ADMIN_PAGES: Final[Mapping[str, Callable[[PageContext], Page]]] = {
    "users": access.user_list,
    "tokens": access.token_list,
    "audit": access.audit_log,
}
_OBJECT_PAGES: Final[Mapping[str, Callable[[PageContext, str], Page]]] = {
    "services": services.service_detail,
    "jobs": services.service_detail,
    "stacks": services.stack_detail,
    "nodes": nodes.node_detail,
    "configs": resources.config_detail,
}


class NavigationItem(NamedTuple):
    section: str
    title: str
    total: int | None = None


def build_page(view: PageContext) -> Page:
    try:
        match view.url.parts[1:] or ("",):
            case (section,) | (section, "") if section in _LIST_PAGES:
                return _LIST_PAGES[section](view)
            case (section,) | (section, "") if section in _ADMIN_PAGES and view.may("admin"):
                return _ADMIN_PAGES[section](view)
            case (section, ref) if section in _OBJECT_PAGES:
                return _OBJECT_PAGES[section](view, ref)
        raise PageNotFoundError("There is no such page")
    except PageNotFoundError as error:
        return Page("not_found.html", "Not found", {"heading": str(error)}, HTTPStatus.NOT_FOUND)


def navigation(view: PageContext) -> dict[str, list[NavigationItem]]:
    """Return the sidebar's items by group."""
    mirror = view.mirror
    jobs = sum(service.spec.mode.kind.is_job for service in mirror.services.values())
    stacks = {service.stack for service in mirror.services.values()} - {""}
    groups = {
        "Cluster": [
            NavigationItem("", "Overview"),
            NavigationItem("nodes", "Nodes", len(mirror.nodes)),
            NavigationItem("events", "Events"),
            NavigationItem("alerts", "Alerts"),
        ],
        "Workloads": [
            NavigationItem("services", "Services", len(mirror.services) - jobs),
            NavigationItem("stacks", "Stacks", len(stacks)),
            NavigationItem("jobs", "Jobs", jobs),
        ],
        "Resources": [
            NavigationItem("routes", "Routes", sum(len(service.spec.routes) for service in mirror.services.values())),
            NavigationItem("networks", "Networks", len(mirror.networks)),
            NavigationItem("volumes", "Volumes"),
            NavigationItem("configs", "Configs", len(mirror.configs)),
            NavigationItem("secrets", "Secrets", len(mirror.secrets)),
        ],
    }
    if view.may_anywhere("log-reader"):
        groups["Workloads"].append(NavigationItem("logs", "Logs"))
    if view.may("admin"):
        groups["Access"] = [
            NavigationItem("users", "Users"),
            NavigationItem("tokens", "Tokens"),
            NavigationItem("audit", "Audit log"),
        ]
    return groups
