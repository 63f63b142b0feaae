"""Reachability checks for a node's sockets, with error messages that explain a failure."""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING

from swarmpy.client.paths import Sockets
from swarmpy.errors import Code, SwarmError, locked, precondition
from swarmpy.model.states import NodeRole
from swarmpy.reasons import Reason
from swarmpy.util.bootstrap import startup_error

if TYPE_CHECKING:
    from swarmpy.client.results import NodeInfo


def probe_socket(path: Path) -> int:
    """Try to connect to a Unix socket. Return 0 on success, or else the errno."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(1.0)
        try:
            probe.connect(str(path))
        except OSError as error:
            return error.errno or errno.ENAMETOOLONG
    return 0


async def check_node(sockets: Sockets) -> None:
    """Raise unless the node's own socket can be reached."""
    failure = probe_socket(sockets.node)
    if failure == 0:
        return
    if reason := startup_error.read_startup_error(sockets.node.parent, "worker"):
        raise precondition(f"this node's worker is not running: {reason}")
    raise unreachable(sockets.node, failure)


async def check_control(sockets: Sockets, info: Callable[[], Awaitable[NodeInfo]]) -> None:
    """Raise unless a manager listens on the control socket. The node's `info` is used to explain why not."""
    failure = probe_socket(sockets.control)
    if failure == 0:
        return
    if failure == errno.EACCES:
        raise unreachable(sockets.control, failure)
    node = await info()
    if not node.cluster_id:
        raise SwarmError(
            Code.FAILED_PRECONDITION,
            "This node is not a swarm manager, as this node is not part of a swarm: "
            "use `swarmpy swarm init` or `swarmpy swarm join`",
            reason=Reason.NOT_IN_SWARM,
        )
    if node.role is NodeRole.WORKER:
        managers = f" ({', '.join(node.managers)})" if node.managers else ""
        raise SwarmError(
            Code.FAILED_PRECONDITION,
            f"This node is not a swarm manager: run this on a manager{managers}",
            reason=Reason.NOT_A_MANAGER,
        )
    if node.state == "locked":
        raise locked()
    if problem := describe_disk_problem(node):
        raise precondition(problem)
    if reason := startup_error.read_startup_error(sockets.control.parent, "manager"):
        raise precondition(f"this node's manager is not running: {reason}")
    raise SwarmError(
        Code.UNAVAILABLE,
        f"this node's manager is not listening on {sockets.control}: it is starting or restarting; try again",
    )


def describe_disk_problem(node: NodeInfo) -> str:
    """Return the cause and the remedy if a node's disk keeps its manager from working; otherwise an empty string.

    The manager cannot report that itself, because it hangs or has stopped. The node's worker still responds.
    """
    from swarmpy.model.cluster.host_programs import ProgramUse, describe_faults, describe_repair, faults_for

    faults = faults_for(node.description.program_faults, (ProgramUse.DISK,))
    if not faults or node.role is not NodeRole.MANAGER:
        return ""
    meanwhile = "use another manager, and " if len(node.managers) > 1 else ""
    return (
        f"the manager on {node.description.hostname} cannot work, because {describe_faults(faults)}: {meanwhile}"
        f"as root on {node.description.hostname}, {describe_repair(faults)}"
    )


def unreachable(path: Path, failure: int) -> SwarmError:
    """Return the error for a connection to a socket that failed with the errno `failure`."""
    if failure == errno.EACCES:
        return SwarmError(Code.PERMISSION_DENIED, f"permission denied on {path}: {_access_advice(path.parent)}")
    if failure == errno.ENAMETOOLONG:
        return SwarmError(
            Code.INVALID_ARGUMENT,
            f"the path {path} is too long for a UNIX socket (107 bytes at most): use a shorter --state-dir",
        )
    from swarmpy.client.starting import is_coming_up

    if is_coming_up(path.parent.parent):
        return SwarmError(Code.UNAVAILABLE, f"swarmpyd is running but not yet responding at {path}: check its log")
    return SwarmError(
        Code.UNAVAILABLE,
        f"cannot reach swarmpyd at {path}: is it running? start it with `swarmpyd`",
        retryable=False,
    )


def _access_advice(run_dir: Path) -> str:
    """Return advice for a user who cannot access the sockets in `run_dir`. The directory's group has access."""
    import grp
    import pwd

    from swarmpy.daemon.access import GROUP

    try:
        group, user = grp.getgrgid(run_dir.stat().st_gid), pwd.getpwuid(os.geteuid()).pw_name
    except (OSError, KeyError):
        return "run this as the user that runs swarmpyd"
    if group.gr_gid == 0:
        return f"use sudo, or have root create the group {GROUP}, add you to it, and restart swarmpyd"
    if user in group.gr_mem:
        return f"you were added to the group {group.gr_name} after you logged in: log in again"
    name = group.gr_name
    return f"use sudo, or have root add you to the group {name} (`usermod -aG {name} {user}`), and log in again"
