"""Container shutdown: a helper process stops all containers through containerd, then containerd is stopped."""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

import os

from swarmpy.daemon.child import STOPPED
from swarmpy.daemon.containerd import TASKS
from swarmpy.daemon.publish_drivers import FORWARDED_PORTS_FILE
from swarmpy.daemon.wireguard_go import MESH_DIRECTORY
from swarmpy.linux.json_lines import log_line

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Callable

    from swarmpy.daemon.child import ChildProcess
    from swarmpy.daemon.containerd import ContainerdChoice
    from swarmpy.linux.epoll_loop import Loop

_POLL_INTERVAL_S = 0.02
_TIMEOUT_S = 85.0  # longer than the helper needs: containerd start-up, the stop grace period, unmounting
_NETNS_DIRECTORY = "netns"
"""The directory in `run/` that holds the bind mounts of tasks' network namespaces."""
_NETWORK_MARKER = "wiring"
"""The entry in `run/` that exists while the node has network interfaces and firewall rules of its own."""


class ContainerShutdown:
    """One-shot shutdown of all containers: call `start`; `is_finished` becomes true when it has finished.

    A dead containerd is restarted first, because it is needed to remove containers and their mounts. The helper
    (`swarmpy.worker.ending`) has to import third-party libraries, so it is started only if there is something to clean
    up.
    """

    def __init__(
        self,
        loop: Loop,
        containerd: ChildProcess,
        helper: ChildProcess,
        run_path: Callable[[str], str],
        runtime: ContainerdChoice,
    ) -> None:
        self.is_finished = False
        self._loop = loop
        self._containerd = containerd
        self._helper = helper
        self._run_path = run_path
        self._runtime = runtime
        self._deadline_s = 0.0
        self._timed_out = False
        self._is_stopping = False

    def start(self) -> None:
        """Start stopping the containers."""
        self._deadline_s = self._loop.monotonic() + _TIMEOUT_S
        if self._needs_cleanup():
            if self._runtime.argv:
                self._containerd.ensure_running()
            self._helper.ensure_running()
            self._helper.disable_restart()
        self._poll()

    def _needs_cleanup(self) -> bool:
        if self._runtime.socket and not self._runtime.argv:
            return True  # this process cannot tell whether a shared containerd runs this node's containers
        markers = (_NETWORK_MARKER, FORWARDED_PORTS_FILE, MESH_DIRECTORY)
        return any(os.path.exists(self._run_path(name)) for name in markers) or any(
            _has_content(self._run_path(name)) for name in (TASKS, _NETNS_DIRECTORY)
        )

    def _poll(self) -> None:
        if self._helper.state == STOPPED and not self._is_stopping:
            if self._helper.last_status:
                log_line("swarmpyd: some containers could not be stopped; see above")
            self._is_stopping = True
            self._containerd.stop()
        elif not self._timed_out and self._loop.monotonic() > self._deadline_s:
            log_line("swarmpyd: timed out stopping the containers; some may still be running")
            self._timed_out = True
            self._helper.stop()
        self.is_finished = self._is_stopping and self._containerd.state == STOPPED
        if not self.is_finished:
            self._loop.call_later(_POLL_INTERVAL_S, self._poll)


def _has_content(directory: str) -> bool:
    """Return whether `directory` contains a file or a non-empty subdirectory."""
    try:
        with os.scandir(directory) as entries:
            return any(not entry.is_dir() or bool(os.listdir(entry.path)) for entry in entries)
    except OSError:
        return False
