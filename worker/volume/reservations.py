"""The volumes that services need even while they have no container, and that a prune must therefore skip."""

from __future__ import annotations

from collections.abc import Callable

from swarmpy.model.networking.endpoints import EndpointsUpdate


class VolumeReservations:
    """Follows the managers' endpoint updates, as a `KernelEndpointState`."""

    busy: frozenset[str] = frozenset()

    def __init__(self) -> None:
        self.applied = 0
        self._by_service: dict[str, tuple[str, ...]] = {}

    def patterns(self) -> list[str] | None:
        """Return glob patterns for the volumes' names, or None until a manager has sent all services."""
        return [pattern for volumes in self._by_service.values() for pattern in volumes] if self.applied else None

    def reset(self, on_applied: Callable[[], None]) -> None:
        self.applied = 0

    def apply_update(self, update: EndpointsUpdate) -> None:
        """Apply an update. A complete one with revision 0 leaves out the services, which are then unknown again."""
        if update.complete:
            self._by_service = {}
        elif not 0 < self.applied <= update.revision:
            return
        for service_id in update.removed_services:
            self._by_service.pop(service_id, None)
        self._by_service.update((service.service_id, service.volumes) for service in update.services)
        self.applied = update.revision

    def set_unreachable_nodes(self, node_ids: frozenset[str]) -> None:
        """Do nothing: a service needs its volumes wherever its tasks are."""
