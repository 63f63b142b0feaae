"""The rules for failed health checks, and the faults that the checks find.

70. An unhealthy task gets traffic exactly while no replica is healthy, unless it is a member or has a readiness check.
    That is a critical issue.
71. A task that may overlap stops only once its successor is healthy, or after five minutes without managers. While no
    replica is healthy, one successor is tried at a time.
72. Any other task is restarted, and never runs twice. The only replica of a database is not killed by its check.
73. A task with data gets time to recover at every start, and twice as much after each start that took too long.
74. A check never ends a service for good.
75. A check that the node cannot run stops nothing.
76. Nor does a check whose program is missing. Its task gets traffic while no other is healthy, unless it is a member,
    but its version is bad. See `missing_programs.py`.

This module has the parts that hold at every moment. `failing_checks.py` checks the deadlines.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from swarmpy.model.states import TaskState
from swarmpy.worker.health.probe import ProbeResult, not_run_result
from tests.sim.production.checked_worker import HEALTH_COMMAND
from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.health_services import (
    DEADLINE_S,
    LEGACY,
    NEVER_KILLED,
    OVERLAPPING,
    WITH_DATA,
)
from tests.sim.production.model import Model
from tests.sim.production.worker import STARTUP_S, Process, Worker

UNATTENDED_S = 300.0
SICK = "-sick"
"""Ends the name of an image whose tasks never pass their check."""
BARE = "-bare"
"""Ends the name of an image that lacks the program of its check."""


@dataclass
class CheckFaults:
    """Attributes:
    failing: the services whose checks all fail, as if their database were away.
    exiting: the services whose programs cannot start meanwhile.
    hung: the ids of the tasks that fail their checks until they are restarted.
    recovery_s: by service, how long a start takes. One that is interrupted starts over.
    broken_nodes: the nodes that cannot run checks.
    without_program: the services and images whose tasks lack the program of their check.
    """

    failing: set[str] = field(default_factory=set)
    exiting: set[str] = field(default_factory=set)
    hung: set[str] = field(default_factory=set)
    recovery_s: dict[str, float] = field(default_factory=dict)
    broken_nodes: set[str] = field(default_factory=set)
    without_program: set[str] = field(default_factory=set)


class HealthObserver:
    """Runs the tasks' checks, and checks the rules at the moment when a node starts or stops a task.

    Attributes:
        changed: the services whose tasks a user's command may start and stop.
        passed: the ids of the tasks that have passed their check since their programs started.
        interruptions: by service, how many tasks were stopped.
    """

    cluster: SimulatedCluster

    def __init__(self, model: Model) -> None:
        self._model = model
        self.faults = CheckFaults()
        self.changed: set[str] = set()
        self.passed: set[str] = set()
        self.interruptions: Counter[str] = Counter()
        self._started_at: dict[str, float] = {}
        self._contact_at: dict[str, float] = {}
        self._missed_deadlines: Counter[tuple[str, int | str]] = Counter()

    def attach(self, cluster: SimulatedCluster) -> None:
        self.cluster = cluster

    def live(self, service: str) -> list[Process]:
        processes = (process for worker in self.cluster.workers.values() for process in worker.live)
        return [process for process in processes if process.version.name == service]

    def result_of(self, process: Process) -> ProbeResult:
        faults, name = self.faults, process.version.name
        if process.node in faults.broken_nodes:
            return not_run_result("read-only file system", is_nodes_fault=True)
        if self._lacks_program(process):
            return ProbeResult(False, missing_program=HEALTH_COMMAND[0])
        is_starting = process.id not in self.passed and self._uptime_s(process) < faults.recovery_s.get(name, STARTUP_S)
        if is_starting or name in faults.failing or process.id in faults.hung or process.image.endswith(SICK):
            return ProbeResult(False, "status 503")
        self.passed.add(process.id)
        del self._missed_deadlines[_slot_key(process)]
        return ProbeResult(True)

    def result_of_other(self, process: Process, command: tuple[str, ...]) -> ProbeResult:
        return ProbeResult(True)

    def _lacks_program(self, process: Process) -> bool:
        return process.image.endswith(BARE) or bool({process.version.name, process.image} & self.faults.without_program)

    def exits(self, process: Process) -> bool:
        return process.version.name in self.faults.exiting and process.id not in self.passed

    def started(self, process: Process) -> None:
        name = process.version.name
        self.log(f"{_label(process)} starts")
        self._started_at[process.id] = self.cluster.clock.now()
        if name in WITH_DATA and self._others_in_slot(process):
            self._report(f"rule 72: {_label(process)} started beside its predecessor")

    def revived(self, process: Process) -> None:
        self.passed.discard(process.id)
        self.faults.hung.discard(process.id)
        self.started(process)

    def interrupting(self, process: Process, *, is_by_check: bool) -> None:
        name, label = process.version.name, _label(process)
        self.log(f"{label} is stopped: {'by its check' if is_by_check else process.reason}")
        self.interruptions[name] += 1
        if is_by_check and self._lacks_program(process):
            self._report(f"rule 76: {label} was stopped although its check could not run")
        if name == LEGACY or (name in self.changed and (not is_by_check or self._is_new_version(process))):
            return
        if process.node in self.faults.broken_nodes:
            self._report(f"rule 75: {label} was stopped although its node could not run the check")
        elif name in NEVER_KILLED:
            self._report(f"rule {72 if name in WITH_DATA else 74}: {label} was stopped")
        elif name in OVERLAPPING and process.id in self.passed:
            self._check_successor(process, is_by_check=is_by_check)
        elif name in WITH_DATA and process.id not in self.passed:
            self._check_recovery_time(process)

    def _is_new_version(self, process: Process) -> bool:
        return process.version.number == self.cluster.service(process.version.name).spec_version

    def _check_successor(self, process: Process, *, is_by_check: bool) -> None:
        has_waited = self.cluster.clock.now() - self._contact_at[process.node] >= UNATTENDED_S
        has_successor = any(other.id in self.passed for other in self._others_in_slot(process))
        if not (has_waited if is_by_check else has_successor):
            self._report(f"rule 71: {_label(process)} was stopped without a healthy successor")

    def _check_recovery_time(self, process: Process) -> None:
        allowed_s = DEADLINE_S * 2 ** self._missed_deadlines[_slot_key(process)]
        self._missed_deadlines[_slot_key(process)] += 1
        if self._uptime_s(process) < allowed_s:
            self._report(f"rule 73: {_label(process)} had {self._uptime_s(process):.0f} s, and not {allowed_s:g} s")

    def ticked(self) -> None:
        now = self.cluster.clock.now()
        self._contact_at |= {name: now for name, worker in self.cluster.workers.items() if worker.has_session}
        for name in set(OVERLAPPING) - self.changed:
            live = self.live(name)
            successors = [process for process in live if self._is_successor(process)]
            if len(successors) > 1 and all(self._has_waited_in_vain(process) for process in successors):
                self._report(f"rule 71: {', '.join(map(_label, successors))} are tried at once")

    def _is_successor(self, process: Process) -> bool:
        is_new = process.status.state is TaskState.STARTING and process.desired is TaskState.RUNNING
        return is_new and bool(self._others_in_slot(process))

    def _has_waited_in_vain(self, process: Process) -> bool:
        """Return whether a successor is a repeated try. Replicas fail one by one, so each may get a first one."""
        task = self.cluster.task(process.id)
        return process.version.name in self.faults.failing and task is not None and task.restarts > 1

    def stopping(self, process: Process) -> None:
        """`interrupting` covers this."""

    def rebooting(self, worker: Worker) -> None:
        """No rule of this class concerns an ordered reboot."""

    def restarting(self, worker: Worker) -> None:
        """No rule of this class concerns an upgrade."""

    def pausing(self, process: Process) -> None:
        """No rule of this class concerns a pause."""

    def _others_in_slot(self, process: Process) -> list[Process]:
        others = (other for other in self.live(process.version.name) if other is not process)
        return [other for other in others if _slot_key(other) == _slot_key(process)]

    def _uptime_s(self, process: Process) -> float:
        return self.cluster.clock.now() - self._started_at[process.id]

    def log(self, line: str) -> None:
        self._model.log.append(f"   {self.cluster.clock.now():.1f} {line}")

    def _report(self, violation: str) -> None:
        self.log(violation)
        self._model.violations.append(violation)


def _slot_key(process: Process) -> tuple[str, int | str]:
    return process.version.name, process.slot or process.node


def _label(process: Process) -> str:
    return f"{process.version.name}.{process.slot} ({process.id[:6]}, v{process.version.number}) on {process.node}"
