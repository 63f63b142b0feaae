"""The tasks at one place of a service, as they are stored."""

from __future__ import annotations

from swarmpy.manager.store.tables import TASKS
from swarmpy.manager.store.view import View
from swarmpy.model.place import Place
from swarmpy.model.task import Task


def age_order(task: Task) -> tuple[float, str]:
    """Return the key that puts the tasks of a place in the order of their creation."""
    return (task.created_at, task.id)


def tasks_at(view: View, service_id: str, place: Place) -> list[Task]:
    """Return the tasks that hold or held a place, oldest first."""
    there = view.find(TASKS, "place", f"{service_id}/{place}")
    return sorted([task for task in there if task.iteration == place.iteration], key=age_order) if there else []
