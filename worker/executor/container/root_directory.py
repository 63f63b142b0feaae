"""Moves a thread, or a process, into the root file system of a container, and does things there.

A file system is mounted where nobody else sees it. So a link in it leads nowhere but into it, and nothing is left
mounted, whenever the worker is killed. That holds because there is no procfs: its links lead to the roots of other
processes, past every chroot, and a container may be given the host's.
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
from swarmpy.worker.containerd.types import Mount
from swarmpy.worker.executor.container.copying import Marks, copy_into
from swarmpy.worker.volume import mounting

_OPEN_TO_ALL: Final = 0o1777
_CLONE_NEWNS: Final = 0x00020000
_CLONE_FS: Final = 0x00000200
_OWN_MOUNTS: Final = Path("proc/thread-self/mountinfo")
"""From the node's root."""
_MOST_DATA_BYTES: Final = 4095
_MOST_FILE_BYTES: Final = 4 * 1024 * 1024
_T = TypeVar("_T")
Move = Callable[[], None]
_libc = ctypes.CDLL(None, use_errno=True)


class Beside(NamedTuple):
    """What a container has mounted in its root; without a `source` it is in memory, and shown empty.

    `recursive` is as in `swarmpy.worker.oci.facts.Bind`.
    """

    target: str
    source: str | None = None
    read_only: bool = True
    recursive: str = ""


def move_in(place: Path, mounts: Sequence[Mount], beside: Sequence[Beside] = (), *, writable: bool = False) -> None:
    """Mount a root file system on the directory `place`, for this thread alone, and live in it."""
    place.mkdir(parents=True, exist_ok=True, mode=0o700)
    _check(_libc.unshare(_CLONE_NEWNS), "unshare")
    mounting.mount("none", "/", "", mounting.MS_REC | mounting.MS_SLAVE, "")
    root = str(place.resolve())
    for mount in mounts:
        _mount_like_containerd(mount, root, writable=writable)
    sources = [Path(one.source or "/").resolve() for one in beside]
    os.chdir("/")
    os.chroot(root)
    # The working directory is still the node's: relative paths lead there, absolute ones into the container.
    for one, source in zip(beside, sources, strict=True):
        _mount_beside(one, source.relative_to("/"))
    os.chdir("/")


def with_read_only_root(move: Move) -> None:
    """Move in, and make the root file system read-only, but not what is mounted in it."""
    move()
    mounting.make_read_only("/", recursive=False)


def without_mounts(move: Move) -> None:
    """Move to a running container's mounts, and from there into its root file system alone."""
    move()
    mounting.mount("/", "/proc", "", mounting.MS_BIND, "")  # a directory that every container has, and unused now
    os.chroot("/proc")
    os.chdir("/")


def inside(move: Move, work: Callable[..., _T], *descriptors: int) -> _T:
    """Return what `work` returns, called where `move` leads. This is for a process that ends then.

    Raises:
        SwarmError: INTERNAL, the root file system cannot be mounted; what `work` raises.
    """
    try:
        move()
    except OSError as error:
        raise not_mounted(error) from error
    sys.meta_path.clear()  # a module that is loaded from now on would be the container's
    return work(*descriptors)


def not_mounted(error: OSError) -> SwarmError:
    return SwarmError(Code.INTERNAL, f"cannot look into the image's root file system: {error}")


def fill(move: Move, source: str, target: str) -> None:
    """Copy what is in the directory `source` of a root file system into a directory of the node's."""
    into = os.open(target, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        inside(move, partial(copy_into, source, into))
    except OSError as error:
        raise not_mounted(error) from error


def see_as(pid: int, *, devices: bool = True) -> None:
    """Give this thread a copy of the mounts of a container's process, and the container's root.

    Args:
        devices: whether the runtime's `/dev` is among them.
    """
    with contextlib.ExitStack() as opened:
        node = os.open("/", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        opened.callback(os.close, node)
        try:
            namespace = os.open(f"/proc/{pid}/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)
        except OSError as error:
            raise SwarmError(Code.FAILED_PRECONDITION, "the container is not running any more") from error
        opened.callback(os.close, namespace)
        _check(_libc.unshare(_CLONE_FS), "unshare")
        _check(_libc.setns(namespace, _CLONE_NEWNS), "setns")
        _check(_libc.unshare(_CLONE_NEWNS), "unshare")
        os.fchdir(node)
        _close_ways_out("/")
        mounting.unmount_all("sysfs", _OWN_MOUNTS, at="/sys")  # no files of the container, and some cannot be read
        if not devices:
            mounting.unmount_all("tmpfs", _OWN_MOUNTS, at="/dev")
    os.chdir("/")


def _mount_beside(mount: Beside, source: Path) -> None:
    """Mount what a container has beside its root, in which this thread lives: links in the way lead nowhere else.

    Args:
        source: where a bind mount's is, from the working directory.
    """
    target = Path(mount.target).resolve()
    if mount.source is None:
        target.mkdir(parents=True, exist_ok=True)
        mounting.mount("tmpfs", str(target), "tmpfs", mounting.MS_RDONLY, "")
        return
    if source.is_dir():
        target.mkdir(parents=True, exist_ok=True)
    elif not target.exists():
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch()
    below = 0 if mount.recursive == "disabled" else mounting.MS_REC
    mounting.mount(str(source), str(target), "", mounting.MS_BIND | below, "")
    if mount.read_only:
        mounting.make_read_only(str(target), recursive=mount.recursive != "writable")
    _close_ways_out(str(target))


def _close_ways_out(point: str) -> None:
    """Rid the mounts from `point` on of procfs, for good. The working directory is the node's root."""
    mounting.mount("none", point, "", mounting.MS_REC | mounting.MS_PRIVATE, "")  # first: none comes after it
    mounting.unmount_all("proc", _OWN_MOUNTS)


def _mount_like_containerd(mount: Mount, place: str, *, writable: bool) -> None:
    """Mount what a snapshotter describes in the words of containerd."""
    flags, data = mounting.split_options(mount.options)
    if not writable and not flags & mounting.MS_BIND:
        flags |= mounting.MS_RDONLY
    text = ",".join(data)
    if len(text) > _MOST_DATA_BYTES:
        text = ",".join(_shortened(data))
    mounting.mount(mount.source, place, mount.type, flags, text)


def _shortened(data: list[str]) -> list[str]:
    """Return an overlay's options with relative paths, having changed to the directory that its layers share.

    The kernel takes one page of options, which many layers outgrow.
    """
    paths = [p for o in data if o.startswith("lowerdir=") for p in o.removeprefix("lowerdir=").split(":")]
    if not paths:
        return data
    shared = posixpath.commonpath(paths)
    os.chdir(shared)
    short = ":".join(posixpath.relpath(path, shared) for path in paths)
    return [f"lowerdir={short}" if option.startswith("lowerdir=") else option for option in data]


def _check(result: int, what: str) -> None:
    if result:
        number = ctypes.get_errno()
        raise OSError(number, f"{what}: {os.strerror(number)}")


def settle_modes(modes: Mapping[str, int | None]) -> dict[str, int]:
    """Change the modes of directories of the root file system that this thread lives in.

    Return the modes of those for which None is given. What is missing is made, open to all: the next start would take
    the mode that a runtime has chosen for the image's.
    """
    found = {}
    for path, mode in modes.items():
        directory = Path(path)
        if not directory.is_dir():
            try:
                directory.mkdir(parents=True)
            except OSError:
                continue  # the runtime says what is in the way
            mode = _OPEN_TO_ALL if mode is None else mode
        if mode is None:
            found[path] = stat.S_IMODE(directory.stat().st_mode)
        else:
            directory.chmod(mode)
    return found


class Directory(NamedTuple):
    """A directory of an image, as a volume begins with it."""

    marks: Marks
    is_empty: bool


def find_directory(path: str) -> Directory | None:
    """Return what is at `path` in the root file system that this thread lives in, if it is a directory."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except (FileNotFoundError, NotADirectoryError):
        return None
    try:
        with os.scandir(descriptor) as entries:
            return Directory(Marks.of(descriptor), next(entries, None) is None)
    finally:
        os.close(descriptor)


def read_accounts() -> tuple[str, str]:
    """Return `/etc/passwd` and `/etc/group` of the root file system that this thread lives in; empty if missing."""
    return _text("/etc/passwd"), _text("/etc/group")


def _text(path: str) -> str:
    """Return a regular file's text; what an image has there instead is none."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return ""
    with os.fdopen(descriptor, "rb") as file:
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            return ""
        return file.read(_MOST_FILE_BYTES).decode("utf-8", "replace")
