"""Spec validation: pure functions that return all problems at once, each with its field path.

A known field that has no effect in this release is rejected ("not supported yet"), never ignored.
"""

from __future__ import annotations

from swarmpy.model.validate.cluster import validate_cluster_spec, validate_node_spec
from swarmpy.model.validate.config import validate_config_spec, validate_secret_spec
from swarmpy.model.validate.network import validate_local_network, validate_network_spec
from swarmpy.model.validate.service import validate_service
from swarmpy.model.validate.standalone import validate_container

__all__ = [
    "validate_cluster_spec",
    "validate_config_spec",
    "validate_container",
    "validate_local_network",
    "validate_network_spec",
    "validate_node_spec",
    "validate_secret_spec",
    "validate_service",
]
