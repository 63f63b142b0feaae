"""Warnings about settings of the cluster that keep a new credential from working."""

from __future__ import annotations

from swarmpy.cli.session import Session
from swarmpy.model.cluster import Cluster


def warn_if_port_is_off(session: Session, cluster: Cluster) -> None:
    if not cluster.spec.access.port:
        session.warn("Warning: the user port is off; open it with `swarmpy swarm update --user-port PORT`")


def warn_if_rotating(session: Session, cluster: Cluster) -> None:
    if cluster.root_ca.next is not None:
        session.warn("Warning: the root CA is being rotated, and this credential stops working when that finishes")
