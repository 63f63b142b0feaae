"""The warning for a credential that is created during a root rotation."""

from __future__ import annotations

from swarmpy.cli.session import Session
from swarmpy.model.cluster import Cluster


def warn_if_rotating(session: Session, cluster: Cluster) -> None:
    if cluster.root_ca.next is not None:
        session.warn("Warning: the root CA is being rotated, and this credential stops working when that finishes")
