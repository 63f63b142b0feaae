"""The services of a stack that may use another service's data. Pure.

An application may have its database's address in a file that the managers cannot read. Sharing a network therefore
counts as possible use.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarmpy.manager.store.tables import NETWORKS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView, services_in_stack
from swarmpy.model.networking.network import NONE
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.storage.engines import runs_only_server
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.restore_point import SavedService
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.update_defaults import is_database


def stack_services(view: StoreView, stack: str) -> list[Service]:
    services = (service for service in services_in_stack(view, stack) if not is_helper(service.name))
    return sorted(services, key=lambda service: service.name)


class DataUsers:
    def __init__(self, view: StoreView, services: Iterable[SavedService]) -> None:
        self._view, self._after = view, {service.name: service.after for service in services}
        self._dependencies: dict[str, set[str]] = {}

    def may_use(self, user: ServiceSpec, owner: Service) -> bool:
        """Return whether the tasks of a spec may change the data of a service, in its files or through its server."""
        sources = {record.source for record in owner.mounts.written}
        if user.name == owner.name or any(record.source in sources for record in mounts_of(user.task).written):
            return True
        if owner.name in self.dependencies(user.name):
            return True
        # A service does not call those that depend on it. But a database may depend on its client just to start later.
        is_upstream = user.name in self.dependencies(owner.name) and not is_database(owner.effective_spec)
        if is_upstream or runs_only_server(user):
            return False
        return bool(self._networks(user) & self._networks(owner.spec))

    def clients(self, owner: Service) -> list[Service]:
        """Return the other services, of any stack, that may change a service's data."""
        others = (
            service for service in self._view.all(SERVICES) if service.id != owner.id and not is_helper(service.name)
        )
        clients = (service for service in others if self.may_use(service.effective_spec, owner))
        return sorted(clients, key=lambda service: service.name)

    def has_running_client(self, owner: Service) -> bool:
        """Return whether a client of a service has a task that runs, or is about to."""
        tasks = (task for client in self.clients(owner) for task in self._view.find(TASKS, "service_id", client.id))
        return any(task.occupies_node or (task.is_wanted and not task.state.is_stopped) for task in tasks)

    def dependencies(self, name: str) -> set[str]:
        """Return the names of the services that a service depends on, even indirectly."""
        if name not in self._dependencies:
            reached = self._dependencies[name] = set[str]()
            unread = [name]
            while unread:
                added = set(self._after.get(unread.pop(), ())) - reached
                reached |= added
                unread += added
        return self._dependencies[name]

    def _networks(self, spec: ServiceSpec) -> set[str]:
        """Return the names of a spec's networks. A stored spec refers to them by id, and a staged spec by name."""
        rows = ((attachment.target, self._view.get(NETWORKS, attachment.target)) for attachment in spec.task.networks)
        return {target if row is None else row.name for target, row in rows} - {NONE}
