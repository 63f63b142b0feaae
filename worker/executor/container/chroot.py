"""Helpers that chroot a thread or process into a container's root file system and operate on it.

The file system is mounted in a private mount namespace, so symlinks cannot escape it and no mounts leak if the worker
is killed. This relies on procfs being absent: its links lead to the roots of other processes, bypassing any chroot, and
a container may have the host's procfs mounted.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import posixpath
import stat
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from swarmpy.errors import Code, SwarmError
from swarmpy.linux.syscalls import check_result
from swarmpy.util.trees import is_empty_directory
from swarmpy.worker.containerd.types import Mount
from swarmpy.worker.executor.container.tree_copy import FileMetadata, copy_into
from swarmpy.worker.volume import mount_syscalls

_WORLD_WRITABLE_MODE: Final = 0o1777
_CLONE_NEWNS: Final = 0x00020000
_CLONE_FS: Final = 0x00000200
_THREAD_MOUNTINFO: Final = Path("proc/thread-self/mountinfo")
"""Relative to the host's root directory."""
_MAX_MOUNT_DATA_BYTES: Final = 4095
_MAX_FILE_BYTES: Final = 4 * 1024 * 1024
_T = TypeVar("_T")
EnterRoot = Callable[[], None]
_libc = ctypes.CDLL(None, use_errno=True)


class RootfsSubmount(NamedTuple):
    """A mount inside a container's root file system. Without a `source` it is a tmpfs, which appears empty.

    `recursive` sets how a bind mount treats the mounts below its source; see `swarmpy.worker.oci.inputs.BindMountSpec`.
    """

    target: str
    source: str | None = None
    read_only: bool = True
    recursive: str = ""


def mount_and_chroot(
    mount_point: Path, mounts: Sequence[Mount], submounts: Sequence[RootfsSubmount] = (), *, writable: bool = False
) -> None:
    """Mount a root file system at `mount_point` in a new mount namespace for this thread, and chroot into it."""
    mount_point.mkdir(parents=True, exist_ok=True, mode=0o700)
    check_result(_libc.unshare(_CLONE_NEWNS), "unshare")
    mount_syscalls.mount("none", "/", "", mount_syscalls.MS_REC | mount_syscalls.MS_SLAVE, "")
    root = str(mount_point.resolve())
    for mount in mounts:
        _mount_like_containerd(mount, root, writable=writable)
    sources = [Path(submount.source or "/").resolve() for submount in submounts]
    os.chdir("/")
    os.chroot(root)
    # The working directory is still the host's root: relative paths resolve on the host, absolute ones in the
    # container.
    for submount, source in zip(submounts, sources, strict=True):
        _mount_submount(submount, source.relative_to("/"))
    os.chdir("/")


def with_read_only_root(enter_root: EnterRoot) -> None:
    """Enter a root file system and make it read-only, leaving the mounts inside it unchanged."""
    enter_root()
    mount_syscalls.make_read_only("/", recursive=False)


def without_mounts(enter_root: EnterRoot) -> None:
    """Enter a running container's root file system without the mounts inside it."""
    enter_root()
    mount_syscalls.mount(
        "/", "/proc", "", mount_syscalls.MS_BIND, ""
    )  # /proc exists in every container and is unused here
    os.chroot("/proc")
    os.chdir("/")


def run_in_root(enter_root: EnterRoot, work: Callable[..., _T], *descriptors: int) -> _T:
    """Enter a root file system with `enter_root` and return the result of `work`. Use only in a disposable process.

    Raises:
        SwarmError: INTERNAL if the root file system cannot be mounted, or any error from `work`.
    """
    try:
        enter_root()
    except OSError as error:
        raise rootfs_access_error(error) from error
    sys.meta_path.clear()  # block imports, which would now load the container's files
    return work(*descriptors)


def rootfs_access_error(error: OSError) -> SwarmError:
    return SwarmError(Code.INTERNAL, f"cannot access the image's root file system: {error}")


def copy_from_root(enter_root: EnterRoot, source: str, target: str) -> None:
    """Copy the contents of directory `source` in a root file system to the host directory `target`."""
    target_fd = os.open(target, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        run_in_root(enter_root, partial(copy_into, source, target_fd))
    except OSError as error:
        raise rootfs_access_error(error) from error


def enter_process_mounts(pid: int, *, devices: bool = True) -> None:
    """Move this thread into a private copy of the mount namespace of container process `pid`.

    Args:
        devices: whether to keep the runtime's `/dev` mount.
    """
    with contextlib.ExitStack() as opened:
        node = os.open("/", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        opened.callback(os.close, node)
        try:
            namespace = os.open(f"/proc/{pid}/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)
        except OSError as error:
            raise SwarmError(Code.FAILED_PRECONDITION, "the container is no longer running") from error
        opened.callback(os.close, namespace)
        check_result(_libc.unshare(_CLONE_FS), "unshare")
        check_result(_libc.setns(namespace, _CLONE_NEWNS), "setns")
        check_result(_libc.unshare(_CLONE_NEWNS), "unshare")
        os.fchdir(node)
        _unmount_procfs("/")
        mount_syscalls.unmount_all(
            "sysfs", _THREAD_MOUNTINFO, at="/sys"
        )  # sysfs files are not the container's own, and some are unreadable
        if not devices:
            mount_syscalls.unmount_all("tmpfs", _THREAD_MOUNTINFO, at="/dev")
    os.chdir("/")


def _mount_submount(mount: RootfsSubmount, source: Path) -> None:
    """Recreate one of a container's mounts. This runs after chroot, so symlinks in the target cannot escape.

    Args:
        source: a bind mount's source, relative to the working directory.
    """
    target = Path(mount.target).resolve()
    if mount.source is None:
        target.mkdir(parents=True, exist_ok=True)
        mount_syscalls.mount("tmpfs", str(target), "tmpfs", mount_syscalls.MS_RDONLY, "")
        return
    if source.is_dir():
        target.mkdir(parents=True, exist_ok=True)
    elif not target.exists():
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch()
    recursive_flag = 0 if mount.recursive == "disabled" else mount_syscalls.MS_REC
    mount_syscalls.mount(str(source), str(target), "", mount_syscalls.MS_BIND | recursive_flag, "")
    if mount.read_only:
        mount_syscalls.make_read_only(str(target), recursive=mount.recursive != "writable")
    _unmount_procfs(str(target))


def _unmount_procfs(point: str) -> None:
    """Permanently unmount procfs at and below `point`. The working directory must be the host's root."""
    mount_syscalls.mount(
        "none", point, "", mount_syscalls.MS_REC | mount_syscalls.MS_PRIVATE, ""
    )  # make the mounts private first, so that no new mount propagates in
    mount_syscalls.unmount_all("proc", _THREAD_MOUNTINFO)


def _mount_like_containerd(mount: Mount, mount_point: str, *, writable: bool) -> None:
    """Perform a snapshotter's mount, which is given in containerd's format."""
    flags, data = mount_syscalls.split_options(mount.options)
    if not writable and not flags & mount_syscalls.MS_BIND:
        flags |= mount_syscalls.MS_RDONLY
    text = ",".join(data)
    if len(text) > _MAX_MOUNT_DATA_BYTES:
        text = ",".join(_shorten_lowerdirs(data))
    mount_syscalls.mount(mount.source, mount_point, mount.type, flags, text)


def _shorten_lowerdirs(data: list[str]) -> list[str]:
    """Change to the common parent of an overlay's lower layers, and return its options with relative paths.

    The kernel limits mount options to one page, which an image with many layers exceeds.
    """
    paths = [p for o in data if o.startswith("lowerdir=") for p in o.removeprefix("lowerdir=").split(":")]
    if not paths:
        return data
    shared = posixpath.commonpath(paths)
    os.chdir(shared)
    short = ":".join(posixpath.relpath(path, shared) for path in paths)
    return [f"lowerdir={short}" if option.startswith("lowerdir=") else option for option in data]


def sync_directory_modes(modes: Mapping[str, int | None]) -> dict[str, int]:
    """Set the modes of directories in the current root file system. Return the existing mode where None is given.

    Missing directories are created, by default with mode 1777. Otherwise the OCI runtime would create them, and the
    next start would mistake the runtime's mode for a mode from the image.
    """
    found = {}
    for path, mode in modes.items():
        directory = Path(path)
        if not directory.is_dir():
            try:
                directory.mkdir(parents=True)
            except OSError:
                continue  # the runtime reports the error
            mode = _WORLD_WRITABLE_MODE if mode is None else mode
        if mode is None:
            found[path] = stat.S_IMODE(directory.stat().st_mode)
        else:
            directory.chmod(mode)
    return found


class ImageDirectory(NamedTuple):
    """The metadata of an image directory that a volume is populated from, and whether it is empty."""

    marks: FileMetadata
    is_empty: bool


def find_directory(path: str) -> ImageDirectory | None:
    """Describe the directory at `path` in the current root file system, or return None if there is none."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except (FileNotFoundError, NotADirectoryError):
        return None
    try:
        return ImageDirectory(FileMetadata.from_fd(descriptor), is_empty_directory(descriptor))
    finally:
        os.close(descriptor)


def read_accounts() -> tuple[str, str]:
    """Return the contents of `/etc/passwd` and `/etc/group` in the current root file system, empty if missing."""
    return _read_text("/etc/passwd"), _read_text("/etc/group")


def _read_text(path: str) -> str:
    """Return a file's text, or an empty string if it is missing or not a regular file."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return ""
    with os.fdopen(descriptor, "rb") as file:
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            return ""
        return file.read(_MAX_FILE_BYTES).decode("utf-8", "replace")
