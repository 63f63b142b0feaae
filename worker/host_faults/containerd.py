"""Decides when to restart containerd after an upgrade or a hang, and when to report it as faulty. No I/O.

containerd outlives swarmpyd, but starts the installed shim for each container. After an upgrade the old containerd may
therefore be unable to start any container. A restart affects no container, since each depends only on its own shim.

    time  event                                         decision
     0    apt replaces containerd and its shim          wait: the package manager is at work
     7    a container crashes, and its successor fails  a fault, so that no version is blamed
    40    apt ends                                      restart, since the new files have not changed for one check
    41    the new containerd listens                    no fault

A downgrade is left to the next reboot: containerd 1.7 cannot talk to the shims of containerd 2, and kills their
containers. That happens when Debian's package replaces Docker's.

A containerd that hangs is restarted under the same conditions, unless the disk is what it waits for. Tasks leave the
node only if no restart is possible, or if it has not helped.

Every restart waits while a shim hangs: the new containerd would take that shim for dead, and kill its container.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from swarmpy.model.cluster.host_programs import ProgramFault, ProgramUse
from swarmpy.worker.host_faults.running import ProcessState
from swarmpy.worker.host_faults.silence import Silence

STOPPED_AFTER_S: Final = 15.0
"""How long containerd may be stopped before a fault is reported. A task's start is retried twice as long."""
RESTART_WAIT_S: Final = 60.0
"""How long a restart may take to cure a hang, before the node's tasks are better off elsewhere."""
HANG_RESTART_INTERVAL_S: Final = 600.0
"""The shortest time between two restarts for a hang. A containerd with many containers may be slow to start."""
SHIM_RETRY_S: Final = 15.0
"""How long a hung shim postpones a restart, after which the shims are tested again."""


@dataclass(frozen=True, slots=True)
class ContainerdObservation:
    """The state of containerd's process and installed files, as seen by one check.

    Attributes:
        files: identifies the installed containerd, shim and runtime.
        are_files_usable: containerd, the shim and the runtime are known to run, and `is_downgrade` has been determined.
        is_installing: the package manager is at work.
        is_downgrade: the installed containerd is of an earlier release than the running one.
        is_silent: containerd has not responded to the latest request, which involves neither a shim nor a write.
        is_working: one of its threads is running, or is waiting for the CPU, the disk or memory.
        is_disk_suspect: the node's disk has a fault, or is slow to respond.
    """

    state: ProcessState
    files: object = None
    are_files_usable: bool = True
    is_installing: bool = False
    is_downgrade: bool = False
    is_silent: bool = False
    is_working: bool = False
    is_disk_suspect: bool = False


class ContainerdRestartPolicy:
    """Decides when to restart containerd, from a series of observations. An external containerd is never restarted.

    Attributes:
        fault: why the running containerd cannot start containers, or needs a reboot; None if all is well.
        is_waiting: a restart is due soon, so the caller should check again shortly.
    """

    def __init__(self, socket: str, *, is_own: bool) -> None:
        self._socket, self._is_own = socket, is_own
        self._previous = ContainerdObservation(ProcessState.CURRENT)
        self._stopped_since_s: float | None = None
        self._restarted_for: object = None
        self._has_failed_start = False
        self._silence, self._hang_restarted_s = Silence(), -math.inf
        self._hung_shims: Sequence[str] = ()
        self._postponed_until_s = -math.inf
        self.fault: ProgramFault | None = None
        self.is_waiting = False

    def observe(self, observation: ContainerdObservation, now_s: float, *, has_failed_start: bool = False) -> bool:
        """Record an observation, and return whether to restart containerd now.

        Args:
            has_failed_start: a container has just failed to start, before its shim ran the OCI runtime.
        """
        previous, self._previous = self._previous, observation
        is_outdated = observation.state is ProcessState.OUTDATED
        self._has_failed_start = is_outdated and (self._has_failed_start or has_failed_start)
        if observation.state is not ProcessState.STOPPED:
            self._stopped_since_s = None
        elif self._stopped_since_s is None:
            self._stopped_since_s = now_s
        self._observe_silence(observation, now_s)
        is_new = observation.files != self._restarted_for  # restarting twice for the same files would not help
        is_safe = self._is_own and observation.are_files_usable and not observation.is_downgrade
        self.is_waiting = is_outdated and is_new and is_safe
        may_cure = is_safe and self.is_hung and now_s >= self._hang_restarted_s + HANG_RESTART_INTERVAL_S
        if not (self.is_waiting or may_cure):
            self._hung_shims = ()
        expects_cure = (may_cure and not self._hung_shims) or now_s < self._hang_restarted_s + RESTART_WAIT_S
        self.fault = self._find_fault(now_s, expects_cure=expects_cure)
        is_due = (self.is_waiting and observation.files == previous.files) or may_cure
        must_wait = observation.is_installing or observation.is_disk_suspect or now_s < self._postponed_until_s
        return is_due and not must_wait

    @property
    def is_hung(self) -> bool:
        return self._silence.is_hung

    def postpone_restart(self, hung_shims: Sequence[str], now_s: float) -> None:
        """Record that a restart was due, but would have killed the containers with these IDs."""
        self._hung_shims, self._postponed_until_s = hung_shims, now_s + SHIM_RETRY_S

    def record_restart(self, now_s: float) -> None:
        self._restarted_for, self._hung_shims = self._previous.files, ()
        if self.is_hung:
            self._hang_restarted_s = now_s

    def _observe_silence(self, observation: ContainerdObservation, now_s: float) -> None:
        if not observation.is_silent or (observation.is_disk_suspect and not self._silence.is_fault):
            self._silence.end()
        elif observation.state is not ProcessState.STOPPED:
            self._silence.observe(now_s, is_working=observation.is_working)

    def _find_fault(self, now_s: float, *, expects_cure: bool) -> ProgramFault | None:
        other = f"the containerd that serves {self._socket}"
        is_stopped = self._stopped_since_s is not None and now_s - self._stopped_since_s >= STOPPED_AFTER_S
        if is_stopped and not self.is_hung:  # after a restart, it may hang again before it listens
            problem = "is not running"
            action = "find the cause in `journalctl -u swarmpyd`" if self._is_own else f"start {other}"
        elif self._silence.is_fault:
            return self._hang_fault(other, expects_cure=expects_cure)
        elif self._previous.is_downgrade:
            problem = "was downgraded, and the earlier release cannot take over the running containers"
            uses = (ProgramUse.CONTAINERS,) if self._has_failed_start else ()
            return ProgramFault("containerd", problem, uses, action="reboot the node when its tasks may restart")
        elif self._has_failed_start:
            problem = "was replaced while it was running, and cannot start containers until it restarts"
            finish = "let the package manager finish, after which the node restarts containerd"
            action = self._shim_action() or (finish if self._is_own else f"restart {other}")
        else:
            return None
        return ProgramFault("containerd", problem, (ProgramUse.CONTAINERS,), action=action)

    def _hang_fault(self, other: str, *, expects_cure: bool) -> ProgramFault:
        if expects_cure:
            action = "wait a minute while the node restarts it"
            return ProgramFault("containerd", "does not respond", (ProgramUse.CONTAINERS,), action=action)
        action = (
            "find the cause in `journalctl -u swarmpyd`, or reboot the node" if self._is_own else f"restart {other}"
        )
        uses = (ProgramUse.CONTAINERS, ProgramUse.SUPERVISION)
        return ProgramFault("containerd", "does not respond", uses, action=self._shim_action() or action)

    def _shim_action(self) -> str:
        if not self._hung_shims:
            return ""
        return (
            f"stop task {self._hung_shims[0]}, whose shim hangs, for example by scaling its service to 0. The node "
            "then restarts containerd, which would otherwise have killed that task"
        )
