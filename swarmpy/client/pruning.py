"""Removal of a node's stopped containers and unused networks."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.container import Container
from swarmpy.model.spec.labels import PruneFilter
from swarmpy.util.suppress import suppress_code

if TYPE_CHECKING:
    from swarmpy.client.containers import Containers
    from swarmpy.client.local_networks import LocalNetworks


async def prune_containers(
    containers: Containers, selection: PruneFilter, *, is_visible: Callable[[Mapping[str, str]], bool] | None = None
) -> tuple[list[Container], list[SwarmError]]:
    """Remove the selected stopped containers. Return those removed, with their sizes, and the errors.

    A container that has meanwhile been removed is skipped; one that has been started gives FAILED_PRECONDITION.

    Args:
        is_visible: restricts the removal to containers whose labels it accepts.
    """
    removed, errors = [], []
    for container in await containers.list(every=True, sizes=True):
        labels = container.config.task.container.labels
        is_selected = container.is_left_over and selection.takes(labels, container.created_at)
        if not is_selected or (is_visible is not None and not is_visible(labels)):
            continue
        try:
            await containers.remove(container.id)
        except SwarmError as error:
            if error.code is not Code.NOT_FOUND:
                errors.append(error)
        else:
            removed.append(container)
    return removed, errors


async def prune_local_networks(networks: LocalNetworks, selection: PruneFilter) -> list[str]:
    """Remove the selected node-local networks that no running container uses, and return their names."""
    removed = []
    for network in (await networks.known()).networks:
        if network.spec.config_only or not selection.takes(network.spec.labels, network.created_at):
            continue
        with suppress_code(Code.FAILED_PRECONDITION, Code.NOT_FOUND):  # in use, or already removed
            await networks.remove(network.id)
            removed.append(network.name)
    return removed
