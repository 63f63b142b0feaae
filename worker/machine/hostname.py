"""The node's hostname. It follows the machine's hostname, unless the source of a mount depends on it."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import Mount
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.util.files import write_atomic
from swarmpy.worker.machine.host import NodeEnvironment

CHECK_INTERVAL_S: Final = 5.0
_log: Final = structlog.get_logger()


class NodeHostname:
    """The hostname that the node reports to the managers, and that `{{.Node.Hostname}}` expands to.

    Once a task has a mount such as `data-{{.Node.Hostname}}`, the name is stored and no longer changes. Otherwise the
    task's successor would start on an empty volume.
    """

    def __init__(self, node_env: NodeEnvironment, machine_name: Callable[[], str] = socket.gethostname) -> None:
        self._machine_name = machine_name if node_env.follows_hostname else lambda: node_env.hostname
        self._path = node_env.state_dir / "worker" / "hostname"
        self._is_pinned, self._writer = False, BackgroundWriter()
        self.value = node_env.hostname
        self.refresh(())

    def refresh(self, mounts: Iterable[Mount]) -> None:
        """Re-read the hostname. If the source of any mount uses `Node.Hostname`, keep the current name for good."""
        try:
            pinned = self._path.read_text(errors="replace").strip() if self._path.exists() else ""
            if not pinned and any("Node.Hostname" in mount.source for mount in mounts):
                self._writer.write(self._path, partial(write_atomic, self._path, f"{self.value}\n".encode()))
                pinned = self.value
        except (OSError, SwarmError) as error:
            _log.warning("hostname_check_failed", error=str(error))
            return
        self.value, self._is_pinned = pinned or self._machine_name(), bool(pinned)

    @property
    def problem(self) -> str:
        if not self._is_pinned or self.value == self._machine_name():
            return ""
        return (
            f"this node keeps the hostname {self.value}, because a mount's source has used {{{{.Node.Hostname}}}}: to "
            f"follow the machine's, write the old name into such mounts, and then delete {self._path}"
        )
