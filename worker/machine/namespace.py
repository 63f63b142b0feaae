"""Persistent network namespaces, pinned to files by bind mounts and entered by disposable threads.

The worker runs gRPC threads, so it cannot fork, and it must not move a reusable thread to another namespace. A thread
that enters a namespace does one job and exits. Sockets stay in the namespace in which they were opened.
"""

from __future__ import annotations

import ctypes
import errno
import os
import threading
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, TypeVar

from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.linux.syscalls import check_result
from swarmpy.worker.machine.transient_errors import retryable_for_errno

T = TypeVar("T")

_CLONE_NEWNET: Final = 0x40000000
_MS_BIND: Final = 4096
_MNT_DETACH: Final = 2
_UMOUNT_NOFOLLOW: Final = 8
_NSFS_MAGIC: Final = 0x6E736673
_CURRENT_NAMESPACE: Final = Path("/proc/thread-self/ns/net")


def pin(path: Path) -> None:
    """Create a network namespace and pin it at `path`, unless one is already pinned there.

    Raises:
        SwarmError: PERMISSION_DENIED without CAP_SYS_ADMIN; FAILED_PRECONDITION for other OS errors.
    """
    if is_pinned(path):
        return
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch(mode=0o600)
        _in_thread(lambda: _unshare_and_bind(path))
    except OSError as error:
        raise _namespace_error("create a network namespace", path, error) from error


def unpin(path: Path) -> None:
    """Unpin the namespace at `path`, if any. The kernel destroys it once its last process and socket are gone.

    Raises:
        SwarmError: PERMISSION_DENIED without CAP_SYS_ADMIN; FAILED_PRECONDITION if the file cannot be removed.
    """
    try:
        # Loop, because two workers on one state directory could have stacked mounts on the file.
        while is_pinned(path):
            check_result(_libc().umount2(os.fsencode(path), _MNT_DETACH | _UMOUNT_NOFOLLOW))
        path.unlink(missing_ok=True)
    except OSError as error:
        raise _namespace_error("remove the network namespace", path, error) from error


def is_pinned(path: Path) -> bool:
    """Return whether a namespace is pinned at `path`. A killed worker may have left only the empty file."""
    status = _Statfs()
    if _libc().statfs(os.fsencode(path), ctypes.byref(status)) != 0:
        return False
    return int(status.kind) == _NSFS_MAGIC


def list_pinned(directory: Path) -> frozenset[str]:
    """Return the names of all pin files in `directory`, including incomplete ones."""
    try:
        return frozenset(entry.name for entry in directory.iterdir())
    except FileNotFoundError:
        return frozenset()


def open_in(path: Path | None, make: Callable[[], T]) -> T:
    """Call `make` in a disposable thread inside the namespace pinned at `path`, and return its result.

    A socket opened by `make` stays in that namespace. If `path` is None, `make` is called directly. Its exceptions
    propagate to the caller.

    Raises:
        SwarmError: NOT_FOUND if no namespace is pinned at `path`; PERMISSION_DENIED without CAP_SYS_ADMIN.
    """
    if path is None:
        return make()

    def enter_and_make() -> T:
        _enter(path)
        return make()

    return _in_thread(enter_and_make)


def run_in_temporary(make: Callable[[], T]) -> T:
    """Call `make` in a disposable thread inside a new, temporary network namespace, and return its result.

    Raises:
        SwarmError: PERMISSION_DENIED without CAP_SYS_ADMIN.
    """

    def leave_and_make() -> T:
        try:
            check_result(_libc().unshare(_CLONE_NEWNET))
        except OSError as error:
            raise _namespace_error("create a network namespace", _CURRENT_NAMESPACE, error) from error
        return make()

    return _in_thread(leave_and_make)


def run_in_each(paths: Iterable[Path], make: Callable[[], T]) -> list[T | SwarmError]:
    """Call `make` in each of several namespaces, using one disposable thread, and return the results in order.

    If a namespace cannot be entered or `make` fails in it, the error takes the place of that result.
    """

    def enter_and_make(path: Path) -> T | SwarmError:
        try:
            _enter(path)
            return make()
        except SwarmError as error:
            return error
        except OSError as error:
            return _namespace_error("inspect the network namespace", path, error)

    return _in_thread(lambda: [enter_and_make(path) for path in paths])


def _enter(path: Path) -> None:
    """Move the calling thread, which must be disposable, to the namespace pinned at `path`."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            check_result(_libc().setns(descriptor, _CLONE_NEWNET))
        finally:
            os.close(descriptor)
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.EINVAL):
            raise not_found(f"no network namespace is pinned at {path}") from error
        raise _namespace_error("enter the network namespace", path, error) from error


def _in_thread(work: Callable[[], T]) -> T:
    """Run `work` in a new thread, and return its result or re-raise its exception."""
    results: list[T] = []
    errors: list[BaseException] = []

    def run() -> None:
        try:
            results.append(work())
        except BaseException as error:  # noqa: BLE001 - handed to the thread that waits
            errors.append(error)

    thread = threading.Thread(target=run, name="netns")
    thread.start()
    thread.join()
    if errors:
        raise errors.pop()
    return results.pop()


def _unshare_and_bind(path: Path) -> None:
    check_result(_libc().unshare(_CLONE_NEWNET))
    check_result(_libc().mount(os.fsencode(_CURRENT_NAMESPACE), os.fsencode(path), b"none", _MS_BIND, None))


class _Statfs(ctypes.Structure):
    """The first field of `struct statfs`, with padding for the rest."""

    _fields_ = (("kind", ctypes.c_long), ("rest", ctypes.c_char * 248))


def _libc() -> ctypes.CDLL:
    # This does not load libc again: dlopen returns the library that is already loaded.
    return ctypes.CDLL(None, use_errno=True)


def _namespace_error(action: str, path: Path, error: OSError) -> SwarmError:
    if error.errno in (errno.EPERM, errno.EACCES):
        return SwarmError(
            Code.PERMISSION_DENIED, f"cannot {action} at {path}: {error.strerror}; it needs root (CAP_SYS_ADMIN)"
        )
    message = f"cannot {action} at {path}: {error.strerror}"
    return SwarmError(Code.FAILED_PRECONDITION, message, retryable=retryable_for_errno(error.errno))
