"""Selection of the containerd that this node uses, and configuration of a private instance.

A private containerd is preferred to the system one: we control its version, plugins and restarts, Docker or Kubernetes
cannot reconfigure or stop it, and several nodes can share a machine. The system containerd is used if it is configured
explicitly or if a private one cannot be started. A node that has used a private containerd never switches, even if the
binaries are missing, because that instance holds the node's containers and images.
"""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

import binascii
import contextlib
import json
import os
import stat

from swarmpy.daemon.programs import search_path, which
from swarmpy.daemon.state import StartupError, write_atomically

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from swarmpy.daemon.settings import Settings

RECORD = "containerd.json"
"""The file in `run/` that tells the worker which containerd to use."""
OFF = "off"
DRIVERS = ("overlayfs", "btrfs", "zfs", "native", "devmapper")
SOCKET = "containerd.sock"
TASKS = "containerd/io.containerd.runtime.v2.task"
"""The directory in `run/` where containerd keeps `<namespace>/<container>` for each running container."""

SHIM = "containerd-shim-runc-v2"

_PROGRAMS = ("containerd", SHIM, "runc")
_SYSTEM_SOCKET = "/run/containerd/containerd.sock"
# Unused plugins. Without them containerd starts faster and uses less memory, and the Kubernetes CRI plugin does not
# listen on a TCP port.
_DISABLED_PLUGINS = (
    "io.containerd.grpc.v1.cri",
    "io.containerd.internal.v1.opt",
    "io.containerd.internal.v1.restart",
    "io.containerd.internal.v1.tracing",
    "io.containerd.monitor.v1.cgroups",
    "io.containerd.tracing.processor.v1.otlp",
    "io.containerd.snapshotter.v1.aufs",
    "io.containerd.nri.v1.nri",
    # Plugin names in containerd 2.
    "io.containerd.cri.v1.images",
    "io.containerd.cri.v1.runtime",
    "io.containerd.monitor.container.v1.restart",
    "io.containerd.monitor.task.v1.cgroups",
)


class ContainerdChoice:
    """The selected containerd.

    `argv` and `path` are the command line and the PATH variable for a private instance, and are otherwise unset.

    `missing` is the reason why no containerd is available, or empty.
    """

    __slots__ = ("argv", "missing", "path", "socket")

    def __init__(self, *, socket: str = "", argv: list[str] | None = None, path: str = "", missing: str = "") -> None:
        self.socket = socket
        self.argv = argv or []
        self.path = path
        self.missing = missing


def prepare(
    settings: Settings, directory: str, run_path: Callable[[str], str], environ: Mapping[str, str]
) -> ContainerdChoice:
    """Select a containerd, write its configuration if it is private, and record the choice for the worker.

    Raises:
        StartupError: the data directory was created with a different storage driver.
    """
    had_private = os.path.isdir(_root_path(directory))
    runtime = find(settings.containerd, run_path(SOCKET), environ, root=os.geteuid() == 0, had_private=had_private)
    if not runtime.missing:
        check_driver(directory, settings.storage_driver)
    if runtime.argv:
        content = render_config(directory, run_path, settings.storage_driver, settings.storage_options)
        # The checksum is in the file name, so a changed configuration changes argv and restarts a running containerd.
        # CRC-32 is used because importing hashlib would cost 4 MB of memory.
        path = run_path(f"containerd-{binascii.crc32(content.encode()):08x}.toml")
        try:
            os.makedirs(os.path.join(directory, "containerd"), mode=0o711, exist_ok=True)
            write_atomically(path, content.encode(), sync=False)
        except OSError as error:
            raise StartupError(f"cannot write {path}: {(error.strerror or str(error)).lower()}") from error
        runtime.argv += ["--config", path]
    record = {
        "socket": runtime.socket,
        "private": bool(runtime.argv),
        "missing": runtime.missing,
        "driver": settings.storage_driver,
    }
    with contextlib.suppress(OSError):  # disk full: the previous record stays and is most likely identical
        write_atomically(run_path(RECORD), json.dumps(record).encode() + b"\n", sync=False)
    return runtime


def find(
    requested: str, private_socket: str, environ: Mapping[str, str], *, root: bool, had_private: bool = False
) -> ContainerdChoice:
    """Return the containerd to use.

    Args:
        requested: the path of a socket, "off", or empty to auto-detect.
        private_socket: the socket path for a private instance.
    """
    if requested == OFF:
        return ContainerdChoice(missing="containers are disabled on this node (--containerd off)")
    if not root:
        return ContainerdChoice(missing="swarmpyd is not running as root, so it cannot run containers")
    if requested:
        return ContainerdChoice(socket=requested)
    absent = [name for name in _PROGRAMS if not which(name, environ)]
    if had_private or not absent:
        return ContainerdChoice(socket=private_socket, argv=["containerd"], path=search_path(environ))
    if is_socket(_SYSTEM_SOCKET):
        return ContainerdChoice(socket=_SYSTEM_SOCKET)
    return ContainerdChoice(
        missing=f"{' and '.join(absent)} {'is' if len(absent) == 1 else 'are'} not installed on this node "
        "(Debian packages: containerd, runc); install them, and restart swarmpyd"
    )


def is_socket(path: str) -> bool:
    """Return whether there is a socket at `path`."""
    try:
        return stat.S_ISSOCK(os.stat(path).st_mode)
    except OSError:
        return False


def driver_record_path(directory: str) -> str:
    """Return the path of the file that records which storage driver holds this node's images and containers."""
    return os.path.join(directory, "containerd", "driver")


def check_driver(directory: str, requested: str) -> None:
    """Check that `requested`, unless empty, is the storage driver that this state directory was created with.

    Raises:
        StartupError: the drivers differ.
    """
    try:
        with open(driver_record_path(directory), encoding="utf-8") as file:
            recorded = file.read().strip()
    except OSError:
        return
    if requested and recorded and requested != recorded:
        raise StartupError(
            f"the images and containers in {directory} use the storage driver {recorded}, and {requested} "
            "cannot read them: "
            f"use --storage-driver {recorded}, or another state directory"
        )


def render_config(directory: str, run_path: Callable[[str], str], driver: str, options: str) -> str:
    """Return the TOML configuration of a private containerd.

    Args:
        driver: the requested storage driver, or empty to auto-detect.
        options: the driver's options as a JSON object.
    """
    # Disable the devmapper snapshotter unless it is the requested driver. Without a thin pool, it only logs errors.
    disabled = [*_DISABLED_PLUGINS, *(() if driver == "devmapper" else ("io.containerd.snapshotter.v1.devmapper",))]
    lines = [
        "version = 2",
        f"root = {_toml_string(_root_path(directory))}",
        f"state = {_toml_string(run_path('containerd'))}",
        f"disabled_plugins = {json.dumps(disabled)}",
        "[grpc]",
        f"address = {_toml_string(run_path(SOCKET))}",
        "[ttrpc]",
        f"address = {_toml_string(run_path('ttrpc.sock'))}",  # the default name can exceed the socket path limit
        "[debug]",
        'level = "warn"',
    ]
    chosen = json.loads(options or "{}")
    if driver and chosen:
        lines.append(f'[plugins."io.containerd.snapshotter.v1.{driver}"]')
        lines += [f"{_toml_string(name)} = {json.dumps(value)}" for name, value in chosen.items()]
    return "\n".join(lines) + "\n"


def _root_path(directory: str) -> str:
    return os.path.join(directory, "containerd", "root")


def _toml_string(value: str) -> str:
    """Quote a TOML string. JSON quoting is equivalent for any path."""
    return json.dumps(value, ensure_ascii=False)
