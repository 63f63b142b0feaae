"""`swarmpyd`: parses the command line, then execs the supervisor (`lean.py`).

Start-up needs argparse for options, platformdirs for the default state directory, and ctypes to become a subreaper. The
long-running supervisor needs none of them, and exec frees their memory.
"""

from __future__ import annotations

import argparse
import ctypes
import importlib
import json
import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NoReturn

from swarmpy import __version__
from swarmpy.daemon import access, full_disk, needrestart, publish_drivers
from swarmpy.daemon.containerd import DRIVERS
from swarmpy.daemon.node_file import DockerSocket, NodeConfigFile, normalize_device_path, read_node_file
from swarmpy.daemon.settings import ISOLATED_PYTHON, Settings
from swarmpy.daemon.state import StartupError
from swarmpy.errors import SwarmError
from swarmpy.linux import proc

OFF = "off"
_PR_SET_CHILD_SUBREAPER = 36
_SELF_TEST = "--self-test"
_SELF_TEST_MODULES = ("daemon.supervisor", "worker.worker", "worker.dataplane.main", "manager.manager")


def default_state_dir(environment: Mapping[str, str], *, root: bool) -> str:
    """Return `SWARMPY_STATE_DIR`, /var/lib/swarmpy for root, or a directory in the user's data home."""
    if named := environment.get("SWARMPY_STATE_DIR"):
        return named
    if root:
        return "/var/lib/swarmpy"
    import platformdirs  # imported lazily: most starts do not need it

    return platformdirs.user_data_dir("swarmpy", appauthor=False)


def parse(argv: Sequence[str] | None, environment: Mapping[str, str], *, root: bool) -> Settings:
    """Parse the command line, with defaults from `node.toml`. Exits with status 2 on a usage error.

    Raises:
        SwarmError: `node.toml` is unreadable or invalid.
        StartupError: a configured group does not exist.
    """
    given = _build_parser(environment).parse_args(argv)
    state_dir = Path(given.state_dir or default_state_dir(environment, root=root)).absolute()
    file = read_node_file(state_dir)
    devices = given.allow_device or file.allow_devices
    group = _resolve_group_id(given.group or file.group, root=root)
    return Settings(
        str(state_dir),
        addr=given.addr,
        data_addr=given.data_addr,
        stop_tasks=given.stop_tasks,
        processes=given.processes,
        containerd=given.containerd or file.containerd_socket,
        storage_driver=given.storage_driver or file.storage_driver,
        storage_options=_encode_storage_options(given.storage_driver, file),
        publish_driver=given.publish_driver or file.publish_driver,
        allow_privileged=given.allow_privileged or file.allow_privileged,
        allow_devices=json.dumps(devices) if devices else "",
        group=group,
        api_sockets=_encode_api_sockets(_select_docker_sockets(given.docker_socket, file, state_dir, root=root), group),
    )


def _build_parser(environment: Mapping[str, str]) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="swarmpyd", description="Run a swarmpy node in the foreground.")
    default_directory = "$SWARMPY_STATE_DIR, else /var/lib/swarmpy as root, else the user's data directory"
    parser.add_argument(
        "--state-dir", metavar="DIR", help=f"state directory of the node (default: {default_directory})"
    )
    default_address = "the previous address, else the machine's primary address"
    parser.add_argument(
        "--addr",
        default="",
        metavar="IP",
        help=f"address at which other nodes reach this one (default: {default_address})",
    )
    parser.add_argument("--data-addr", default="", metavar="IP", help="address for published ports (default: --addr)")
    parser.add_argument("--stop-tasks", action="store_true", help="also stop the tasks when swarmpyd stops")
    parser.add_argument(
        "--containerd",
        default=environment.get("SWARMPY_CONTAINERD", ""),
        metavar="SOCKET",
        help='containerd socket, or "off" to disable containers (default: a private containerd)',
    )
    parser.add_argument(
        "--storage-driver",
        default="",
        choices=DRIVERS,
        help="storage driver for images and containers (default: auto-detect)",
    )
    parser.add_argument(
        "--publish-driver",
        default="",
        choices=publish_drivers.DRIVERS,
        help=(
            "how plain TCP ports are load balanced: by the data plane, by nftables (needs root), or by nftables "
            "where possible (default: auto)"
        ),
    )
    _add_access_options(parser)
    parser.add_argument("--processes", default="", help=argparse.SUPPRESS)
    parser.add_argument(
        _SELF_TEST, action="store_true", help="check node.toml, load the node's programs, print the version and exit"
    )
    parser.add_argument("--version", action="version", version=f"swarmpyd {__version__}")
    return parser


def _add_access_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that grant containers access to the host, and users access to the node."""
    parser.add_argument(
        "--allow-privileged",
        action="store_true",
        help="allow privileged containers and host namespaces",
    )
    parser.add_argument(
        "--allow-device",
        action="append",
        type=_parse_device,
        default=[],
        metavar="PATH",
        help="allow containers to use this device, or the devices in this directory; may be repeated",
    )
    parser.add_argument(
        "--group",
        default="",
        metavar="NAME",
        help=f"group whose members may use the CLI, which is equivalent to root access (default: {access.GROUP})",
    )
    parser.add_argument(
        "--docker-socket",
        default="",
        metavar="PATH",
        help='Docker Engine API socket, or "off" (default, as root: run/docker.sock in the state directory)',
    )


def _resolve_group_id(name: str, *, root: bool) -> str:
    """Return the ID of the group whose members may use the CLI, or "" if only the user who runs the node may."""
    found = access.find_group(name) if name or root else None
    return "" if found is None else str(found)


def _select_docker_sockets(
    given: str, file: NodeConfigFile, state_dir: Path, *, root: bool
) -> tuple[DockerSocket, ...]:
    if given:
        return () if given == OFF else (DockerSocket(os.path.abspath(given)),)
    if file.docker_sockets is not None:
        return file.docker_sockets
    return (DockerSocket(str(state_dir / "run" / "docker.sock")),) if root else ()


def _encode_api_sockets(sockets: tuple[DockerSocket, ...], group: str) -> str:
    """Encode the API sockets as JSON for the supervisor. `group` is the default group ID, or empty."""
    default_gid = int(group) if group else None
    rows = [
        {
            "path": socket.path,
            "mode": socket.mode,
            "group": access.find_group(socket.group) if socket.group else default_gid,
            "profile": socket.profile,
            "label": socket.label,
            "folder": socket.folder,
        }
        for socket in sockets
    ]
    return json.dumps(rows) if rows else ""


def _parse_device(text: str) -> str:
    try:
        return normalize_device_path(text)
    except SwarmError as error:
        raise argparse.ArgumentTypeError(error.message) from error


def _encode_storage_options(driver: str, file: NodeConfigFile) -> str:
    """Return the storage options from `node.toml` as JSON, unless the command line selects a different driver."""
    is_same_driver = not driver or driver == file.storage_driver
    return json.dumps(dict(file.storage_options)) if file.storage_options and is_same_driver else ""


def _self_test(state_dir: Path) -> NoReturn:
    """Exit with the result that a node's current release checks before an upgrade to this one."""
    for module in _SELF_TEST_MODULES:
        importlib.import_module(f"swarmpy.{module}")
    try:
        # Loaded by name like the node's programs, because it is in a higher layer.
        importlib.import_module("swarmpy.provision.self_test").check_swarm(state_dir)
    except SwarmError as error:
        sys.exit(error.message)
    sys.stdout.write(f"swarmpyd {__version__}\n")
    sys.exit(0)


def main() -> NoReturn:
    """Parse the command line and exec the supervisor."""
    try:
        settings = parse(None, os.environ, root=os.geteuid() == 0)
    except (SwarmError, StartupError) as error:
        sys.stderr.write(f"swarmpyd: {error}\n")
        sys.exit(1)
    if _SELF_TEST in sys.argv:
        _self_test(Path(settings.state_dir))
    needrestart.install_exception(proc.read(os.getpid(), "cgroup").decode(errors="replace"))
    if os.geteuid() == 0:
        full_disk.prepare(settings.state_dir)
    settings.arguments = json.dumps(sys.argv[1:])
    libc = ctypes.CDLL(None, use_errno=True)
    # The subreaper flag survives exec. If the task host is killed, its tasks become children of the supervisor, which
    # can then collect their exit statuses.
    if libc.prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) != 0:
        sys.stderr.write(f"swarmpyd: cannot become a subreaper: {os.strerror(ctypes.get_errno())}\n")
        sys.exit(1)
    lean = Path(__file__).with_name("lean.py")
    os.execv(sys.executable, [*ISOLATED_PYTHON, "-S", str(lean), *settings.to_argv()])
