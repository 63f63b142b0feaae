"""The actions on nodes."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.cli.node.drain import describe_drain
from swarmpy.client import Client
from swarmpy.dashboard.actions.base import Form, Panel, ask_first
from swarmpy.model.states import Availability


async def drain(client: Client, node_id: str, form: Form) -> list[str] | Panel:
    node = await client.nodes.get(node_id)
    if panel := ask_first(form, await describe_drain(client, node, move_volumes=False), "Drain"):
        return panel
    await client.nodes.update(node, replace(node.spec, availability=Availability.DRAIN))
    return [f"Draining {node.name}"]


async def activate(client: Client, node_id: str, form: Form) -> list[str] | Panel:
    node = await client.nodes.get(node_id)
    spec = replace(node.spec, availability=Availability.ACTIVE)
    if panel := ask_first(form, await client.nodes.impact(node.id, spec), "Activate"):
        return panel
    await client.nodes.update(node, spec)
    return [f"Activated {node.name}"]
