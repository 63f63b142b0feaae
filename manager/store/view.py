"""The store's read interface, its implementation for the applied state, and the commonest queries."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.store.state import StoreState
from swarmpy.manager.store.tables import CLUSTERS, SERVICES, T, Table
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.workload.service import Service


class StoreView(Protocol):
    """A consistent read-only view. It and every collection that it returns are valid until the next await."""

    @property
    def revision(self) -> int:
        """The revision of the last transaction that is seen here."""

    def get(self, table: Table[T], row_id: str) -> T | None: ...

    def all(self, table: Table[T]) -> Collection[T]:
        """Return every row, in no promised order."""

    def find(self, table: Table[T], index: str, key: str) -> Collection[T]:
        """Return the rows that an index has under `key`, in no promised order. KeyError: no such index."""

    def count(self, table: Table[T], index: str, key: str) -> int: ...

    def after(self, table: Table[T], row_id: str, limit: int) -> list[T]:
        """Return at most `limit` rows with ids greater than `row_id`, in order of id."""


class AppliedStateView:
    """A View of the applied state."""

    __slots__ = ("_state", "_tables")

    def __init__(self, state: StoreState) -> None:
        self._state, self._tables = state, state.tables

    @property
    def revision(self) -> int:
        return self._state.revision

    def get(self, table: Table[T], row_id: str) -> T | None:
        return self._tables[table].get(row_id)

    def all(self, table: Table[T]) -> Collection[T]:
        return self._tables[table].all()

    def find(self, table: Table[T], index: str, key: str) -> Collection[T]:
        return self._tables[table].find(index, key)

    def count(self, table: Table[T], index: str, key: str) -> int:
        return self._tables[table].count(index, key)

    def after(self, table: Table[T], row_id: str, limit: int) -> list[T]:
        return self._tables[table].after(row_id, limit)


def services_in_stack(view: StoreView, stack: str) -> list[Service]:
    """Return a stack's services, helper services included. The index alone would ignore the name's case."""
    return [service for service in view.find(SERVICES, "stack", stack) if service.stack == stack]


def find_cluster(view: StoreView) -> Cluster | None:
    """Return the single cluster row; None until this manager has applied its creation, which precedes all others."""
    return next(iter(view.all(CLUSTERS)), None)


def get_cluster(view: StoreView) -> Cluster:
    """Return the cluster row. Raises UNAVAILABLE if there is none yet."""
    if (cluster := find_cluster(view)) is None:
        raise SwarmError(Code.UNAVAILABLE, "the cluster is being created: try again in a moment")
    return cluster


def cluster_spec(view: StoreView) -> ClusterSpec:
    """Return the cluster's settings, or the defaults if there is no cluster yet."""
    cluster = find_cluster(view)
    return ClusterSpec() if cluster is None else cluster.spec


def cluster_level(view: StoreView) -> int:
    """Return the feature level that all managers support. If there is no cluster yet, return this manager's level."""
    cluster = find_cluster(view)
    return features.LEVEL if cluster is None else cluster.feature_level


def require_feature_level(cluster: Cluster, feature: str, needed: int) -> None:
    """Raise FAILED_PRECONDITION if the cluster's feature level is below `needed`, that is, a manager is too old."""
    if cluster.feature_level < needed:
        raise precondition(
            f"a manager of this cluster cannot store {feature} yet (feature level {cluster.feature_level}, "
            f"{needed} is needed): upgrade all managers first"
        )
