"""The initial state of a cluster, as `swarm init` creates it."""

from __future__ import annotations

import os

from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.states import Availability
from swarmpy.util.clock import Clock, SystemClock
from swarmpy.worker.membership.new_cluster import NewClusterState, create_cluster_state


def new_cluster_state(clock: Clock | None = None) -> NewClusterState:
    return create_cluster_state(
        clock=clock or SystemClock(),
        random_bytes=os.urandom,
        spec=ClusterSpec(),
        availability=Availability.ACTIVE,
        hostname="m1",
        advertise_addr="127.0.0.1:2377",
        listen_addr="127.0.0.1:2377",
        node_addr="127.0.0.1",
    )
