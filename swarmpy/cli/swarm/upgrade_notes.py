"""The list of the services that an upgrade affects, because their writable project directories become data.

COMPAT(0.11.0): 0.9.0 treats such a directory as data only once a task has written data there. The managers may still
run 0.9.0.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from swarmpy.compose.warning_format import join_words
from swarmpy.deploy.packing.project_volumes import looks_like_file
from swarmpy.deploy.state import task_nodes
from swarmpy.model import features
from swarmpy.model.placement.colocation import common_nodes
from swarmpy.model.placement.shared_volumes import SharingServices, gathering_mounts, sharing_services, writes_to
from swarmpy.model.states import UpdateOrder
from swarmpy.model.storage.mount_records import has_disposable_data

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.cluster.node import Node
    from swarmpy.model.storage.sent_directories import SentDirectory
    from swarmpy.model.workload.service import Service


async def describe_affected_services(client: Client) -> list[str]:
    """Return lines that list what each service loses, and the edits; empty if none does, or the upgrade is final."""
    if (await client.cluster.get()).cluster.feature_level >= features.DATA_RULES:
        return []
    services = [listed.service for listed in await client.services.list()]
    if not (affected := [service for service in services if _data_directories(service)]):
        return []
    nodes = await client.nodes.list()
    spread = [name for name, node_ids in (await task_nodes(client, affected)).items() if len(node_ids) > 1]
    lines = []
    for service in sorted(affected, key=lambda service: service.name):
        stack = [other for other in services if other.stack == service.stack]
        if losses := list(_losses(service, stack, nodes, is_spread=service.name in spread)):
            roots = sorted({found.root for found in _data_directories(service)})
            edit = f"add `:ro` to every mount of {join_words(roots)}"
            lines.append(f"  {service.name} loses {join_words(losses)}: if no task writes there, {edit}")
    if not lines:
        return []
    return [
        "This upgrade makes a project directory without `:ro` data, like a local volume. No task restarts for that.",
        *lines,
        "If tasks write there but each node may have its own files, `x-swarmpy: {volume_affinity: none}` keeps the "
        "failover, and `order: start-first` the overlapping updates.",
    ]


def _data_directories(service: Service) -> list[SentDirectory]:
    """Return a service's writable and shared directories. Only their names show which uploads are single files."""
    shared = (found for found in service.sent_directories if found.root)
    return [found for found in shared if not looks_like_file(found.path, found.target)]


def _losses(service: Service, stack: Sequence[Service], nodes: Collection[Node], *, is_spread: bool) -> Iterator[str]:
    old, new = _under_old_rules(service), _under_new_rules(service)
    waited = _waits(old, list(map(_under_old_rules, stack)), nodes, is_spread=is_spread)
    if not waited and _waits(new, list(map(_under_new_rules, stack)), nodes, is_spread=is_spread):
        yield "its failover"
    if service.spec.release.has_canary:
        yield "its canary for changes of those files"
    elif old.effective_spec.update.order is UpdateOrder.START_FIRST is not new.effective_spec.update.order:
        yield "its start-first updates"


def _waits(service: Service, stack: Sequence[Service], nodes: Collection[Node], *, is_spread: bool) -> bool:
    """Return whether a service waits for its node if that fails, judging by the volumes of its stack."""
    spec, groups = service.effective_spec, sharing_services([other.effective_spec for other in stack])
    group = next((group for group in groups if spec in group.specs), SharingServices((spec,), ()))
    if len(common_nodes(group.specs, nodes)) <= 1:
        return True
    if not group.volumes:
        return bool(service.holding_mounts() or (gathering_mounts(spec) and not is_spread))
    writers = (member for member in group.specs if any(writes_to(member, volume) for volume in group.volumes))
    return not all(map(has_disposable_data, writers))


def _under_old_rules(service: Service) -> Service:
    directories = (
        replace(found, is_held=found.is_held and bool(found.written or service.spec.backup))
        for found in service.sent_directories
    )
    return replace(service, sent_directories=tuple(directories))


def _under_new_rules(service: Service) -> Service:
    data = _data_directories(service)
    directories = (replace(found, is_held=found.is_held or found in data) for found in service.sent_directories)
    return replace(service, sent_directories=tuple(directories))
