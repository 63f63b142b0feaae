"""The list of the services that an upgrade affects, because more of what they can write to becomes data.

    what becomes data                            in 0.9.0
    a writable project directory                 only once a task has written data there
    a node's file that is mounted writable       never; only directories count
    an image's VOLUME in /var/cache or /var/log  never; each task has an anonymous volume

COMPAT(0.11.0): the managers and nodes may still run 0.9.0.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from swarmpy.compose.warning_format import join_words
from swarmpy.deploy.packing.project_volumes import looks_like_file
from swarmpy.deploy.state import task_nodes
from swarmpy.errors import SwarmError
from swarmpy.model import features
from swarmpy.model.states import UpdateOrder
from swarmpy.model.storage.engines import is_scratch
from swarmpy.model.storage.host_paths import MAX_PATHS
from swarmpy.model.storage.image_volumes import can_keep_volumes, unnamed_data_paths
from swarmpy.model.storage.mount_records import Origin, has_disposable_data
from swarmpy.model.storage.services.colocation import common_nodes
from swarmpy.model.storage.services.shared_volumes import SharingServices, gathering_mounts, sharing_services, writes_to

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.cluster.node import Node
    from swarmpy.model.storage.sent_directories import SentDirectory
    from swarmpy.model.workload.service import Service


class _Stack(NamedTuple):
    """A stack's services under one set of rules, and the nodes' paths that count as local data under those."""

    services: Mapping[str, Service]
    paths: Collection[str]
    merges_files: bool = False  # the project's files are merged in place, which rules out a canary for them

    def with_services(self, *changed: Service) -> _Stack:
        return self._replace(services={**self.services, **{service.name: service for service in changed}})


async def describe_affected_services(client: Client) -> list[str]:
    """Return lines that list what each service loses, and the edits; empty if none does, or the upgrade is final."""
    if (await client.cluster.get()).cluster.feature_level >= features.DATA_RULES:
        return []
    services = sorted((listed.service for listed in await client.services.list()), key=lambda service: service.name)
    nodes, placed = await client.nodes.list(), await task_nodes(client, services)
    image_volumes, unchecked = await _find_image_volumes(client, services, nodes, placed)
    stacks: dict[str, list[Service]] = {}
    for service in services:
        stacks.setdefault(service.stack or f"/{service.name}", []).append(_under_old_rules(service))
    lines = []
    for members in stacks.values():
        old, files = await _read_stack(client, members)
        for service in members:
            is_spread = len(placed.get(service.name, ())) > 1
            for new, edit in _changes(service, old, files, image_volumes.get(service.name, ())):
                if losses := list(_losses(service.name, old, new, nodes, is_spread=is_spread)):
                    lines.append(f"  {service.name} loses {join_words(losses)}: {edit}")
    if not lines:
        return unchecked
    return [
        "This upgrade treats more of what tasks can write to as data, like a local volume. No task restarts for that.",
        *lines,
        "If tasks write there but each node may have its own files, `x-swarmpy: {volume_affinity: none}` keeps the "
        "failover, and `order: start-first` the overlapping updates.",
        *unchecked,
    ]


async def _find_image_volumes(
    client: Client, services: Sequence[Service], nodes: Sequence[Node], placed: Mapping[str, Collection[str]]
) -> tuple[dict[str, list[str]], list[str]]:
    """Return, by service name, the paths that get an image volume, and a warning for each node that has not responded.

    Only the nodes have the images, so this reads the containers of one node for each service.
    """
    pending = {service.name: service for service in services if can_keep_volumes(service.spec)}
    found, warnings = {}, []
    for node in nodes:
        if node.is_down or not any(node.id in placed.get(name, ()) for name in pending):
            continue
        try:
            containers = await client.on_node(node.id).containers.list()
        except SwarmError as error:
            warnings.append(f"Warning: the images' volumes on node {node.name} were not checked: {error.message}")
            continue
        for container in containers:
            if (service := pending.pop(container.service, None)) is not None:
                declared = [mount.target for mount in container.volume_mounts]
                unnamed = unnamed_data_paths(service.effective_spec.task, declared)
                found[service.name] = [path for path in unnamed if is_scratch(path)]
    return found, warnings


async def _read_stack(client: Client, services: Sequence[Service]) -> tuple[_Stack, set[str]]:
    """Return a stack with the local directories that it writes to, and the nodes' files that it mounts writable.

    A node with 0.9.0 does not report which paths are files, so their names decide.
    """
    binds = [record for service in services for record in service.mounts.backed_up if record.origin is Origin.NODE]
    files = {record.source for record in binds if looks_like_file(record.source, record.target)}
    paths = sorted({record.source for record in binds} - files)[:MAX_PATHS]
    local = set(filter((await client.host_paths.locate(services[0].stack, paths)).is_local, paths)) if paths else set()
    return _Stack({service.name: service for service in services}, local), files


def _changes(
    service: Service, old: _Stack, files: set[str], image_volumes: Sequence[str]
) -> Iterator[tuple[_Stack, str]]:
    """Yield the stack under each new rule that concerns a service, with the edit that avoids the rule."""
    read_only = "if no task writes there, add `:ro` to every mount of"
    if roots := sorted({found.root for found in _data_directories(service)}):
        merging = old.with_services(*map(_under_new_rules, old.services.values()))._replace(merges_files=True)
        yield merging, f"{read_only} {join_words(roots)}"
    if mounted := sorted(files & service.mounts.binds):
        yield old._replace(paths=files.union(old.paths)), f"{read_only} {join_words(mounted)}"
    if image_volumes:
        new = replace(service, image_volumes=(*service.image_volumes, *image_volumes))
        yield old.with_services(new), f"if its files in {join_words(image_volumes)} are disposable, mount a tmpfs there"


def _data_directories(service: Service) -> list[SentDirectory]:
    """Return a service's writable and shared directories. Only their names show which uploads are single files."""
    shared = (found for found in service.sent_directories if found.root)
    return [found for found in shared if not looks_like_file(found.path, found.target)]


def _losses(name: str, old: _Stack, new: _Stack, nodes: Collection[Node], *, is_spread: bool) -> Iterator[str]:
    if not _waits(name, old, nodes, is_spread=is_spread) and _waits(name, new, nodes, is_spread=is_spread):
        yield "its failover"
    before, after = old.services[name], new.services[name]
    if before.spec.release.has_canary and new.merges_files:
        yield "its canary for changes of those files"
    elif before.effective_spec.update.order is UpdateOrder.START_FIRST is not after.effective_spec.update.order:
        yield "its start-first updates"


def _waits(name: str, stack: _Stack, nodes: Collection[Node], *, is_spread: bool) -> bool:
    """Return whether a service waits for its node if that fails, judging by the data of its stack."""
    service = stack.services[name]
    spec = service.effective_spec
    groups = sharing_services([other.effective_spec for other in stack.services.values()], stack.paths, nodes)
    group = next((group for group in groups if spec in group.specs), SharingServices((spec,), ()))
    if len(common_nodes(group.specs, nodes)) <= 1:
        return True
    if not group.volumes or (is_spread and not set(group.volumes).isdisjoint(stack.paths)):  # see `stays_spread`
        return bool(service.holding_mounts(stack.paths) or (gathering_mounts(spec, stack.paths) and not is_spread))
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
