"""The start of the rules for data and health, for the swarms and services to which 0.8.0 does not apply them. Pure.

COMPAT(0.10.0): until an upgrade is finalized, a manager of 0.8.0 may lead, and the upgrade can be undone.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.manager.store.tables import SERVICES
from swarmpy.manager.store.view import StoreView, find_cluster
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.spec.service_spec import ServiceSpec


def awaits_protections(view: StoreView, spec: ServiceSpec | None = None) -> bool:
    """Return whether a rule must not act yet.

    Args:
        spec: the service's spec, for a rule that 0.8.0 also skips for a spec without `omitted`.
    """
    if (cluster := find_cluster(view)) is None or cluster.feature_level >= features.PROTECTIONS:
        return False
    return cluster.awaits_protections or (spec is not None and spec.omitted is None)


def awaits_finalization(view: StoreView) -> bool:
    """Return whether the rules that 0.8.0 lacks in every swarm must not act yet."""
    return (cluster := find_cluster(view)) is not None and cluster.feature_level < features.PROTECTIONS


def with_feature_level(view: StoreView, cluster: Cluster, level: int) -> Cluster:
    """Return the cluster at a higher level. If that starts the rules, record which services have run without them."""
    raised = replace(cluster, feature_level=level)
    if cluster.feature_level < features.BACKUP_SCOPE <= level:
        raised = replace(raised, finalized_revision=view.revision)
    if raised.awaits_protections or not cluster.awaits_protections:
        return raised
    return replace(raised, unprotected_until=max((service.created_at for service in view.all(SERVICES)), default=0.0))
