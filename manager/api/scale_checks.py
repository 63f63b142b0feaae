"""The refusal to run several database servers on one copy of their data, or to add one that starts empty. Pure."""

from __future__ import annotations

from swarmpy.errors import precondition
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.location import claims_by
from swarmpy.manager.volumes.replica_data import gathered_mounts
from swarmpy.model.deploys.replaced_mounts import has_disposable_data
from swarmpy.model.placement.shared_volumes import peak_tasks, separate_data_edit
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount, ServiceSpec
from swarmpy.model.states import ModeKind, MountType
from swarmpy.model.storage.engines import database_mounts, server_engine
from swarmpy.model.storage.image_volumes import is_image_volume
from swarmpy.model.storage.mounts import NETWORK_FILE_SYSTEMS, is_single_replica, local_mounts, normalize_source
from swarmpy.model.storage.volume_claim import source_label
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.update_defaults import is_database


def check_database_replicas(view: StoreView, service: Service | None, spec: ServiceSpec) -> None:
    """Raise FAILED_PRECONDITION if `spec` would start a second database, empty or on the first one's files."""
    if service is not None:
        _check_scaling(view, service, service.with_volumes(spec))
    if not (mounts := _common_database_mounts(view, spec)):
        return
    is_deployed = service is not None and peak_tasks(service.spec) >= peak_tasks(spec)
    known = {mount.source for mount in _common_database_mounts(view, service.spec)} if service and is_deployed else ()
    for mount in (mount for mount in mounts if mount.source not in known):
        fix = f"run one replica, or give each its own volume, named `{mount.source}-{{{{.Task.Slot}}}}`"
        fix = separate_data_edit(mount) if mount in local_mounts(spec.task) else fix
        raise precondition(
            f"service {spec.name} is a database, and its {peak_tasks(spec)} replicas would corrupt the files that they "
            f"share in {source_label(mount.source)}: {fix}"
        )


def _common_database_mounts(view: StoreView, spec: ServiceSpec) -> list[Mount]:
    """Return the mounts in which several replicas of a database server would write to the same files."""
    if spec.mode.kind is not ModeKind.REPLICATED or peak_tasks(spec) < 2 or not is_database(spec):
        return []
    if has_disposable_data(spec):
        return []
    gathered = gathered_mounts(view, spec)
    return [
        mount
        for mount in database_mounts(spec, with_remote=True)
        if normalize_source(mount.source) in gathered
        or (mount.driver_options.get("type") in NETWORK_FILE_SYSTEMS and "{{" not in mount.source)
    ]


def _check_scaling(view: StoreView, service: Service, spec: ServiceSpec) -> None:
    """A volume for each replica, one replica per node, or an explicit volume affinity shows that the user means it."""
    placement = spec.task.placement
    is_rising = is_single_replica(service.spec) and not is_single_replica(spec) and not spec.mode.kind.is_job
    if not is_rising or placement.max_replicas == 1 or placement.volume_affinity:
        return
    mounts = database_mounts(spec) if is_database(spec) else []
    mounts = [mount for mount in mounts if not _is_unrequested_cache(spec, mount)]
    claims = [claim for claim in claims_by(view, "service", service.name.casefold()) if claim.has_data]
    was_single = service.spec.mode.replicas == 1 or len({claim.slot for claim in claims}) == 1
    if not was_single or any("{{" in mount.source for mount in mounts):
        return
    directories = {claim.source for claim in claims if claim.is_local}
    for mount in mounts:
        if mount.type is MountType.VOLUME or normalize_source(mount.source) in directories:
            raise precondition(
                f"service {spec.name} is a database with its data in {source_label(mount.source)}, so another replica "
                "would start empty or write to the same files: keep one replica; if the servers replicate their data, "
                "set `max_replicas_per_node: 1` (--replicas-max-per-node) or `x-swarmpy.volume_affinity: prefer` "
                "(--volume-affinity)"
            )


def _is_unrequested_cache(spec: ServiceSpec, mount: Mount) -> bool:
    """Return whether a mount is the image volume of a Redis outside a stack, which Docker's tutorials scale."""
    engine = server_engine(spec)
    return STACK_LABEL not in spec.labels and is_image_volume(mount) and engine is not None and bool(engine.data_path)
