"""The dashboard action that cancels an operation."""

from __future__ import annotations

from swarmpy.client import Client
from swarmpy.dashboard.actions.base import Form


async def cancel(client: Client, _: str, form: Form) -> list[str]:
    """Cancel an operation. Its id comes from the form instead of the URL path, because it may contain a slash."""
    return [f"Canceling {(await client.operations.cancel(form.get('id', ''))).label}"]
