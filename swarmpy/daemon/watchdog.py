"""The watchdog of a trial (see `installation.py`): `python -m swarmpy.daemon.watchdog STATE_DIR RELEASE`.

swarmpyd starts the watchdog just before it execs a new release on trial, so that a rollback does not depend on the new
release. Unless the managers confirm the trial in time, the watchdog makes swarmpyd exit with an error. systemd then
starts the previous release (`current`) again.
"""

from __future__ import annotations

import contextlib
import select
import signal
import sys
import time
from pathlib import Path
from typing import Any, Final

from swarmpy.daemon.client import SupervisorClient, socket_path
from swarmpy.daemon.installation import FAILURE_RECORD, Installation, find_installation
from swarmpy.errors import SwarmError
from swarmpy.linux import syscalls
from swarmpy.linux.json_lines import log_line

TRIAL_TIMEOUT_S: Final = 45.0
"""How long a new release has to get confirmed before it is rolled back.

This is less than the managers' grace period for a restart, so that the node returns before its tasks are replaced.
"""
MAX_RESTARTS: Final = 3
"""How often one process may restart during a release's trial.

Replacing a process of the previous release counts as a restart.
"""
STOP_TIMEOUT_S: Final = 25.0
_SHUT_DOWN: Final = "swarmpyd was stopped"
_POLL_INTERVAL_S: Final = 0.25
_CALL_TIMEOUT_S: Final = 2.0


def process_failure(processes: object) -> str:
    """Return why one of the processes in a supervisor's status does not work, or "" if none has failed.

    The status comes from another release, so it may have any shape. This function must not raise on it, or the watchdog
    could no longer end the trial at its timeout.
    """
    for name, report in processes.items() if isinstance(processes, dict) else ():
        if not isinstance(report, dict):
            continue
        restarts = report.get("restarts")
        if report.get("state") == "failed" or (isinstance(restarts, int) and restarts > MAX_RESTARTS):
            return f"its {name} process failed ({report.get('error') or report.get('last_exit')})"
    return ""


def _is_shutting_down(status: dict[str, Any]) -> bool:
    """Return whether an admin is stopping the node.

    The watchdog must not kill swarmpyd then: the tasks would be left running, and systemd would restart the node.
    """
    return status.get("stopping") is True and status.get("restarting") is False


class Watchdog:
    """Watches the swarmpyd `pidfd` while it tries out `release`, and rolls the release back on failure."""

    def __init__(self, installation: Installation, state_dir: Path, release: str, pidfd: int) -> None:
        self._installation, self._state_dir, self._release, self._pidfd = installation, state_dir, release, pidfd

    def run(self, timeout_s: float) -> None:
        """Wait until the new release is confirmed or has failed.

        After a failure, roll the release back, and wait until swarmpyd has exited or is shutting down.
        """
        failure = self._wait_for_failure(timeout_s)
        if not failure or not self._installation.abort_trial():
            return
        with contextlib.suppress(OSError):  # if the disk is full, the log line below still reports the failure
            (self._state_dir / "run" / FAILURE_RECORD).write_text(failure)
        log_line(f"swarmpyd: returning from release {self._release} to {self._installation.current}: {failure}")
        if failure is _SHUT_DOWN or self._has_exited(0.0):
            return
        if self._call("exit_for_restart") and self._has_exited(STOP_TIMEOUT_S):
            return
        if not _is_shutting_down(self._call("status")):
            with contextlib.suppress(ProcessLookupError):
                syscalls.pidfd_send_signal(self._pidfd, signal.SIGKILL)

    def _wait_for_failure(self, timeout_s: float) -> str:
        deadline_s = time.monotonic() + timeout_s
        while self._installation.trial == self._release:
            if self._has_exited(_POLL_INTERVAL_S):
                return "swarmpyd exited"
            status = self._call("status")
            if _is_shutting_down(status):
                return _SHUT_DOWN
            if status.get("release") == self._release and (failure := process_failure(status.get("processes"))):
                return failure
            if time.monotonic() >= deadline_s:
                return f"the managers did not find it ready within {timeout_s:g} s"
        return ""

    def _has_exited(self, timeout_s: float) -> bool:
        return bool(select.select([self._pidfd], [], [], timeout_s)[0])

    def _call(self, op: str) -> dict[str, Any]:
        """Send a request to the supervisor and return the response.

        The result is empty if the supervisor is not listening yet, hangs, or sends an invalid response.
        """
        try:
            with SupervisorClient(socket_path(self._state_dir), timeout_s=_CALL_TIMEOUT_S) as client:
                return client.call(op)
        except (SwarmError, ValueError, AttributeError):  # the response may not be a JSON object
            return {}


def main() -> None:
    """Watch the swarmpyd whose pidfd is this process's standard input."""
    installation = find_installation(sys.executable)
    assert installation is not None, "only an installed release starts a trial"
    Watchdog(installation, Path(sys.argv[1]), sys.argv[2], sys.stdin.fileno()).run(TRIAL_TIMEOUT_S)


if __name__ == "__main__":
    main()
