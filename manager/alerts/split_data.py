"""The issue of a service whose replicas write to separate copies of one volume or directory. Pure."""

from __future__ import annotations

import shlex
from typing import Final

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.replica_data import split_data
from swarmpy.model.storage.services.shared_volumes import SPREAD_EDIT
from swarmpy.model.workload.service import Service

_MAX_NODES_SHOWN: Final = 8


def for_split_data(view: StoreView, service: Service) -> IssueAdvice | None:
    if not (claims := split_data(view, service)):
        return None
    nodes = ", ".join(claim.node_name for claim in claims[:_MAX_NODES_SHOWN])
    more = " and others" if claims[_MAX_NODES_SHOWN:] else ""
    return IssueAdvice(
        f"the nodes {nodes}{more} each have their own {claims[0].label}, so a replica lacks what those on other nodes "
        "write",
        "to give all replicas the same files, merge the copies on one node with `swarmpy service cp`, constrain the "
        f"service to that node, and run `swarmpy service acknowledge {shlex.quote(service.name)}`; or use a volume on "
        f"a file server; if the replicas only read it, mount it read-only; if the copies may differ, set {SPREAD_EDIT}",
    )
