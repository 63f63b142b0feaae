"""Classification of a task template's mounts: which hold persistent data, and whether that data is local to a node."""

from __future__ import annotations

import posixpath
from collections.abc import Collection
from typing import Final

from swarmpy.model.spec.service_spec import Mount, ServiceSpec, TaskSpec
from swarmpy.model.states import MountType, VolumeAffinity
from swarmpy.model.storage.volume import LOCAL

NETWORK_FILE_SYSTEMS: Final = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "9p", "virtiofs"}
    | {"beegfs", "ceph", "ceph-fuse", "gfs2", "glusterfs", "gpfs", "lustre", "ocfs2"}
    | {"juicefs", "rclone", "s3fs", "seaweedfs", "sshfs"}
)
"""Types of file systems that several nodes can mount at once."""
PLACEHOLDER_FILES: Final = (
    ".gitkeep",
    ".gitignore",
    ".gitattributes",
    ".dockerignore",
    ".keep",
    ".placeholder",
    ".empty",
)
"""Placeholder files whose only purpose is to keep an empty directory in a repository."""
_HOST_SETTINGS: Final = (
    *("/etc/localtime/", "/etc/timezone/", "/etc/hosts/", "/etc/resolv.conf/", "/etc/machine-id/"),
    *("/etc/passwd/", "/etc/group/", "/etc/ssl/certs/", "/usr/share/zoneinfo/", "/lib/modules/", "/usr/lib/modules/"),
)
_SYSTEM_TREES: Final = ("/dev/", "/proc/", "/sys/", "/run/", "/var/run/", "/var/log/", "/var/lib/docker/containers/")
_SYSTEM_DIRECTORIES: Final = frozenset(
    {"/", "/boot", "/etc", "/lib", "/usr", "/usr/bin", "/usr/lib", "/var", "/var/lib"}
    | {"/tmp", "/tmp/.X11-unix", "/var/tmp", "/var/lib/docker", "/var/lib/docker/volumes"}
)
"""Directories that belong to the system, although an application may have its data in a directory below them."""


def normalize_path(path: str) -> str:
    """Return a mount's path in the form in which the node compares it: absolute, and without a trailing slash."""
    return posixpath.normpath(f"/{path.lstrip('/')}")


def normalize_source(source: str) -> str:
    """Return a mount's source in the form in which claims have it, so that `/srv/db/` and `/srv/db` are the same."""
    return normalize_path(source) if source.startswith("/") else source


def node_directory(mount: Mount) -> str:
    """Return the node's path behind a bind mount, or behind a volume with the option `bind`; otherwise empty."""
    if mount.type is MountType.BIND:
        return normalize_path(mount.source)
    options, device = mount.driver_options.get("o", "").split(","), mount.driver_options.get("device", "")
    is_bound = mount.driver in ("", LOCAL) and device.startswith("/") and ("bind" in options or "rbind" in options)
    return normalize_path(device) if is_bound else ""


def is_host_setting(source: str) -> bool:
    """Return whether a mount's source is a setting of every node, which containers only read even without `:ro`."""
    return f"{source}/".startswith(_HOST_SETTINGS)


def is_system_path(source: str) -> bool:
    """Return whether a mount's source belongs to the node's operating system, and so has no application's data."""
    path = posixpath.normpath(source)
    is_in_tree = f"{path}/".startswith(_SYSTEM_TREES) and not path.startswith("/run/media/")  # removable disks
    return is_in_tree or path in _SYSTEM_DIRECTORIES or is_host_setting(path)


def writable_mounts(task: TaskSpec) -> list[Mount]:
    """Return the named volumes and bind mounts that a task can write to, wherever their data is.

    Anonymous volumes are private to one task, and sockets and the node's settings hold no data, so they do not count.
    """
    return [
        mount
        for mount in task.container.mounts
        if mount.source
        and not mount.read_only
        and not is_host_setting(mount.source)
        and (mount.type is MountType.VOLUME or (mount.type is MountType.BIND and not mount.source.endswith(".sock")))
    ]


def local_mounts(task: TaskSpec) -> list[Mount]:
    """Return the writable mounts whose data, judging by the spec alone, stays behind when the task changes nodes."""
    return [mount for mount in writable_mounts(task) if mount.type is MountType.BIND or _is_local_volume(mount)]


def is_on_one_node(mount: Mount) -> bool:
    """Return whether a mount is a named volume whose files are visible on only one node, judging by the spec alone."""
    is_in_memory = mount.driver in ("", LOCAL) and mount.driver_options.get("type") == "tmpfs"
    return mount.type is MountType.VOLUME and bool(mount.source) and (is_in_memory or _is_local_volume(mount))


def is_per_task(mount: Mount) -> bool:
    """Return whether a mount's source contains the task's ID or name, so that a replacement task cannot reuse it."""
    return ".Task.ID" in mount.source or ".Task.Name" in mount.source


def backed_up_mounts(task: TaskSpec) -> list[Mount]:
    """Return the mounts that a backup policy covers: local volumes whose data is in the node's state directory."""
    return [mount for mount in local_mounts(task) if mount.type is MountType.VOLUME and not mount.driver_options]


def is_per_slot(mount: Mount) -> bool:
    """Return whether the mount is a per-slot volume, one whose name contains `.Task.Slot`."""
    return mount.type is MountType.VOLUME and ".Task.Slot" in mount.source


def requires_its_node(task: TaskSpec, mount: Mount, *, has_backups: bool) -> bool:
    """Return whether a task must wait for the node that has this local mount's data, instead of starting elsewhere."""
    setting = task.placement.volume_affinity
    return setting is VolumeAffinity.REQUIRE or (not setting and (has_backups or is_per_slot(mount)))


def is_kept_by_default(spec: ServiceSpec, mount: Mount, directories: Collection[str] = ()) -> bool:
    """Return whether a service waits for the node that has this local mount's data, without having asked for that.

    This is true for a single replica, which has the only copy. With more replicas, the data is assumed to be a cache.

    Args:
        directories: the bind mount sources that are known to be directories on a node's own disk.
    """
    has_data = mount.type is MountType.VOLUME or normalize_source(mount.source) in directories
    return is_single_replica(spec) and has_data and not spec.task.placement.volume_affinity


def is_single_replica(spec: ServiceSpec) -> bool:
    scaled = spec.autoscaling.max_replicas if spec.autoscaling is not None else 0
    return not spec.mode.kind.is_global and max(spec.mode.replicas, spec.mode.total_completions, scaled) <= 1


def is_local_device(file_system: str, device: str) -> bool:
    """Return whether a device belongs to the node; file servers are written `host:/path` or `//host/share`."""
    return file_system not in NETWORK_FILE_SYSTEMS and device.startswith("/") and not device.startswith("//")


def _is_local_volume(mount: Mount) -> bool:
    options = mount.driver_options
    return mount.driver in ("", LOCAL) and is_local_device(options.get("type", ""), options.get("device", "/"))
