"""Warnings about requested limits that the node's kernel does not support."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.limits_request import limit_warnings, limits_document
from swarmpy.linux.cgroup_support import DESCRIPTIONS

if TYPE_CHECKING:
    from swarmpy.cli.session import Session
    from swarmpy.client import Client
    from swarmpy.model.spec.container import ContainerConfig


async def warn_of_ignored_limits(session: Session, client: Client, config: ContainerConfig) -> None:
    """Print a warning, as Docker does, for each requested limit that the node does not support."""
    requested = JsonObject(limits_document(config))
    if limit_warnings(requested, DESCRIPTIONS):  # most containers have no such limit, and need no query
        for warning in limit_warnings(requested, (await client.node.info()).unsupported_limits):
            session.warn_once(f"WARNING: {warning}")
