"""Detection of what this node offers to containers: kernel features and host devices."""

from __future__ import annotations

import os
import platform
import re
import resource
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarmpy.errors import precondition
from swarmpy.linux import cgroup_support
from swarmpy.model.spec.service_spec import DeviceMapping, Isolation
from swarmpy.worker.oci.capabilities import capabilities_from_mask
from swarmpy.worker.oci.inputs import Device, NodeContainerFeatures

# Entries of /dev that each container has its own version of, including its console.
_PER_CONTAINER_ENTRIES: Final = frozenset({"console", "fd", "mqueue", "ptmx", "pts", "shm"})
_ALL_ACCESS: Final = "rwm"


def detect_features(arch: str, *, sys: Path = Path("/sys")) -> NodeContainerFeatures:
    """Detect this machine's container features.

    Args:
        arch: as in `uname -m`, but `arm64` for aarch64.
    """
    status = Path("/proc/self/status").read_text()
    bounding = re.search(r"^CapBnd:\s*([0-9a-f]+)$", status, re.MULTILINE)
    cgroup = sys / "fs/cgroup"
    unified = (cgroup / "cgroup.controllers").exists()
    return NodeContainerFeatures(
        arch=arch,
        unified=unified,
        seccomp=re.search(r"^Seccomp:", status, re.MULTILINE) is not None,
        swap_limit=_supports_swap_limit(cgroup, unified=unified),
        unsupported_limits=cgroup_support.unsupported_limits(cgroup),
        capabilities=capabilities_from_mask(int(bounding[1], 16)) if bounding else frozenset(),
        kernel=platform.release(),
        open_files=resource.getrlimit(resource.RLIMIT_NOFILE)[1],
        # Hide thermal throttle counters, a side channel that reveals other activity on the machine.
        hidden=tuple(sorted(map(str, sys.glob("devices/system/cpu/cpu[0-9]*/thermal_throttle")))),
    )


def _supports_swap_limit(cgroup: Path, *, unified: bool) -> bool:
    if unified:
        return any(cgroup.glob("*/memory.swap.max"))
    return (cgroup / "memory" / "memory.memsw.limit_in_bytes").exists()


def find_devices(isolation: Isolation) -> tuple[Device, ...]:
    """Return a container's requested devices, one per path. A privileged container gets all host devices.

    Raises:
        SwarmError: FAILED_PRECONDITION if a device does not exist on this node.
    """
    found = {device.path: device for device in _all_host_devices()} if isolation.privileged else {}
    for mapping in isolation.devices:
        found.update({device.path: device for device in _resolve_mapping(mapping)})
    return tuple(found.values())


def _all_host_devices() -> Iterator[Device]:
    for entry in sorted(Path("/dev").iterdir()):
        if entry.name not in _PER_CONTAINER_ENTRIES:
            yield from _walk_devices(entry, str(entry), _ALL_ACCESS)


def _resolve_mapping(mapping: DeviceMapping) -> list[Device]:
    """Return the device or directory of devices that a mapping refers to. Its source may be a symlink."""
    source, target = Path(os.path.realpath(mapping.source)), mapping.target or mapping.source
    if not source.exists():
        raise precondition(f"this node has no device {mapping.source}")
    found = list(_walk_devices(source, target, mapping.access))
    if not found:
        raise precondition(f"{mapping.source} on this node is neither a device nor a directory that contains devices")
    return found


def _walk_devices(path: Path, target: str, access: str) -> Iterator[Device]:
    """Yield the device at `path`, or all devices below it, skipping symlinks and entries that disappear."""
    try:
        info = path.lstat()
        children = sorted(path.iterdir()) if stat.S_ISDIR(info.st_mode) else []
    except OSError:
        return
    for entry in children:
        yield from _walk_devices(entry, f"{target}/{entry.name}", access)
    kind = "c" if stat.S_ISCHR(info.st_mode) else "b" if stat.S_ISBLK(info.st_mode) else ""
    if kind:
        yield Device(
            path=target,
            kind=kind,
            major=os.major(info.st_rdev),
            minor=os.minor(info.st_rdev),
            mode=stat.S_IMODE(info.st_mode),
            uid=info.st_uid,
            gid=info.st_gid,
            access=access,
        )
