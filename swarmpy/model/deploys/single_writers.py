"""Recognition of a well-known database that must have only one writer. Pure."""

from __future__ import annotations

from collections.abc import Collection

from swarmpy.model.deploys.replaced_mounts import has_disposable_data
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import ModeKind
from swarmpy.model.storage.engines import database_mounts
from swarmpy.model.storage.mounts import is_on_one_node, is_single_replica, local_mounts, normalize_source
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
    mounts, local = database_mounts(spec, with_remote=True) if is_single_database(spec) else [], local_mounts(spec.task)
    return bool(mounts) and all(
        normalize_source(mount.source) in remote if mount in local else not is_on_one_node(mount) for mount in mounts
    )
