"""The paths and devices in mounts: their normal form, and those of the system. See `mount_records.py` for mounts."""

from __future__ import annotations

import posixpath
from typing import Final

from swarmpy.model.spec.service_spec import ServiceSpec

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


def is_host_setting(source: str) -> bool:
    """Return whether a mount's source is a setting of every node, which containers only read even without `:ro`."""
    return f"{source}/".startswith(_HOST_SETTINGS)


def is_system_path(source: str) -> bool:
    """Return whether a mount's source belongs to the node's operating system, and so has no application's data."""
    path = posixpath.normpath(source)
    is_in_tree = f"{path}/".startswith(_SYSTEM_TREES) and not path.startswith("/run/media/")  # removable disks
    return is_in_tree or path in _SYSTEM_DIRECTORIES or is_host_setting(path)


def is_single_replica(spec: ServiceSpec) -> bool:
    scaled = spec.autoscaling.max_replicas if spec.autoscaling is not None else 0
    return not spec.mode.kind.is_global and max(spec.mode.replicas, spec.mode.total_completions, scaled) <= 1


def is_local_device(file_system: str, device: str) -> bool:
    """Return whether a device belongs to the node; file servers are written `host:/path` or `//host/share`."""
    return file_system not in NETWORK_FILE_SYSTEMS and device.startswith("/") and not device.startswith("//")
