"""A service's task counts, as the API returns them."""

from __future__ import annotations

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.manager.access.visibility import unfiltered
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.service import Service
from swarmpy.model.task_counts import count_tasks


def service_status(view: StoreView, service: Service) -> pb.ServiceStatus:
    view = unfiltered(view)  # whoever sees the service sees its tasks
    tasks = view.find(TASKS, "service_id", service.id)
    counts = count_tasks(service, tasks, lambda node_id: view.get(NODES, node_id), lambda: view.all(NODES))
    return pb.ServiceStatus(
        desired=counts.desired, running=counts.running, ready=counts.ready, completed=counts.completed
    )
