"""The refusal to add replicas to a database server that has one copy of its data. Pure."""

from __future__ import annotations

from swarmpy.errors import precondition
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.location import claims_by
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import MountType
from swarmpy.model.storage.engines import database_mounts
from swarmpy.model.storage.image_volumes import with_image_volumes
from swarmpy.model.storage.mounts import is_single_replica, normalize_source
from swarmpy.model.storage.volume_claim import source_label
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.update_defaults import is_database


def check_database_replicas(view: StoreView, service: Service, spec: ServiceSpec) -> None:
    """Raise FAILED_PRECONDITION if `spec` would start a second database, empty or on the first one's files.

    A volume for each replica, one replica per node, or an explicit volume affinity shows that the user means it.
    """
    spec, placement = with_image_volumes(spec, service.image_volumes), spec.task.placement
    is_rising = is_single_replica(service.spec) and not is_single_replica(spec) and not spec.mode.kind.is_job
    if not is_rising or placement.max_replicas == 1 or placement.volume_affinity:
        return
    mounts = database_mounts(spec) if is_database(spec) else []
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
                "set `max_replicas_per_node: 1` (--replicas-max-per-node) or `x-swarmpy.volume_affinity` "
                "(--volume-affinity)"
            )
