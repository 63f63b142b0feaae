"""Checks that refuse a spec if data would be hidden (see `hidden_data.py`), split, get a second writer, or
gather running replicas on one node.

The checks look at one spec at a time, so they also cover `docker stack deploy`. Those in `renames.py` and `sharing.py`
look at the whole stack file.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final

from swarmpy.errors import Problem, precondition
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.checks.hidden_data import hidden_data_problems
from swarmpy.manager.volumes.location import claims_by
from swarmpy.model.access.users import Role
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.storage.changes import renames
from swarmpy.model.storage.mount_records import database_mounts, mounts_of
from swarmpy.model.storage.services import colocation
from swarmpy.model.storage.services.shared_volumes import (
    LOCAL_PATHS_LABEL,
    can_run_on,
    listed_in,
    shareable_volumes,
    split_volume_problem,
    split_volumes,
)
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.update_defaults import is_database

SAME_DEPLOY_S: Final = 10.0
"""Docker's CLI sends a stack's services one by one. Services created this recently count as part of the same deploy."""
_PATH: Final = "task.container.mounts"


def check_renames(
    view: StoreView,
    spec: ServiceSpec,
    before: Service | None,
    deploy_id: str,
    now_s: float,
    empty_directories: Collection[str] = (),
) -> None:
    """Raise FAILED_PRECONDITION if a spec looks like a rename that endangers data; see `rename_conflicts`."""
    if deploy_id:
        return  # `swarmpy stack deploy` has already checked for renames in its dry run, which sees the whole file
    others = (service for service in view.all(SERVICES) if now_s - service.created_at > SAME_DEPLOY_S)
    for problem in rename_conflicts(view, spec, before, others, empty_directories):
        raise precondition(problem.message)
    _check_split_volumes(view, spec, before)
    _check_collapse(view, spec, before)


def _check_split_volumes(view: StoreView, spec: ServiceSpec, before: Service | None) -> None:
    """Refuse a service that starts to mount another's volume, but would get a new one on another node."""
    stack, nodes = spec.labels.get(STACK_LABEL, ""), view.all(NODES)
    for volume in sorted(set(shareable_volumes(spec)).difference(shareable_volumes(before.spec) if before else ())):
        with_data = {claim.node_id for claim in claims_by(view, "volume", volume) if claim.has_data}
        if any(node.id in with_data and can_run_on(spec, node) for node in nodes):
            continue
        for other in view.find(SERVICES, "volume", volume):
            if other.stack == stack and not is_helper(other.name) and volume in split_volumes(spec, other.spec, nodes):
                raise precondition(f"service {spec.name} {split_volume_problem(volume, other.name)}")


def _check_collapse(view: StoreView, spec: ServiceSpec, before: Service | None) -> None:
    """Refuse a spec that would move running replicas from several nodes to one: its own, or those of its stack."""
    stack, nodes = spec.labels.get(STACK_LABEL, ""), view.all(NODES)
    spec = spec if before is None else before.with_volumes(spec)
    users = {user.name: user for volume in shareable_volumes(spec) for user in view.find(SERVICES, "volume", volume)}
    users |= {} if before is None else {before.name: before}
    old = [user.effective_spec for user in users.values() if user.stack == stack]
    others = [user.effective_spec for user in users.values() if user.stack != stack]
    new = [spec, *(other for other in old if other.name != spec.name)]
    for held, source in colocation.newly_held(old, new, others, listed_in(spec, LOCAL_PATHS_LABEL), nodes):
        tasks = {name: view.find(TASKS, "service_id", user.id) for name, user in users.items()}
        placed = {name: {task.node_id for task in own if task.is_wanted} - {""} for name, own in tasks.items()}
        if problem := colocation.collapse_problem(held, source, [*new, *others], placed, nodes):
            raise precondition(f"service {held.name} {problem}")


def rename_conflicts(
    view: StoreView,
    spec: ServiceSpec,
    before: Service | None,
    others: Iterable[Service],
    empty_directories: Collection[str],
) -> Iterator[Problem]:
    """Yield why a spec looks like a rename that endangers data. `view` must include rows hidden from the caller.

    Args:
        others: the services that keep running, and are not declared in the same stack file as `spec`.
        empty_directories: see `hidden_data_problems`.
    """
    yield from hidden_data_problems(view, spec, before, empty_directories)
    if before is None and STACK_LABEL in spec.labels and spec.task.container.mounts:
        yield from (Problem(_PATH, message) for message in _second_writers(spec, others))


def _second_writers(spec: ServiceSpec, others: Iterable[Service]) -> Iterator[str]:
    caller = current_caller()
    # Compare only with stacks that the caller may deploy. Otherwise the error would let the caller confirm a guess
    # about another stack's environment variables.
    for other in (other for other in others if other.stack and caller.may(Role.DEPLOYER, other.stack)):
        if volume := renames.twin_volume(other.spec, spec):
            fix = "if the service was renamed, deploy with --prune"
            if other.stack != spec.labels[STACK_LABEL]:
                fix = f"if the stack was renamed, run `swarmpy stack rm {other.stack}` first"
            yield (
                f"{spec.name} would be a second writer of volume {volume}, beside {other.name}, which has the same "
                f"image and settings: {fix}; if both are meant to run, tell them apart with an environment variable"
            )
        elif volume := _database_volume(other.spec, spec):
            yield (
                f"{spec.name} would be a second database server on volume {volume}, beside {other.name}, and could "
                "corrupt its data: give the volume another `name`; if the two run on different nodes, set "
                "`x-swarmpy.volume_affinity: require`"
            )


def _database_volume(old: ServiceSpec, new: ServiceSpec) -> str:
    """Return the volume in which two stacks would run one kind of database server, whatever their variables; or ""."""
    if old.labels.get(STACK_LABEL) == new.labels[STACK_LABEL] or new.task.placement.volume_affinity:
        return ""
    if not (is_database(old) and is_database(new) and renames.has_same_image(old, new)):
        return ""
    data = [record.mount for record in database_mounts(mounts_of(old.task).local) if record.volume]
    shared = (mount for mount in renames.contested_mounts(old, new) if mount in data)
    return next((mount.source for mount in shared if renames.is_taken_over(mount, old, new, is_same_file=False)), "")
