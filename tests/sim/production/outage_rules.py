"""The rules for outages of nodes, links and managers. They are judged by what the nodes really run.

20. A node without managers restarts a crashed task by its restart policy, and the managers count that later. It never
    revives a task that it was told to stop, a job's task, a writer to a network file system, or a task after a reboot.
21. A node that reaches a manager is not down, and a dead node is noticed however often the leader changes.
22. Being unreachable stops nothing. A task stops only for a replacement, and stays if none has started.
23. When most workers fall silent together, each service first gets only one reachable replica, and an issue has the
    command for the rest. They follow at that command, after ten minutes, or when the service fails its requests.
24. A job's task is repeated only if it has failed, or its node has been silent for five minutes.
25. A service with `at_most_one` never runs twice. An issue has the command that confirms that its node is off.

This module has the parts that hold at every moment. `outages.py` checks the deadlines.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from swarmpy.manager.store.tables import TASKS
from swarmpy.model.states import RestartCondition, TaskState, UpdateOrder
from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.model import Model
from tests.sim.production.outage_services import JOBS, QUEUE, REPORT, UPLOADS, WEB
from tests.sim.production.worker import Process, Worker

JOB_WAIT_S = 300.0
IN_FLIGHT_S = 1.0
"""For this long after a node has returned, orders may still arrive that the leader gave before."""


@dataclass
class Start:
    """The first start of a task.

    Attributes:
        run: the number of its job's run.
        boot: how often its node had booted.
        may_be_repeated: whether it is a job's task whose node has been silent for long enough.
    """

    process: Process
    at: float
    run: int
    boot: int
    may_be_repeated: bool = False


class OutageObserver:
    """Checks the rules at the moment when a node starts or stops a task.

    Attributes:
        starts: by task id, oldest first.
        restarts: by task id, how often its node has restarted it in place.
        only_copies: the services that were last created with `at_most_one`.
        changed, drained: the services and the nodes whose tasks a user's command may stop.
    """

    cluster: SimulatedCluster

    def __init__(self, model: Model) -> None:
        self._model = model
        self.starts: dict[str, Start] = {}
        self.restarts: Counter[str] = Counter()
        self.only_copies: set[str] = set()
        self.changed: set[str] = set()
        self.drained: set[str] = set()
        self._contact_at: dict[str, float] = {}
        self._connected_since: dict[str, float] = {}

    def attach(self, cluster: SimulatedCluster) -> None:
        self.cluster = cluster

    def processes(self, service: str = "") -> list[Process]:
        """Return the running tasks of a service, or of all, whether or not the managers reach them."""
        processes = (process for worker in self.cluster.workers.values() for process in worker.processes.values())
        return [process for process in processes if process.is_running and service in ("", process.version.name)]

    def ticked(self) -> None:
        now = self.cluster.clock.now()
        for name, worker in self.cluster.workers.items():
            if worker.has_session:
                self._contact_at[name] = now
                self._connected_since.setdefault(name, now)
                continue
            self._connected_since.pop(name, None)
            if now - self._contact_at.get(name, now) >= JOB_WAIT_S:
                for task_id in worker.processes.keys() & self.starts.keys():
                    self.starts[task_id].may_be_repeated = True

    def started(self, process: Process) -> None:
        name = process.version.name
        self._log(f"{_label(process)} starts")
        self._check_only_copy(process)
        task, worker = self.cluster.store.view().get(TASKS, process.id), self.cluster.workers[process.node]
        start = Start(process, self.cluster.clock.now(), task.iteration, worker.boots)
        if name in JOBS:
            self._check_repetition(start)
        elif not self._is_expected_to_stop(process):
            self._check_replacement(process)
        self.starts[process.id] = start

    def revived(self, process: Process) -> None:
        self._log(f"{_label(process)} is restarted in place")
        self._check_only_copy(process)
        if reason := self.reason_to_stay_down(process):
            self._report(f"rule 20: {_label(process)} was revived although {reason}")
        self.restarts[process.id] += 1

    def stopping(self, process: Process) -> None:
        self._log(f"{_label(process)} is told to stop: {process.reason}")
        if self._is_expected_to_stop(process):
            return
        others = [other for other in self._slot_of(process) if other.desired <= TaskState.RUNNING]
        # An order cannot be taken back, so a replacement also counts if it has failed since.
        since = self.starts[process.id].at
        later = [start.process for start in self.starts.values() if start.at > since]
        later = [other for other in later if _slot_key(other) == _slot_key(process)]
        if process.version.name in JOBS:
            is_replaced = self.starts[process.id].may_be_repeated
        elif self._is_start_first(process.version.name):
            is_replaced = any(other.status.ready for other in others) or any(map(_was_ready, later))
        else:
            is_replaced = bool(later) or any(not other.status.state.is_stopped for other in others)
        if not is_replaced:
            self._report(f"rule 22: {_label(process)} was stopped without a replacement: {process.reason}")

    def rebooting(self, worker: Worker) -> None:
        """No rule of this class concerns an ordered reboot."""

    def restarting(self, worker: Worker) -> None:
        """No rule of this class concerns an upgrade."""

    def pausing(self, process: Process) -> None:
        """No rule of this class concerns a pause."""

    def reason_to_stay_down(self, process: Process) -> str:
        """Return why a node without managers must not restart a task that has crashed; empty if it must."""
        name, policy = process.version.name, process.version.task.restart
        reasons = {
            "it was told to stop": process.desired > TaskState.RUNNING or not process.is_assigned,
            "it belongs to a job": name in JOBS,
            "it writes to a network file system": name == UPLOADS,
            "its node has rebooted": self.starts[process.id].boot != self.cluster.workers[process.node].boots,
            "its restart policy is none": policy.condition is RestartCondition.NONE,
            "its attempts are used up": 0 < policy.max_attempts <= self.restarts[process.id],
        }
        return next((reason for reason, holds in reasons.items() if holds), "")

    def _check_only_copy(self, process: Process) -> None:
        others = [other for other in self.processes(process.version.name) if other is not process]
        if process.version.name in self.only_copies and others:
            self._report(f"rule 25: {_label(process)} started while {_label(others[0])} ran")

    def _check_replacement(self, process: Process) -> None:
        for original in self._slot_of(process):
            is_back = original.status.ready and self._has_reported(original.node)
            if is_back and original.node not in self.drained:
                self._report(f"rule 22: {_label(process)} started although {_label(original)} was back")

    def _check_repetition(self, start: Start) -> None:
        process = start.process
        for earlier in self.starts.values():
            other, state = earlier.process, earlier.process.status.state
            if other.version.service_id != process.version.service_id or other.node not in self.cluster.workers:
                continue
            is_repeated = earlier.run == start.run and state is TaskState.COMPLETE
            is_overlapping = other.is_running and (earlier.run == start.run or process.version.name == REPORT)
            is_unknown = earlier.may_be_repeated and (not self._has_reported(other.node) or other.stops_at is not None)
            if (is_repeated or is_overlapping) and not is_unknown:
                self._report(f"rule 24: {_label(process)} started although {_label(other)} was {state.name}")

    def _slot_of(self, process: Process) -> list[Process]:
        """Return the other tasks of a replica that their nodes still know."""
        processes = (other for worker in self.cluster.workers.values() for other in worker.processes.values())
        return [other for other in processes if other is not process and _slot_key(other) == _slot_key(process)]

    def _has_reported(self, node: str) -> bool:
        now = self.cluster.clock.now()
        return self.cluster.workers[node].has_session and now - self._connected_since.get(node, now) >= IN_FLIGHT_S

    def _is_expected_to_stop(self, process: Process) -> bool:
        return process.version.name in self.changed or process.node in self.drained

    def _is_start_first(self, name: str) -> bool:
        is_chosen = name == QUEUE and self.cluster.service(name).spec.update.order is UpdateOrder.START_FIRST
        return name == WEB or is_chosen

    def _log(self, line: str) -> None:
        self._model.log.append(f"   {self.cluster.clock.now():.1f} {line}")

    def _report(self, violation: str) -> None:
        self._log(violation)
        self._model.violations.append(violation)


def _slot_key(process: Process) -> tuple[str, int | str]:
    return process.version.service_id, process.slot or process.node


def _was_ready(process: Process) -> bool:
    return bool(process.status.ready_since or process.status.local_restarts)


def _label(process: Process) -> str:
    return f"{process.version.name}.{process.slot} ({process.id[:6]}) on {process.node}"
