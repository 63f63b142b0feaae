"""Legacy volumes: the named volumes that release 0.5.0 added to a spec for its image's `VOLUME` paths. No I/O.

Later releases have the managers provide these volumes, as "image volumes". A legacy volume has the same name as the
corresponding image volume, and thus the same data.

A deployed service keeps its legacy volumes, so that an upgrade restarts nothing.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.backup_policy import BackupMode
from swarmpy.model.engines import is_scratch
from swarmpy.model.image_volumes import (
    for_one_replica,
    inherited_paths,
    own_volumes,
    uncovering_paths,
    with_image_volumes,
)
from swarmpy.model.mounts import is_single_replica
from swarmpy.model.spec import ServiceSpec


def keep_legacy_volumes(spec: ServiceSpec, deployed: ServiceSpec, *, nodes_decide: bool) -> ServiceSpec:
    """Return the spec with the volumes that release 0.5.0 added to the deployed service for its `VOLUME` paths.

    If the image changes, legacy volumes that hold no lasting data, such as those for temporary files, are dropped.

    No legacy volume is kept in two cases:
    - The service has several replicas, which would share the volume.
    - The service is backed up by a dump, which allows only one named volume, and `nodes_decide` is set. That flag means
      that the nodes report `VOLUME` paths, so the managers provide the same volumes without an entry in the spec.
    """
    has_dump = spec.backup is not None and spec.backup.mode is BackupMode.DUMP
    if not is_single_replica(spec) or (has_dump and nodes_decide):
        return spec
    paths = set(inherited_paths(spec, own_volumes(deployed)))
    if spec.task.container.image != deployed.task.container.image:
        paths = {path for path in paths if not is_scratch(path)} - (
            uncovering_paths(spec.task) if nodes_decide else set()
        )
    mounted = with_image_volumes(spec, paths)
    return spec if mounted is spec else replace(spec, task=for_one_replica(mounted.task, 1))
