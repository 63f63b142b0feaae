"""Well-known databases that must have only one writer; see `manager/volumes/single_writers.py`. Pure."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import ModeKind, UpdateOrder
from swarmpy.model.storage.mount_records import database_mounts, has_disposable_data, mounts_of
from swarmpy.model.storage.mounts import is_single_replica
from swarmpy.model.workload.update_defaults import is_database


def is_single_database(spec: ServiceSpec) -> bool:
    """Return whether a service is one replica of a database whose data is not declared disposable."""
    is_single = spec.mode.kind is ModeKind.REPLICATED and is_single_replica(spec)
    return is_single and not has_disposable_data(spec) and is_database(spec)


def has_remote_database(spec: ServiceSpec, remote: Collection[str] = ()) -> bool:
    """Return whether a single database's task on another node would write to the same files.

    Args:
        remote: the sources that look local in the spec, but that a node has found on a file server.
    """
    records = database_mounts(mounts_of(spec.task).written) if is_single_database(spec) else []
    return bool(records) and all(record.is_remote or record.source in remote for record in records)


def with_one_writer(spec: ServiceSpec) -> ServiceSpec:
    """Return a single database's spec with stop-first and without a canary; the same object if nothing changes."""
    is_start_first = UpdateOrder.START_FIRST in (spec.update.order, spec.rollback.order)
    if not (is_start_first or spec.release.has_canary) or not is_single_database(spec):
        return spec
    return replace(
        spec,
        update=replace(spec.update, order=UpdateOrder.STOP_FIRST),
        rollback=replace(spec.rollback, order=UpdateOrder.STOP_FIRST),
        release=replace(spec.release, canary_tasks=0, canary_ratio=0.0, canary_weight=0.0, promote_after_s=0.0),
    )


def one_writer_note(spec: ServiceSpec) -> str:
    return (
        f"{spec.name} is a database, so it is updated with stop-first and without a canary: two servers would corrupt "
        "its files; if its data is disposable, set `x-swarmpy.volume_affinity: none` (--volume-affinity)"
    )
