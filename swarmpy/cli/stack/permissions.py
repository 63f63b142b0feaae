"""Check of a stack's privileged container settings against what the cluster's nodes allow."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.model.needs import needed_permissions
from swarmpy.stack.convert import ConvertedStack
from swarmpy.stack.permissions import with_permitted
from swarmpy.stack.remarks import listed

if TYPE_CHECKING:
    from swarmpy.cli.session import Session
    from swarmpy.client import Client


async def permitted(session: Session, client: Client, desired: ConvertedStack) -> ConvertedStack:
    """Return the stack without the privileged settings that no node allows, and warn about each one removed."""
    if not any(needed_permissions(service.spec.task.container.isolation) for service in desired.services):
        return desired
    nodes = [node.description.capabilities for node in await client.nodes.list()]
    services = []
    without: dict[str, list[str]] = {}
    for service in desired.services:
        spec, sentences = with_permitted(service.spec, nodes)
        services.append(replace(service, spec=spec))
        for sentence in sentences:
            without.setdefault(sentence, []).append(spec.name)
    for sentence, names in without.items():
        session.warn(f"Warning: {listed(names)}: {sentence}")
    return replace(desired, services=services)
