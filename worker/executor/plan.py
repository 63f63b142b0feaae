"""Launch parameters for a process task: argv, environment, working directory, user and limits.

This module reads the node's users, directories and programs, but changes nothing.
"""

from __future__ import annotations

import grp
import os
import pwd
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from swarmpy.errors import invalid, not_supported, precondition
from swarmpy.model.networking import network
from swarmpy.model.networking.endpoints import HostPort, ServicePort, Transport
from swarmpy.model.spec.kernel import ULIMITS
from swarmpy.model.spec.payloads import mounted_files
from swarmpy.model.spec.service_spec import Ulimit
from swarmpy.reasons import Reason
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.dataplane.protocol import TASK_NAME_SERVER
from swarmpy.worker.executor.protocol import signal_number
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.templates import expand

DEFAULT_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
ALL_INTERFACES: Final = "0.0.0.0"
_UNLIMITED: Final = -1
# Options that need a container. They are rejected rather than silently ignored.
_NEEDS_CONTAINER: Final = (
    ("mounts", "--mount"),
    ("tty", "--tty"),
    ("read_only", "--read-only"),
    ("hostname", "--hostname"),
    ("cap_add", "--cap-add"),
    ("cap_drop", "--cap-drop"),
    ("sysctls", "--sysctl"),
)
# Options that need a private hosts file or resolv.conf, which only a process with its own network has.
_NEEDS_NETWORK: Final = (
    ("hosts", "--host"),
    ("dns", "--dns"),
    ("dns_search", "--dns-search"),
    ("dns_options", "--dns-option"),
)


@dataclass(frozen=True, slots=True)
class ProcessLaunchParams:
    """The launch parameters of a process.

    `argv[0]` is absolute; `ulimits` has (soft, hard) pairs, -1 for unlimited.
    """

    argv: tuple[str, ...]
    env: Mapping[str, str]
    cwd: str
    identity: ProcessIdentity
    ulimits: Mapping[str, tuple[int, int]]
    oom_score_adj: int | None


def plan_process(
    assignment: Assignment,
    host_ports: tuple[HostPort, ...],
    node: NodeInfoForTasks,
    work_directory: Path,
    files: Path,
    *,
    may_switch: bool,
) -> ProcessLaunchParams:
    """Return the launch parameters for a process task.

    Args:
        work_directory: the working directory if the spec sets none.
        files: the directory with its secrets and configs, if it has any.
        may_switch: whether this node can start processes as another user.

    Raises:
        SwarmError: this node cannot satisfy the spec.
    """
    container = assignment.version.task.container
    for field, flag in _NEEDS_CONTAINER:
        if getattr(container, field):
            raise not_supported(f"{flag} for a plain process")
    own_network = has_own_network(assignment)
    for field, flag in _NEEDS_NETWORK:
        if getattr(container, field) and not own_network:
            raise not_supported(f"{flag} for a plain process without --network (that is, on the host network)")
    signal_number(container.stop_signal)
    identity = resolve_identity(container.user, container.groups, may_switch=may_switch)
    cwd = Path(container.workdir) if container.workdir else work_directory
    if container.workdir and not cwd.is_dir():
        raise invalid(f"the working directory {container.workdir!r} does not exist on this node")
    env = build_process_env(assignment, host_ports, node, home=identity.home, files=files)
    argv = container.command + container.args
    if not argv:
        raise invalid("the service has no command; give the program and its arguments", Reason.INVALID_COMMAND)
    program = find_command(argv[0], env.get("PATH", DEFAULT_PATH), cwd)
    return ProcessLaunchParams(
        argv=(program, *argv[1:]),
        env=env,
        cwd=str(cwd),
        identity=identity,
        ulimits=validate_ulimits(container.ulimits),
        oom_score_adj=container.oom_score_adj or None,
    )


@dataclass(frozen=True, slots=True)
class ProcessIdentity:
    """The uid, gids and home directory of a process. If `uid` is None, it runs as the worker's user."""

    uid: int | None
    gid: int | None
    groups: tuple[int, ...]
    home: str


def resolve_identity(user: str, groups: Iterable[str], *, may_switch: bool) -> ProcessIdentity:
    """Resolve `user` (`name|uid[:group|gid]`, empty for the worker's user) and supplementary `groups`.

    Args:
        may_switch: whether this node can start processes as another user.

    Raises:
        SwarmError: INVALID_ARGUMENT for an unknown user or group; FAILED_PRECONDITION if switching users is needed but
            not possible.
    """
    extra = tuple(_resolve_gid(g) for g in groups)
    if not user and not extra:
        return ProcessIdentity(None, None, (), _home_directory(os.geteuid()))
    name, _, group = user.partition(":")
    entry = _passwd_entry(name) if name else _passwd_entry(str(os.geteuid()))
    uid = int(name) if entry is None else entry.pw_uid
    primary_gid = uid if entry is None else entry.pw_gid
    gid = _resolve_gid(group) if group else primary_gid
    listed = () if entry is None or group else tuple(os.getgrouplist(entry.pw_name, gid))
    found = ProcessIdentity(uid, gid, tuple(dict.fromkeys((gid, *listed, *extra))), _home_directory(uid))
    if not may_switch and (uid, gid) != (os.geteuid(), os.getegid()):
        raise precondition(
            f"cannot run as user {user!r}: swarmpyd on this node does not run as root; omit --user or start swarmpyd "
            "as root"
        )
    return found if may_switch else ProcessIdentity(None, None, (), found.home)


def _passwd_entry(name: str) -> pwd.struct_passwd | None:
    """Return the user's passwd entry, or None for a numeric uid without one, which is also valid."""
    try:
        return pwd.getpwuid(int(name)) if name.isdigit() else pwd.getpwnam(name)
    except KeyError:
        if name.isdigit():
            return None
        raise invalid(f"there is no user {name!r} on this node") from None


def _resolve_gid(name: str) -> int:
    if name.isdigit():
        return int(name)
    try:
        return grp.getgrnam(name).gr_gid
    except KeyError:
        raise invalid(f"there is no group {name!r} on this node") from None


def _home_directory(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_dir
    except KeyError:
        return "/"


def build_process_env(
    assignment: Assignment, host_ports: tuple[HostPort, ...], node: NodeInfoForTasks, *, home: str, files: Path
) -> dict[str, str]:
    """Return the task's full environment: swarmpy's variables, overridden by the spec's. Nothing is inherited."""
    env = {"PATH": DEFAULT_PATH, "HOME": home, **identity_env(assignment, node)}
    if has_own_network(assignment):
        # Set every variable that a program might use as its listen address.
        env["SWARMPY_NODE_ADDR"] = ALL_INTERFACES
        env["SWARMPY_DNS"] = f"{TASK_NAME_SERVER}:53"
        env.update(port_env(target_ports(host_ports), ALL_INTERFACES))
    else:
        if node.dns:
            env["SWARMPY_DNS"] = node.dns
        env.update(port_env(host_ports, node.data_addr))
    if mounted_files(assignment.version.task.container):
        env["SWARMPY_FILES"] = str(files)
    env.update(spec_env(assignment, node))
    return env


def has_own_network(assignment: Assignment) -> bool:
    """Return whether a process gets its own network namespace, which it does on any network other than `host`."""
    targets = {attachment.target for attachment in assignment.version.task.networks}
    return bool(targets - {network.HOST})


def target_ports(ports: Iterable[HostPort | ServicePort]) -> tuple[HostPort, ...]:
    """Return the distinct target ports as `HostPort`s, for a task that listens directly on its target ports."""
    return tuple(dict.fromkeys(HostPort(target=p.target, port=p.target, transport=p.transport) for p in ports))


def identity_env(assignment: Assignment, node: NodeInfoForTasks) -> dict[str, str]:
    """Return the environment variables that identify a task, its service, its node and its generic resources."""
    reserved = assignment.version.task.reservations.generic
    return {
        "SWARMPY_TASK_ID": assignment.id,
        "SWARMPY_TASK_NAME": assignment.name,
        "SWARMPY_TASK_SLOT": str(assignment.task_slot),
        "SWARMPY_SERVICE_ID": assignment.service_id,
        "SWARMPY_SERVICE_NAME": assignment.version.name,
        "SWARMPY_NODE_ID": node.id,
        "SWARMPY_NODE_ADDR": node.data_addr,
        **{
            f"DOCKER_RESOURCE_{kind.upper()}": ",".join(assignment.resources.get(kind, ())) or str(amount)
            for kind, amount in reserved.items()
            if amount or kind in assignment.resources
        },
    }


def spec_env(assignment: Assignment, node: NodeInfoForTasks) -> list[tuple[str, str]]:
    """Return the spec's environment variables with placeholders expanded.

    Raises:
        SwarmError: INVALID_ARGUMENT for an unknown placeholder.
    """
    pairs = (pair.partition("=") for pair in assignment.version.task.container.env)
    return [(name, expand(value, assignment, node)) for name, separator, value in pairs if separator]


def port_env(host_ports: tuple[HostPort, ...], data_addr: str) -> dict[str, str]:
    """Return the environment variables HOST, PORT and PORT_<target> that tell a process where to listen.

    PORT is the first TCP port, or else the first port. A target published on a specific address also gets
    HOST_<target>.
    """
    if not host_ports:
        return {}
    main = next((p for p in host_ports if p.transport is Transport.TCP), host_ports[0])
    named = {f"PORT_{p.target}": str(p.port) for p in host_ports}
    named.update({f"HOST_{p.target}": p.address for p in host_ports if p.address})
    return {"HOST": main.address or data_addr, "PORT": str(main.port), **named}


def find_command(name: str, search_path: str, cwd: Path) -> str:
    """Return the absolute path of a program, searching `search_path` as a shell does.

    Raises:
        SwarmError: INVALID_ARGUMENT if it is missing or not executable.
    """
    if "/" in name:
        path = cwd / name
        if not path.exists():
            hint = "" if path == Path(name) else "; use --workdir to set the directory"
            raise invalid(f"command not found: {name!r} (looked for {path}{hint})", Reason.COMMAND_NOT_FOUND)
        return _check_executable(path, name)
    for directory in search_path.split(":"):
        path = cwd / directory / name
        if path.is_file() and os.access(path, os.X_OK):
            return str(path)
    raise invalid(f"command not found: {name!r} (looked in PATH={search_path})", Reason.COMMAND_NOT_FOUND)


def _check_executable(path: Path, name: str) -> str:
    if not path.is_file():
        raise invalid(f"command {name!r} is not a file ({path})", Reason.INVALID_COMMAND)
    if not os.access(path, os.X_OK):
        raise invalid(
            f"command {name!r} is not executable ({path}); set its execute bit", Reason.COMMAND_NOT_EXECUTABLE
        )
    return str(path)


def validate_ulimits(wanted: tuple[Ulimit, ...]) -> dict[str, tuple[int, int]]:
    """Validate ulimits and return them as (soft, hard) pairs by name, such as `nofile`.

    Raises:
        SwarmError: INVALID_ARGUMENT for an unknown name or a soft limit above the hard limit.
    """
    checked = {}
    for limit in wanted:
        if limit.name not in ULIMITS:
            raise invalid(f"unknown ulimit {limit.name!r}; use one of {', '.join(sorted(ULIMITS))}")
        hard = limit.hard if limit.hard != _UNLIMITED else float("inf")
        soft = limit.soft if limit.soft != _UNLIMITED else float("inf")
        if soft > hard:
            raise invalid(f"the ulimit {limit.name} has a soft limit of {limit.soft} above its hard limit {limit.hard}")
        checked[limit.name] = (limit.soft, limit.hard)
    return checked
