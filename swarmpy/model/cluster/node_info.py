"""A node's report about itself. It is apart from `results`, so that `ps` need not import all kinds of objects."""

from __future__ import annotations

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.cluster.node import NodeDescription
from swarmpy.model.states import NodeRole


class NodeInfo(Model, frozen=True):
    """A node's description and status. `cluster_id` is empty outside a swarm.

    `state` is inactive, joining, connected, disconnected or locked. `missing` maps each capability that the node lacks
    to the reason. `problems` are messages, such as that another program uses a published port. `error_reason` is the
    `Reason` value for `error`, if one applies. `unsupported_limits` names the container limits that its kernel lacks,
    and `apparmor_profile` is the default profile of its containers, if any. `waiting_tasks` is a message that is set
    if tasks stay down until the node reaches a manager.
    """

    node_id: str = ""
    cluster_id: str = ""
    role: NodeRole = NodeRole.WORKER
    state: str = "inactive"
    error: str = ""
    addr: str = ""
    data_addr: str = ""
    managers: tuple[str, ...] = ()
    description: NodeDescription = NodeDescription()
    dns_addr: str = ""
    metrics_addr: str = ""
    missing: dict[str, str] = msgspec.field(default_factory=dict)
    problems: tuple[str, ...] = ()
    error_reason: str = ""
    unsupported_limits: tuple[str, ...] = ()
    apparmor_profile: str = ""
    waiting_tasks: str = ""
