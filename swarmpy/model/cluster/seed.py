"""The seed file, in which `swarm init` passes a new cluster's initial objects to the first manager."""

from __future__ import annotations

from typing import Final

from swarmpy.model.base import Model
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node

SEED_FILE: Final = "seed.msgpack"


class ClusterSeed(Model, frozen=True):
    """The objects that the first manager stores when it first becomes leader. It then deletes the seed file."""

    cluster: Cluster
    node: Node
