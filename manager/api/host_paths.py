"""Lookups of paths on the nodes, and the HostPaths gRPC service. Any manager can open tunnels to the nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence, Set
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from swarmpy.api.v1 import host_paths_pb2 as pb
from swarmpy.api.v1 import host_paths_pb2_grpc
from swarmpy.errors import SwarmError, invalid, precondition
from swarmpy.manager.access.admission import may_bind
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.node_calls.client import open_node_client
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.model.access.users import Role
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.states import VolumeAffinity
from swarmpy.model.storage.backup import too_large_error
from swarmpy.model.storage.backup_scope import unnamed_directories
from swarmpy.model.storage.host_paths import MAX_PATHS, FoundPaths, PathLocations
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.mounts import is_single_replica
from swarmpy.model.storage.services.colocation import eligible_nodes
from swarmpy.model.storage.services.shared_volumes import (
    LOCAL_PATHS_LABEL,
    MAX_START_NODES,
    START_NODES_LABEL,
    gathering_mounts,
    listed_in,
)
from swarmpy.parsing.engine_paths import is_literal_path
from swarmpy.parsing.mounts import written_directories

_NODES_AT_ONCE: Final = 32
_TIMEOUT_S: Final = 4.0
_LABELS: Final = (LOCAL_PATHS_LABEL, START_NODES_LABEL)

FindPaths = Callable[[str, Sequence[str], Sequence[str]], Awaitable[FoundPaths]]
"""Takes a node ID, paths and those of them to measure, and returns the paths that exist on that node."""


async def find_through_tunnel(
    state_dir: Path, node_id: str, paths: Sequence[str], measured: Sequence[str]
) -> FoundPaths:
    """Return the paths that exist on a node, asking through the manager that has this state directory."""
    async with open_node_client(state_dir, node_id) as node:
        return await node.examine_paths(paths, measured, timeout_s=_TIMEOUT_S)


class PathLocator:
    """Looks for paths on all nodes. A deployer learns only about paths that it could mount anyway."""

    def __init__(self, find: FindPaths, store: ApiStore) -> None:
        self._find, self._store = find, store
        self._slots = asyncio.Semaphore(_NODES_AT_ONCE)

    async def examine(self, spec: ServiceSpec) -> tuple[ServiceSpec, frozenset[str]]:
        """Return a spec with the labels that place its replicas, and its new directories in which no node has files.

        A stack's plan does the same for all its services at once.
        """
        await self.check_sizes(spec)
        view = self._store.view()
        before = next((service.spec for service in view.find(SERVICES, "name", spec.name)), None)
        written = set(written_directories(spec.task))
        new = written.difference(written_directories(before.task)) if before is not None else set()
        if before is not None and not new and mounts_of(before.task).binds == mounts_of(spec.task).binds:
            kept = {
                key: before.labels[key]
                for key in _LABELS
                if key in before.labels and LOCAL_PATHS_LABEL in before.labels
            }
            return replace(spec, labels=kept | spec.labels), frozenset()
        if LOCAL_PATHS_LABEL in spec.labels:
            spec = replace(spec, labels={key: value for key, value in spec.labels.items() if key not in _LABELS})
        common = written.intersection(gathering_mounts(spec, written))
        locations = await self.locate(spec.labels.get(STACK_LABEL, ""), sorted(new | common)[:MAX_PATHS])
        nodes, local = self._store.view().all(NODES), set(filter(locations.is_local, common))
        labels = placement_labels(spec, local, nodes, locations, is_new=before is None) if local else {}
        return replace(spec, labels=spec.labels | labels), locations.without_files(new)

    async def check_sizes(self, spec: ServiceSpec) -> None:
        """Raise if a spec adds a directory to its backups that is too large to be saved unless the policy names it."""
        view, stack = self._store.view(), spec.labels.get(STACK_LABEL, "")
        known = {path for old in view.find(SERVICES, "name", spec.name) for path in unnamed_directories(old.spec)}
        added = sorted(unnamed_directories(spec) - known)
        for path in sorted(frozenset[str]().union(*(await self.locate(stack, added, measure=True)).large.values())):
            raise precondition(f"directory {path} would get no backup, because {too_large_error(path)}")

    async def locate(self, stack: str, requested: Sequence[str], *, measure: bool = False) -> PathLocations:
        if len(requested) > MAX_PATHS:
            raise invalid(f"a stack can have at most {MAX_PATHS} bind mount sources, not {len(requested)}")
        caller, view = current_caller(), self._store.view()
        paths = [path for path in requested if may_bind(view, caller, stack, path)]
        locations = PathLocations(found={}, failed={}, forbidden=frozenset(requested) - frozenset(paths))

        async def query_node(node_id: str) -> None:
            try:
                async with self._slots:
                    result = await self._find(node_id, paths, paths if measure else ())
            except SwarmError as error:
                locations.failed[node_id] = error.message
            else:
                locations.found[node_id], locations.large[node_id] = result.found, result.large
                locations.local[node_id], locations.empty[node_id] = result.local, result.empty

        async with asyncio.TaskGroup() as group:
            for node in view.all(NODES) if paths else ():
                if node.is_ready and not node.description.is_outdated:
                    group.create_task(query_node(node.id))
        return locations


def literal_paths(spec: ServiceSpec) -> set[str]:
    """Return a service's bind mount sources, except those that each node resolves itself."""
    return set(filter(is_literal_path, mounts_of(spec.task).binds))


def placement_labels(
    spec: ServiceSpec,
    sources: Set[str],
    nodes: Collection[Node],
    locations: PathLocations,
    project_paths: Collection[str] = (),
    *,
    is_new: bool,
) -> dict[str, str]:
    """Return the labels with the paths that gather a service's replicas, and the nodes that have all its `sources`.

    A project's path with files on several nodes is a checkout of its code, which gathers no replicas.
    """
    if spec.mode.kind.is_global or not sources:
        return {}
    checkouts = {path for path in sources if path in project_paths and len(locations.nodes_with_files(path)) > 1}
    local = set(filter(locations.is_local, sources - checkouts))
    gathering = sorted(local.intersection(gathering_mounts(spec, local)))
    labels = {LOCAL_PATHS_LABEL: ",".join(gathering)} if gathering else {}
    having = {node_id for node_id, found in locations.found.items() if sources - locations.forbidden <= found}
    if gathering or (is_single_replica(spec) and spec.task.placement.volume_affinity is not VolumeAffinity.NONE):
        # The directory may have been filled by hand, so a node where it is empty counts as lacking it.
        eligible = {node.id for node in eligible_nodes(spec, nodes)}
        for filled in map(locations.nodes_with_files, written_directories(spec.task)):
            having = having & filled if having & filled & eligible else having
    if having == locations.found.keys():
        return labels
    # A node that has not responded may have the paths, and the service's data.
    having |= {node.id for node in nodes if node.id not in locations.found and not (is_new and node.is_ready)}
    having = having & listed_in(spec, START_NODES_LABEL) or having  # an adoption has chosen a node already
    return labels | ({START_NODES_LABEL: ",".join(sorted(having)[:MAX_START_NODES])} if having else {})


class HostPathsServicer(host_paths_pb2_grpc.HostPathsServicer):
    def __init__(self, find: FindPaths, store: ApiStore) -> None:
        self._locator = PathLocator(find, store)

    async def LocatePaths(self, request: pb.LocatePathsRequest, context: Any) -> pb.LocatePathsResponse:  # noqa: N802  # the proto's name
        if not (caller := current_caller()).may(Role.DEPLOYER, request.stack):
            raise caller.denied(f"deploy stack {request.stack}", Role.DEPLOYER, request.stack)
        locations = await self._locator.locate(request.stack, request.paths)
        return pb.LocatePathsResponse(locations=msgspec.msgpack.encode(locations))
