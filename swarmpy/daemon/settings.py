"""The supervisor's start-up settings, and the command lines of its children."""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

import json
import os
import sys

from swarmpy.daemon.state import StartupError

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

TASKHOST = "taskhost"
CONTAINERD = "containerd"
DATAPLANE = "dataplane"
WORKER = "worker"
MANAGER = "manager"
API = "engineapi"  # serves the Docker Engine API; started on demand
HAPROXY = "haproxy"  # serves routes; started on request of the worker
# Serves routes on the ports that use the PROXY protocol; started on request of the worker.
PROXY_PROTOCOL_HAPROXY = "haproxy-proxy-protocol"
WIREGUARD = "wireguard-go"  # serves the mesh if the kernel cannot; started on request of the worker
PROCESSES = (TASKHOST, CONTAINERD, DATAPLANE, WORKER, MANAGER, API)  # in the order in which they start
CONTAINER_SHUTDOWN = "containerend"  # runs once, when the node shuts down with its tasks

ISOLATED_PYTHON = (sys.executable, "-E", "-P")
"""Runs Python ignoring the working directory and PYTHONPATH, so that a user's `click.py` cannot shadow ours."""

Commands = dict[str, list[str]]


class Settings:
    """The supervisor's settings, as strings and flags that can be passed through exec.

    Attributes:
        addr, data_addr: empty keeps the previous addresses, or uses the machine's primary address.
        containerd: a socket path or "off"; empty auto-detects.
        storage_driver, storage_options: a driver name (empty auto-detects) and its options as a JSON object.
        publish_driver: one of `publish_drivers.DRIVERS`; empty means the first driver in that list.
        api_sockets: the Engine API sockets in the format of `ApiSockets.open`; empty for none.
        allow_privileged, allow_devices: see `container_permissions`; devices are a JSON array of paths.
        group: the ID of the group with CLI access (see `access`); empty for none.
        arguments: swarmpyd's own arguments as a JSON array. It passes them on when it execs another release.
    """

    __slots__ = (
        "addr",
        "allow_devices",
        "allow_privileged",
        "api_sockets",
        "arguments",
        "containerd",
        "data_addr",
        "group",
        "processes",
        "publish_driver",
        "state_dir",
        "stop_tasks",
        "storage_driver",
        "storage_options",
    )

    def __init__(
        self,
        state_dir: str,
        *,
        addr: str = "",
        data_addr: str = "",
        stop_tasks: bool = False,
        processes: str = "",
        containerd: str = "",
        storage_driver: str = "",
        storage_options: str = "",
        publish_driver: str = "",
        allow_privileged: bool = False,
        allow_devices: str = "",
        group: str = "",
        api_sockets: str = "",
        arguments: str = "",
    ) -> None:
        self.state_dir = state_dir
        self.addr = addr
        self.data_addr = data_addr
        self.stop_tasks = stop_tasks
        self.processes = processes
        self.containerd = containerd
        self.storage_driver = storage_driver
        self.storage_options = storage_options
        self.publish_driver = publish_driver
        self.allow_privileged = allow_privileged
        self.allow_devices = allow_devices
        self.group = group
        self.api_sockets = api_sockets
        self.arguments = arguments

    def to_argv(self) -> list[str]:
        """Return the settings as arguments that `from_argv` reads back."""
        return [f"--{name.replace('_', '-')}={getattr(self, name)}" for name in self.__slots__ if getattr(self, name)]


def from_argv(argv: Sequence[str]) -> Settings:
    """Parse arguments produced by `Settings.to_argv`."""
    values = dict(argument.removeprefix("--").split("=", 1) for argument in argv)
    return Settings(
        values["state-dir"],
        addr=values.get("addr", ""),
        data_addr=values.get("data-addr", ""),
        stop_tasks="stop-tasks" in values,
        processes=values.get("processes", ""),
        containerd=values.get("containerd", ""),
        storage_driver=values.get("storage-driver", ""),
        storage_options=values.get("storage-options", ""),
        publish_driver=values.get("publish-driver", ""),
        allow_privileged="allow-privileged" in values,
        allow_devices=values.get("allow-devices", ""),
        group=values.get("group", ""),
        api_sockets=values.get("api-sockets", ""),
        arguments=values.get("arguments", ""),
    )


def package_root() -> str:
    """Return the directory that contains the `swarmpy` package."""
    return os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))


def child_commands(processes: str) -> Commands:
    """Return the command line of each child except containerd, without the common options.

    Args:
        processes: for tests, a JSON file that overrides command lines by child name; "" for none.

    Raises:
        StartupError: the file cannot be read, or names an unknown child.
    """
    task_host = os.path.join(package_root(), "swarmpy", "worker", "taskhost", "__main__.py")
    table = {
        # The task host does not need site-packages and is 1.5 MB smaller without it.
        TASKHOST: [*ISOLATED_PYTHON, "-S", task_host],
        DATAPLANE: [*ISOLATED_PYTHON, "-m", "swarmpy.worker.dataplane"],
        WORKER: [*ISOLATED_PYTHON, "-m", "swarmpy.worker"],
        MANAGER: [*ISOLATED_PYTHON, "-m", "swarmpy.manager"],
        API: [*ISOLATED_PYTHON, "-m", "swarmpy.engine_api"],
        CONTAINER_SHUTDOWN: [*ISOLATED_PYTHON, "-m", "swarmpy.short_process", "swarmpy.worker.ending"],
    }
    if processes:
        try:
            with open(processes, encoding="utf-8") as file:
                replaced = json.load(file)
        except (OSError, ValueError) as error:
            raise StartupError(f"--processes {processes}: cannot be read: {error}") from error
        if not isinstance(replaced, dict) or not set(replaced) <= set(table):
            raise StartupError(f"--processes {processes}: must be a JSON object with keys from {', '.join(table)}")
        table.update(replaced)
    return table


def child_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment for children: ours, without systemd's notification variables."""
    return {name: value for name, value in environment.items() if name not in ("NOTIFY_SOCKET", "WATCHDOG_PID")}
