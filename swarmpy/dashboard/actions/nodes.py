"""The actions on nodes."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.client import Client
from swarmpy.dashboard.actions.base import Form
from swarmpy.model.states import Availability


async def set_availability(availability: Availability, client: Client, node_id: str, form: Form) -> list[str]:
    node = await client.nodes.get(node_id)
    spec = replace(node.spec, availability=availability)
    warnings = await client.nodes.impact(node.id, spec)
    await client.nodes.update(node, spec)
    return [f"{'Draining' if availability is Availability.DRAIN else 'Activated'} {node.name}", *warnings]
