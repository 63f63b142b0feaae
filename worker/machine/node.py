"""The node details that are exposed to tasks."""

from __future__ import annotations

from dataclasses import dataclass

from swarmpy.model.cluster.node import Platform


@dataclass(frozen=True, slots=True)
class NodeInfoForTasks:
    """The details of a node that are exposed to its tasks.

    The tasks are reached at `data_addr`. `dns` is the `host:port` of the node's DNS server, or empty.
    """

    id: str
    hostname: str
    platform: Platform
    data_addr: str
    dns: str = ""
