"""The refusal to run several database servers on one copy of their data, or to add one that starts empty. Pure."""

from __future__ import annotations

from swarmpy.errors import precondition
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.location import claims_by
from swarmpy.manager.volumes.replica_data import gathered_mounts
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.states import ModeKind
from swarmpy.model.storage.engines import server_engine
from swarmpy.model.storage.mount_records import (
    MountRecord,
    Origin,
    Sharing,
    database_mounts,
    has_disposable_data,
    mounts_of,
)
from swarmpy.model.storage.mounts import NETWORK_FILE_SYSTEMS, is_single_replica
from swarmpy.model.storage.services.shared_volumes import peak_tasks, separate_data_edit
from swarmpy.model.storage.volume_claim import source_label
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.update_defaults import is_database


def check_database_replicas(view: StoreView, service: Service | None, spec: ServiceSpec) -> None:
    """Raise FAILED_PRECONDITION if `spec` would start a second database, empty or on the first one's files."""
    if service is not None:
        _check_scaling(view, service, service.with_volumes(spec))
    if not (records := _common_database_mounts(view, spec)):
        return
    is_deployed = service is not None and peak_tasks(service.spec) >= peak_tasks(spec)
    known = {record.source for record in _common_database_mounts(view, service.spec)} if service and is_deployed else ()
    for record in (record for record in records if record.source not in known):
        fix = f"run one replica, or give each its own volume, named `{record.source}-{{{{.Task.Slot}}}}`"
        fix = separate_data_edit(record) if record.is_on_disk else fix
        raise precondition(
            f"service {spec.name} is a database, and its {peak_tasks(spec)} replicas would corrupt the files that they "
            f"share in {source_label(record.source)}: {fix}"
        )


def _common_database_mounts(view: StoreView, spec: ServiceSpec) -> list[MountRecord]:
    """Return the mounts in which several replicas of a database server would write to the same files."""
    if spec.mode.kind is not ModeKind.REPLICATED or peak_tasks(spec) < 2 or not is_database(spec):
        return []
    if has_disposable_data(spec):
        return []
    gathered = gathered_mounts(view, spec)
    return [
        record
        for record in database_mounts(mounts_of(spec.task).written)
        if record.source in gathered
        or (record.mount.driver_options.get("type") in NETWORK_FILE_SYSTEMS and record.sharing is Sharing.ALL)
    ]


def _check_scaling(view: StoreView, service: Service, spec: ServiceSpec) -> None:
    """A volume for each replica, one replica per node, or an explicit volume affinity shows that the user means it."""
    placement = spec.task.placement
    is_rising = is_single_replica(service.spec) and not is_single_replica(spec) and not spec.mode.kind.is_job
    if not is_rising or placement.max_replicas == 1 or placement.volume_affinity:
        return
    records = database_mounts(mounts_of(spec.task).local) if is_database(spec) else []
    records = [record for record in records if not _is_unrequested_cache(spec, record)]
    claims = [claim for claim in claims_by(view, "service", service.name.casefold()) if claim.has_data]
    was_single = service.spec.mode.replicas == 1 or len({claim.slot for claim in claims}) == 1
    if not was_single or any("{{" in record.source for record in records):
        return
    directories = {claim.source for claim in claims if claim.is_local}
    for record in records:
        if record.volume or record.source in directories:
            raise precondition(
                f"service {spec.name} is a database with its data in {source_label(record.source)}, so another replica "
                "would start empty or write to the same files: keep one replica; if the servers replicate their data, "
                "set `max_replicas_per_node: 1` (--replicas-max-per-node) or `x-swarmpy.volume_affinity: prefer` "
                "(--volume-affinity)"
            )


def _is_unrequested_cache(spec: ServiceSpec, record: MountRecord) -> bool:
    """Return whether a mount is the image volume of a Redis outside a stack, which Docker's tutorials scale."""
    engine = server_engine(spec) if record.origin is Origin.IMAGE else None
    return STACK_LABEL not in spec.labels and engine is not None and bool(engine.data_path)
