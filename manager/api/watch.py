"""The Watch API: streams store commits to clients."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any, Final

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.manager.api.configs_secrets import without_data
from swarmpy.manager.store.commit import Commit, RowChange
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import CLUSTERS, CONFIGS, NETWORKS, NODES, SECRETS, SERVICES, TASKS, Table
from swarmpy.model.cluster.cluster import Cluster, JoinTokens, RootCA
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.secret import Secret
from swarmpy.rpc.convert import fill

KINDS: Final[Mapping[int, Table[Any]]] = {
    pb.OBJECT_KIND_CLUSTER: CLUSTERS,
    pb.OBJECT_KIND_NODE: NODES,
    pb.OBJECT_KIND_SERVICE: SERVICES,
    pb.OBJECT_KIND_TASK: TASKS,
    pb.OBJECT_KIND_CONFIG: CONFIGS,
    pb.OBJECT_KIND_NETWORK: NETWORKS,
    pb.OBJECT_KIND_SECRET: SECRETS,
}
DEFAULT_TABLES: Final = tuple(table for table in KINDS.values() if table is not SECRETS)
"""The tables of a watch that names no kinds. Secrets are sent only on request."""


async def watch(store: ApiStore, request: pb.WatchRequest) -> AsyncIterator[pb.WatchResponse]:
    """Yield the changes that `request` selects, for as long as the caller reads.

    Raises:
        SwarmError: COMPACTED, `since` is too old or the caller is too slow.
    """
    tables = tuple(KINDS[kind] for kind in request.kinds if kind in KINDS) or DEFAULT_TABLES
    matches = _service_filter(request) if request.service_id else _match_all
    with store.watch(*tables, since=request.since or None, service_id=request.service_id) as watching:
        yield pb.WatchResponse(revision=request.since or store.revision)
        while True:
            response = _build_response(await watching.next(), matches)
            if response.changes:
                yield response


def _build_response(commit: Commit, matches: Callable[[RowChange[Any]], bool]) -> pb.WatchResponse:
    response = pb.WatchResponse(revision=commit.revision)
    for change in commit.changes:
        if not matches(change):
            continue
        row = change.after if change.after is not None else change.before
        entry = response.changes.add(removed=change.after is None)
        fill(getattr(entry, change.table.noun), _redact(row))
    return response


def _redact(row: Any) -> Any:
    """Return the row with secret data and keys removed."""
    if isinstance(row, Config | Secret):
        return without_data(row)
    if not isinstance(row, Cluster):
        return row
    return Cluster(id=row.id, spec=row.spec, version=row.version, root_ca=RootCA(), join_tokens=JoinTokens())


def _match_all(_change: RowChange[Any]) -> bool:
    return True


def _service_filter(request: pb.WatchRequest) -> Callable[[RowChange[Any]], bool]:
    service_id, with_nodes = request.service_id, pb.OBJECT_KIND_NODE in request.kinds

    def matches(change: RowChange[Any]) -> bool:
        if change.table is NODES:
            return with_nodes
        row = change.after if change.after is not None else change.before
        return service_id in (change.id, getattr(row, "service_id", ""))

    return matches
