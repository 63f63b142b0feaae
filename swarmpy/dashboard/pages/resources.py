"""The pages of networks, volumes, configs, secrets and routes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from swarmpy.client import Client
from swarmpy.dashboard.mirror import ClusterMirror
from swarmpy.dashboard.pages.base import PAGE_SIZE, Page, PageContext, by_name, find, sort_key
from swarmpy.dashboard.queries import CachedQueryResult
from swarmpy.dashboard.status import Badge, BadgeColor
from swarmpy.model.networking.route_status import CertificateState, RouteListing
from swarmpy.model.reports.stats import RouteStats
from swarmpy.model.reports.urls import route_url
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.storage.backup import BackupState
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.service import Service
from swarmpy.parsing.routes import summarize_options

MAX_CONFIG_BYTES_SHOWN: Final = 64 * 1024
MAX_TRANSFERS_SHOWN: Final = 10

_BACKUP_COLORS: Final = {
    BackupState.OK: BadgeColor.GOOD,
    BackupState.RUNNING: BadgeColor.BUSY,
    BackupState.SCHEDULED: BadgeColor.BUSY,
    BackupState.NONE: BadgeColor.WARN,
    BackupState.LEFT_OUT: BadgeColor.WARN,
    BackupState.NOT_SCHEDULED: BadgeColor.IDLE,
}
_TRANSFER_COLORS: Final = {"completed": BadgeColor.GOOD, "canceled": BadgeColor.IDLE, "failed": BadgeColor.BAD}
_CERTIFICATE_TONES: Final = {
    CertificateState.VALID: "good",
    CertificateState.PENDING: "busy",
    CertificateState.RENEWAL_FAILED: "warn",
}


def _users(mirror: ClusterMirror, references: Callable[[ServiceSpec], Iterable[str]]) -> dict[str, list[Service]]:
    """Map each name or id that `references` finds in a service's spec to the services that use it."""
    users: defaultdict[str, list[Service]] = defaultdict(list)
    for service in by_name(mirror.services.values()):
        for reference in set(references(service.spec)):
            users[reference].append(service)
    return dict(users)


def _config_names(spec: ServiceSpec) -> Iterator[str]:
    yield from (config.source for config in spec.task.container.configs)
    yield from (name for route in spec.routes for name in route.config_names)


def _secret_names(spec: ServiceSpec) -> Iterator[str]:
    yield from (secret.source for secret in spec.task.container.secrets)
    yield from (name for route in spec.routes for name in route.secret_names)


def volume_users(mirror: ClusterMirror) -> dict[str, list[Service]]:
    """Map each named volume in a service spec to the services that mount it."""
    return _users(mirror, lambda spec: mounts_of(spec.task).volumes)


def stack_volumes(mirror: ClusterMirror, services: Iterable[Service]) -> dict[str, set[str]]:
    """Map each named volume of these services to the names of the nodes on which their tasks have mounted it."""
    nodes: defaultdict[str, set[str]] = defaultdict(set)
    for service in services:
        for name in service.mounts.volumes:
            nodes[name].update(
                mirror.node_name(task.node_id) for task in mirror.tasks_of(service.id) if task.occupies_node
            )
    return dict(nodes)


def network_list(view: PageContext) -> Page:
    rows = [network for network in by_name(view.mirror.networks.values()) if view.matches(network.name, network.subnet)]
    users = _users(view.mirror, lambda spec: (network.target for network in spec.task.networks))
    return Page("networks.html", "Networks", {"shown": view.paginate(rows), "users": users})


def config_list(view: PageContext) -> Page:
    rows = [config for config in by_name(view.mirror.configs.values()) if view.matches(config.name)]
    values = {"noun": "config", "shown": view.paginate(rows), "users": _users(view.mirror, _config_names)}
    return Page("payloads.html", "Configs", values)


def secret_list(view: PageContext) -> Page:
    rows = [secret for secret in by_name(view.mirror.secrets.values()) if view.matches(secret.name)]
    users = _users(view.mirror, _secret_names)
    return Page("payloads.html", "Secrets", {"noun": "secret", "shown": view.paginate(rows), "users": users})


def config_detail(view: PageContext, ref: str) -> Page:
    config = find(view.mirror.configs, "config", ref)
    content = view.query(("config", config.payload), lambda client: client.configs.get(config.id))
    data = content.value.spec.data if content.value else b""
    values = {
        "config": config,
        "content": content,
        "is_hidden": not view.may("operator", config.spec.labels.get(STACK_LABEL, "")),
        "size_bytes": len(data),
        "text": None if b"\0" in data else data[:MAX_CONFIG_BYTES_SHOWN].decode(errors="replace"),
        "is_truncated": len(data) > MAX_CONFIG_BYTES_SHOWN,
        "services": _users(view.mirror, _config_names).get(config.name, []),
    }
    return Page("config.html", config.name, values)


def volume_list(view: PageContext) -> Page:
    """List the volumes that services mount or, if a node is selected, the volumes that exist on that node."""
    mirror, users = view.mirror, volume_users(view.mirror)
    nodes = by_name(mirror.nodes.values()) if view.may("admin") else []
    if view.parameter("node") and nodes:
        node = find(mirror.nodes, "node", view.parameter("node"))
        volumes = view.query(("volumes", node.id), lambda client: client.on_node(node.id).volumes.list())
        shown = view.paginate([volume for volume in volumes.value or () if view.matches(volume.name)])
        return Page(
            "volumes.html",
            "Volumes",
            {"nodes": nodes, "node": node, "volumes": volumes, "shown": shown, "users": users},
        )
    names = view.paginate([name for name in sorted(users, key=sort_key) if view.matches(name)])
    locations = {
        name: {task.node_id for service in users[name] for task in mirror.tasks_of(service.id) if task.occupies_node}
        for name in names.rows
    }
    values = {"nodes": nodes, "node": None, "shown": names, "users": users, "locations": locations}
    return Page("volumes.html", "Volumes", values | _backups(view) | {"transfers": _transfers(view)})


def _transfers(view: PageContext) -> list[tuple[VolumeTransfer, Badge]]:
    """Return the latest transfers that match the filter, with their badges. Only admins may list them."""
    found = view.query("transfers", lambda client: client.transfers.list()).value if view.may("admin") else None
    latest = [transfer for transfer in reversed(found or []) if view.matches(transfer.name)][:MAX_TRANSFERS_SHOWN]
    return [
        (transfer, Badge(_TRANSFER_COLORS.get(transfer.status_text, BadgeColor.BUSY), transfer.status_text.title()))
        for transfer in latest
    ]


def _backups(view: PageContext) -> dict[str, Any]:
    """Return the statuses of backups that match the filter, the most urgent first, with their badges."""
    query = view.query("backups", lambda client: client.backups.list(), follows_store=True)
    rows = [
        (status, Badge(_BACKUP_COLORS.get(state := status.state(view.now), BadgeColor.BAD), state.capitalize()))
        for status in query.value or ()
        if view.matches(status.name, status.service)
    ]
    rows.sort(key=lambda row: row[1].rank)
    return {"backups": rows[:PAGE_SIZE], "more_backups": max(0, len(rows) - PAGE_SIZE)}


async def _fetch_route_stats(client: Client) -> dict[str, RouteStats]:
    return {route.address: route for service in await client.stats.services() for route in service.routes}


def route_listing(view: PageContext) -> CachedQueryResult[RouteListing]:
    return view.query("routes", lambda client: client.routes.list(), follows_store=True)


def route_list(view: PageContext) -> Page:
    listing = route_listing(view)
    routes = listing.value.routes if listing.value else ()
    shown = view.paginate(
        [route for route in routes if view.matches(route.spec.address, route.service_name, *route.spec.hosts)]
    )
    stats = view.query("route stats", _fetch_route_stats).value or {}
    values = {
        "listing": listing,
        "stats": stats,
        "shown": shown,
        "tones": _CERTIFICATE_TONES,
        "route_url": route_url,
        "summarize_options": summarize_options,
    }
    return Page("routes.html", "Routes", values)
