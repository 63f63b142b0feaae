"""Group access to the CLI sockets, like the `docker` group.

The socket directory belongs to that group, and the processes that create the two CLI sockets give them the same group.
All other sockets in it stay private to the node's user.
"""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

import grp
import os

from swarmpy.daemon.state import StartupError

GROUP = "swarmpy"
"""The default group with CLI access, used if it exists."""
SOCKETS = ("node.sock", "control.sock")


def find_group(name: str) -> int | None:
    """Return the ID of the named group. An empty name means the default group, and gives None if that is missing.

    Raises:
        StartupError: the named group does not exist.
    """
    try:
        return grp.getgrnam(name or GROUP).gr_gid
    except KeyError as error:
        if not name:
            return None
        raise StartupError(
            f"the group {name} for CLI access does not exist: create it with `groupadd --system {name}`"
        ) from error


def grant_group_access(run_dir: str, group: int | None) -> None:
    """Give `group` access to the CLI sockets in the directory `run_dir`; None gives no group access.

    Raises:
        StartupError: this user may not chown files to that group.
    """
    try:
        os.chown(run_dir, -1, os.getegid() if group is None else group)
        os.chmod(run_dir, 0o750 if group is None else 0o710)
        for name in SOCKETS:  # these sockets may already exist, if a previous supervisor left their processes running
            set_socket_group(os.path.join(run_dir, name))
    except PermissionError as error:
        raise StartupError(f"only root can grant CLI access to a group that it is not a member of ({group})") from error


def set_socket_group(path: str) -> None:
    """Set a socket's group to that of its directory, if the socket exists."""
    try:
        os.chown(path, -1, os.stat(os.path.dirname(path)).st_gid)
    except FileNotFoundError:
        return
