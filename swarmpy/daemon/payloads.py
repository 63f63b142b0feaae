"""Deletion of the secret and config contents that the worker stores on this node, after the last task stops."""

from __future__ import annotations

import os

DIRECTORY = "payloads"
"""The subdirectory of the state directory in which the worker stores the contents of secrets and configs."""
_MNT_DETACH = 2


def delete_all(directory: str) -> str:
    """Delete all secret and config data and unmount its tmpfs; return an error message, or "" on success."""
    try:
        for parent, directories, files in os.walk(directory, topdown=False):
            for name in files:
                os.unlink(os.path.join(parent, name))
            for name in directories:
                os.rmdir(os.path.join(parent, name))
        if os.path.ismount(directory):
            unmount(directory)
        os.rmdir(directory)
    except FileNotFoundError:
        return ""
    except OSError as error:
        return f"cannot delete the tasks' secrets and configs in {directory}: {(error.strerror or str(error)).lower()}"
    return ""


def unmount(directory: str) -> None:
    # This process is about to exit, so the memory that ctypes takes no longer matters.
    import ctypes

    if ctypes.CDLL(None, use_errno=True).umount2(os.fsencode(directory), _MNT_DETACH) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
