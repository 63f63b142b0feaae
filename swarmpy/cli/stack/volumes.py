"""Checks of a stack's volumes before a deploy changes anything."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.errors import Code, SwarmError
from swarmpy.model.mounts import writable_mounts
from swarmpy.stack.plan import DeployAction, DeployStep
from swarmpy.stack.volume_switch import check_no_switch

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.service import Service
    from swarmpy.stack.convert import ConvertedStack


async def check_volumes(client: Client, name: str, desired: ConvertedStack, existing: Sequence[Service]) -> None:
    """Raise FAILED_PRECONDITION if a repeated declaration would switch the stack to another volume."""
    if not desired.ambiguous_volumes:
        return
    try:
        on_node = await client.volumes.list()
    except SwarmError as error:
        if error.code is not Code.FAILED_PRECONDITION:
            raise
        on_node = []  # this node runs no containers
    specs, deployed = [one.spec for one in desired.services], [one.spec for one in existing]
    check_no_switch(name, desired.ambiguous_volumes, specs, deployed, on_node)


async def data_warnings(client: Client, steps: Sequence[DeployStep]) -> list[str]:
    """Return the managers' warnings about what the steps of a deploy would mean for the services' data."""
    warnings: list[str] = []
    for step in steps:
        if step.spec is None or step.action not in (DeployAction.CREATE, DeployAction.UPDATE):
            continue
        if writable_mounts(step.spec.task) or (step.service is not None and writable_mounts(step.service.spec.task)):
            try:
                check = await client.services.check(step.spec)
            except SwarmError as error:
                if error.code is not Code.NOT_SUPPORTED:
                    raise
                return []  # the managers run 0.2.0
            warnings += (f"{step.name}: {warning}" for warning in check.warnings)
    return warnings
