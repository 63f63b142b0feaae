"""Readers for the shapes in which earlier releases stored rows. Stored data of every release must open.

    stored by    shape                                                 reader
    up to 0.2.0  a task status with texts, but no `Reason`             `status_reason`
    0.5.0        named volumes in a spec, for the image's `VOLUME`s    `legacy_volumes`
    up to 0.6.0  a network's IPv6 setting only in the raw API request  `ipv6_choice`
    up to 0.6.0  a node that is down, without an absence record        `node_absence`

The rows are not rewritten. A changed spec would restart tasks, nodes store statuses and networks too, and a snapshot
can bring an old row back at any time. A legacy volume has the name of today's image volume, and thus the same data.

"Change what is stored" in docs/contributing/recipes.md lists the readers of old files, backups and running processes.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.model.cluster.node import Node, NodeAbsence
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.backup_policy import BackupMode
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount, ServiceSpec
from swarmpy.model.storage.engines import is_temporary
from swarmpy.model.storage.image_volumes import (
    for_one_replica,
    inherited_paths,
    uncovering_paths,
    volume_name,
    with_image_volumes,
)
from swarmpy.model.storage.mounts import is_single_replica, normalize_path
from swarmpy.reasons import Reason

# Do not reword the phrases: they are those of the stored texts, whatever today's messages say.
_START_ERRORS: Final = {
    "command not found": Reason.COMMAND_NOT_FOUND,
    "its interpreter or loader is not in the image": Reason.INTERPRETER_NOT_FOUND,
    "is not executable": Reason.COMMAND_NOT_EXECUTABLE,
    "is for another platform": Reason.EXEC_FORMAT,
}


def status_reason(error: str, not_ready_reason: str) -> Reason:
    """Return the reason of a stored task status with these texts. Use it only if the status has no reason."""
    if error.startswith("out of memory:"):
        return Reason.OUT_OF_MEMORY
    if (error or not_ready_reason).startswith("unhealthy: "):
        return Reason.UNHEALTHY
    if not_ready_reason.endswith("another task here still has it"):
        return Reason.HELD_BY_OTHER_TASK
    return next((reason for phrase, reason in _START_ERRORS.items() if phrase in error), Reason.NONE)


def ipv6_choice(spec: NetworkSpec) -> bool | None:
    """Return the user's IPv6 setting for a network."""
    return True if spec.ipv6 is None and '"EnableIPv6": true' in spec.given else spec.ipv6


def node_absence(node: Node) -> NodeAbsence | None:
    """Return the absence record of a node that is down; None for other nodes.

    If the node has no such record, it is derived from the node's last update.
    """
    if not node.is_down:
        return None
    return node.absence or NodeAbsence(since=node.updated_at)


def legacy_volumes(spec: ServiceSpec) -> dict[str, Mount]:
    """Return the volumes that release 0.5.0 added to a spec for its image's `VOLUME` paths, by path."""
    stack = spec.labels.get(STACK_LABEL, "")
    mounts = (
        (normalize_path(mount.target), mount) for mount in spec.task.container.mounts if STACK_LABEL in mount.labels
    )
    return {path: mount for path, mount in mounts if mount.source == volume_name(stack, spec.name, path)}


def keep_legacy_volumes(spec: ServiceSpec, deployed: ServiceSpec) -> ServiceSpec:
    """Return the spec with the legacy volumes of the deployed service, so that a deploy restarts nothing.

    If the image changes, legacy volumes that hold no lasting data, such as those for temporary files, are dropped.

    No legacy volume is kept in two cases:
    - The service has several replicas, which would share the volume.
    - The service is backed up by a dump, which allows only one named volume. The managers provide
      the same volumes without an entry in the spec.
    """
    has_dump = spec.backup is not None and spec.backup.mode is BackupMode.DUMP
    if not is_single_replica(spec) or has_dump:
        return spec
    paths = set(inherited_paths(spec, legacy_volumes(deployed)))
    if spec.task.container.image != deployed.task.container.image:
        paths = {path for path in paths if not is_temporary(path)} - uncovering_paths(spec.task)
    mounted = with_image_volumes(spec, paths)
    return spec if mounted is spec else replace(spec, task=for_one_replica(mounted.task, 1))


def dropped_legacy_paths(spec: ServiceSpec, before: ServiceSpec) -> list[str]:
    """Return the paths of the legacy volumes with data that `spec` lacks. They must be kept as image volumes."""
    dropped = legacy_volumes(before).keys() - legacy_volumes(spec).keys() - uncovering_paths(spec.task)
    paths = sorted(path for path in dropped if not is_temporary(path))
    return [] if with_image_volumes(spec, paths) is spec else paths
