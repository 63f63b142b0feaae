"""The address requests of tasks, services and standalone containers."""

from __future__ import annotations

from swarmpy.manager.allocator.shares import AddressUser
from swarmpy.manager.allocator.wait_queues import AddressRequest, AddressWaiterKind
from swarmpy.manager.store.tables import TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.attachment import ContainerAttachment
from swarmpy.model.service import Service
from swarmpy.model.task import Task


def task_request(service: Service | None, task: Task) -> AddressRequest:
    """Return a task's request, as that of a new slot. `service` is None if it was removed."""
    stack, name = (service.stack, service.name) if service is not None else ("", "")
    user = AddressUser(stack, name, task.place_key)
    return AddressRequest(task.id, AddressWaiterKind.TASK, user, task.service_version_id)


def vip_request(service: Service) -> AddressRequest:
    return AddressRequest(service.id, AddressWaiterKind.SERVICE, AddressUser(service.stack, service.name, service.id))


def container_request(container: ContainerAttachment) -> AddressRequest:
    return AddressRequest(container.id, AddressWaiterKind.CONTAINER, AddressUser("", "", container.id))


def is_replacement(view: StoreView, task: Task) -> bool:
    """Return whether an earlier task of the same slot has had a node."""
    return task.restarts > 0 or any(other.node_id for other in view.find(TASKS, "place", task.place_key))
