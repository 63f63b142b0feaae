"""Lookup of the services that still use a network, config or secret that is to be removed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from swarmpy.manager.access.visibility import may_see
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.spec.service_spec import TaskSpec
from swarmpy.model.states import FailureAction, TaskState, UpdateState
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.rollout_progress import stable_version
from swarmpy.model.workload.service import Service, ServiceVersion

_MAX_NAMES_SHOWN: Final = 5


def dependent_services(view: StoreView, uses: Callable[[TaskSpec], bool]) -> list[str]:
    """Return the names of the services that use a network, config or secret.

    A name has a note if the service needs the object only until its current update ends.

    Args:
        uses: returns whether a task template uses the object.
    """
    names = {s.name for s in view.all(SERVICES) if uses(s.spec.task) and not is_helper(s.name)}
    leaving: set[str] = set()
    for version in view.all(SERVICE_VERSIONS):
        service = view.get(SERVICES, version.service_id)
        if service is None or service.name in names or not uses(version.task):
            continue
        if _may_roll_back_to(service, version) or _has_desired_tasks(view, version):
            leaving.add(service.name)
    return sorted({_describe(view, name, is_leaving=name in leaving) for name in names | leaving})


def _describe(view: StoreView, name: str, *, is_leaving: bool) -> str:
    if not all(map(may_see, view.find(SERVICES, "name", name))):
        return "(of another stack)"
    return f"{name} (until its update finishes)" if is_leaving else name


def format_names(noun: str, names: Sequence[str]) -> str:
    """Format a noun and the first few names for an error message."""
    shown = ", ".join(names[:_MAX_NAMES_SHOWN]) + (", ..." if len(names) > _MAX_NAMES_SHOWN else "")
    return f"{noun if len(names) == 1 else f'{noun}s'} {shown}"


def _may_roll_back_to(service: Service, version: ServiceVersion) -> bool:
    """Return whether the service would automatically roll back to this version if its current update failed."""
    if (
        version.number == stable_version(service) != service.spec_version
    ):  # a staged rollout can return to its stable version, whatever its failure action
        return True
    # An update that the orchestrator has not seen yet has state NONE.
    is_in_progress = service.update_status.state in (UpdateState.NONE, UpdateState.UPDATING)
    is_before = service.previous_spec is not None and service.previous_spec.task == version.task
    return is_before and is_in_progress and service.update_policy.failure_action is FailureAction.ROLLBACK


def _has_desired_tasks(view: StoreView, version: ServiceVersion) -> bool:
    """Return whether any task of this version is meant to run.

    Stopping tasks do not count: they already have what they need.
    """
    return any(
        t.spec_version == version.number and t.desired_state <= TaskState.RUNNING and not t.state.is_stopped
        for t in view.find(TASKS, "service_id", version.service_id)
    )
