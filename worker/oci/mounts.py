"""The mounts of a container's OCI spec: the default kernel file systems, followed by the service's mounts."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Sequence
from typing import Any, Final

from swarmpy.model.spec.service_spec import DEFAULT_ISOLATION, SHM_BYTES, Isolation
from swarmpy.model.states import NamespaceMode
from swarmpy.worker.oci.inputs import BindMountSpec, TmpfsMountSpec

_MASKED: Final = (
    *("/proc/acpi", "/proc/asound", "/proc/interrupts", "/proc/kcore", "/proc/keys", "/proc/latency_stats"),
    *("/proc/sched_debug", "/proc/scsi", "/proc/timer_list", "/proc/timer_stats"),
    *("/sys/devices/virtual/powercap", "/sys/firmware"),
)
_READ_ONLY: Final = ("/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger")
_SHM: Final = "/dev/shm"


def masked_paths(hidden: Iterable[str], *, privileged: bool) -> list[str]:
    """Return the paths to mask: host hardware, keys, kernel memory and the node-specific `hidden` paths."""
    return [] if privileged else [*_MASKED, *hidden]


def read_only_paths(*, privileged: bool) -> list[str]:
    """Return the paths to make read-only because the kernel does not namespace them."""
    return [] if privileged else list(_READ_ONLY)


def build_mounts(
    wanted: Sequence[BindMountSpec | TmpfsMountSpec], isolation: Isolation = DEFAULT_ISOLATION, *, has_rro: bool = False
) -> list[dict[str, Any]]:
    """Return the spec's `mounts`, parents first. A requested mount replaces a default one at the same path.

    Args:
        has_rro: whether the kernel and the runtime support recursive read-only mounts.
    """
    defaults = (*_kernel_mounts(privileged=isolation.privileged), *_shm_mounts(isolation))
    has_own_dev = any(
        _normalize_path(mount.target) == "/dev" for mount in wanted
    )  # a user's own /dev may lack the default mount points
    chosen = {
        mount["destination"]: mount
        for mount in defaults
        if not (has_own_dev and mount["destination"].startswith("/dev/"))
    }
    for mount in wanted:
        entry = _bind_mount(mount, supports_rro=has_rro) if isinstance(mount, BindMountSpec) else _tmpfs_mount(mount)
        chosen.pop(entry["destination"], None)
        chosen[entry["destination"]] = entry
    return sorted(
        chosen.values(), key=lambda m: mount_depth(m["destination"])
    )  # stable, so equal depths keep their order


def root_propagation(wanted: Iterable[BindMountSpec | TmpfsMountSpec]) -> str:
    """Return the rootfs propagation that shared or slave bind mounts need to work, or "" if there are none."""
    requested = {mount.propagation.removeprefix("r") for mount in wanted if isinstance(mount, BindMountSpec)}
    return "shared" if "shared" in requested else "rslave" if "slave" in requested else ""


def mount_depth(path: str) -> int:
    """Return the depth of a mount point below the root, for ordering mounts."""
    return 0 if path == "/" else path.count("/")


def is_on_root(mount: BindMountSpec | TmpfsMountSpec, wanted: Iterable[BindMountSpec | TmpfsMountSpec]) -> bool:
    """Return whether a mount point lies on the root file system rather than inside another mount."""
    others = (
        *(mount["destination"] for mount in _kernel_mounts(privileged=False)),
        *(_normalize_path(mount.target) for mount in wanted),
    )
    return not any(_normalize_path(mount.target).startswith(f"{other}/") for other in others)


def _kernel_mounts(*, privileged: bool) -> list[dict[str, Any]]:
    hardening = ["nosuid", "noexec", "nodev"]
    system = hardening if privileged else [*hardening, "ro"]
    return [
        _mount("/proc", "proc", "proc", hardening),
        _mount("/dev", "tmpfs", "tmpfs", ["nosuid", "strictatime", "mode=755", "size=65536k"]),
        _mount("/sys", "sysfs", "sysfs", system),
        _mount(
            "/dev/pts",
            "devpts",
            "devpts",
            ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
        ),
        _mount("/dev/mqueue", "mqueue", "mqueue", hardening),
        _mount("/sys/fs/cgroup", "cgroup", "cgroup", [*system, "relatime"]),
    ]


def _shm_mounts(isolation: Isolation) -> list[dict[str, Any]]:
    """Return the `/dev/shm` mount that matches the container's IPC mode."""
    match isolation.ipc:
        case NamespaceMode.HOST:
            return [_bind_mount(BindMountSpec(_SHM, _SHM))]
        case NamespaceMode.NONE:
            return []
    options = ["nosuid", "noexec", "nodev", "mode=1777", f"size={isolation.shm_bytes or SHM_BYTES}"]
    return [_mount(_SHM, "tmpfs", "shm", options)]


def _bind_mount(bind: BindMountSpec, *, supports_rro: bool = False) -> dict[str, Any]:
    # List the source's mount flags explicitly. On a writable bind mount, runc inherits them, but crun drops every flag
    # that is not listed, even `ro`.
    writable = bind.flags if "ro" in bind.flags else ("rw", *bind.flags)
    # Pass `ro` along with `rro`, because old runtimes ignore unknown options.
    # A file must not get `rro`, on which crun fails before 1.14.4.
    is_recursive = bind.may_have_submounts and (bind.recursive == "readonly" or (supports_rro and not bind.recursive))
    access = writable if not bind.read_only else ("ro", "rro") if is_recursive else ("ro",)
    options = ["bind" if bind.recursive == "disabled" else "rbind", bind.propagation, *access]
    return _mount(_normalize_path(bind.target), "bind", bind.source, options)


def _tmpfs_mount(tmpfs: TmpfsMountSpec) -> dict[str, Any]:
    mode = 0o1777 if tmpfs.mode is None else tmpfs.mode
    hardening = [f"no{switch}" for switch in ("suid", "dev", "exec") if switch not in tmpfs.options]
    return _mount(_normalize_path(tmpfs.target), "tmpfs", "tmpfs", [*hardening, f"mode={mode:o}", *tmpfs.options])


def _normalize_path(target: str) -> str:
    return posixpath.normpath(f"/{target.lstrip('/')}")


def _mount(destination: str, kind: str, source: str, options: list[str]) -> dict[str, Any]:
    return {"destination": destination, "type": kind, "source": source, "options": options}
