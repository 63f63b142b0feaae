"""Lookups of primary tasks in the store. Pure. `swarmpy.model.workload.primary` has the rule."""

from __future__ import annotations

from functools import partial

from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.workload.primary import find_primary
from swarmpy.model.workload.task import Task


def primary_task(view: StoreView, service_id: str) -> Task | None:
    """Return a service's primary; None if it has none now, or has no primary check."""
    return find_primary(view.find(TASKS, "service_id", service_id), partial(view.get, NODES))
