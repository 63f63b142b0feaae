"""Checks that refuse a renamed service or volume if data would be left behind or get a second writer.

The checks apply only if the cluster has safe defaults turned on. They look at one spec at a time, so they also cover
`docker stack deploy`. The checks in `swarmpy/stack/renames.py` look at the whole stack file.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import Problem, precondition
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.store.tables import SERVICES
from swarmpy.manager.store.view import StoreView, cluster_spec
from swarmpy.manager.volumes.data_moves import replica_data, with_known_volumes
from swarmpy.manager.volumes.location import claims_by
from swarmpy.model import renames
from swarmpy.model.access import Role
from swarmpy.model.image_volumes import is_image_volume
from swarmpy.model.service import Service
from swarmpy.model.spec import STACK_LABEL, Mount, ServiceSpec
from swarmpy.model.volume_claim import VolumeClaim

SAME_DEPLOY_S: Final = 10.0
"""Docker's CLI sends a stack's services one by one. Services created this recently count as part of the same deploy."""
_PATH: Final = "task.container.mounts"


def check_renames(view: StoreView, spec: ServiceSpec, before: Service | None, deploy_id: str, now_s: float) -> None:
    """Raise FAILED_PRECONDITION if a spec looks like a rename that endangers data; see `rename_conflicts`."""
    if deploy_id:
        return  # `swarmpy stack deploy` has already checked for renames in its dry run, which sees the whole file
    others = (service for service in view.all(SERVICES) if now_s - service.created_at > SAME_DEPLOY_S)
    for problem in rename_conflicts(view, spec, before, others):
        raise precondition(problem.message)


def rename_conflicts(
    view: StoreView, spec: ServiceSpec, before: Service | None, others: Iterable[Service]
) -> Iterator[Problem]:
    """Yield why a spec looks like a rename that endangers data. `view` must include rows hidden from the caller.

    Args:
        others: the services that keep running, and are not declared in the same stack file as `spec`.
    """
    if STACK_LABEL not in spec.labels or not spec.task.container.mounts or not cluster_spec(view).has_safe_defaults:
        return
    messages = _second_writers(spec, others) if before is None else _empty_starts(view, spec, before.effective_spec)
    yield from (Problem(_PATH, message) for message in messages)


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


def _empty_starts(view: StoreView, spec: ServiceSpec, before: ServiceSpec) -> Iterator[str]:
    mounted = {mount.source for mount in spec.task.container.mounts}
    for old in (mount for mount in renames.kept_volumes(before) if mount.source not in mounted):
        for new in (mount for mount in renames.stack_volumes(spec) if renames.is_same_path(mount, old)):
            # If the service already mounted the new volume at another path, that volume lacks the old volume's data.
            is_moved = is_image_volume(old) and any(
                mount.source == new.source for mount in before.task.container.mounts
            )
            is_filled = any(claim.has_data for claim in claims_by(view, "volume", new.source))
            if new not in renames.kept_volumes(spec) or (not is_moved and (is_filled or _data_in(view, spec, new))):
                continue
            if claim := _data_in(view, before, old):
                yield (
                    f"{spec.name} would start with the {'' if is_moved else 'new, empty '}volume {new.source} at "
                    f"{new.target}, while its data is in {claim.location}: to keep the data, give the volume "
                    f"`name: {old.source}` in the file; to start empty, run `swarmpy service rm {spec.name}` first"
                )


def _data_in(view: StoreView, spec: ServiceSpec, mount: Mount) -> VolumeClaim | None:
    """Return the record of the existing data that a replica would find in `mount`; None if there is no such data."""
    task = replace(spec.task, container=replace(spec.task.container, mounts=(mount,)))
    only = replace(spec, task=task)
    implied = {other.source for other in with_known_volumes(view, only).task.container.mounts if other != mount}
    found = replica_data(view, only)
    return next((data.claim for data in found if data.claim.source not in implied), None)
