"""Scenarios of the orchestrator as text: tests/testdata/orchestrator/*.txt.

node NAME [down|silent|drain|pause]   add or change a node; `remove-node NAME`
node NAME cut-off|off                 it is down together with most workers; it is known to be off
disk NODE stalled|ok                  the node reports a fault of its disk, or no longer
requests failing|ok                   what the reachable replicas do with their requests
service key=value ...                 create web, or update it: mode replicas total at-once image constraint, order
                                      parallelism delay monitor ratio action, condition restart-delay attempts
                                      window, grace, check=no, volume bind max-per-node spread,
                                      canary=N|P% promote deadline max-errors hook, port=TARGET,
                                      at-most-one=yes, defaults=safe (as if order and action had been left out)
look                                  what the orchestrator would do now, not done
plan                                  do it
step [N]                              plan, and everyone else's work, N times; prints what was done
settle                                until nothing happens any more
move SLOT NODE                        the running task of a slot is to go to a node
does PLACE.VERSION WHAT               script: serve fail complete reject never-ready never-prepared preparing needs-room
                                      needs-address needs-port needs-space not-listening fails-smoke-test hang-on-stop
                                      (`*` is any); or @NODE
end PLACE[.VERSION] STATE             the running task of a slot, or of a node, ends by itself
report NODE STATE                     the running task on a node has ended by itself, even if it was asked to stop since
restarted SLOT VERSION TIMES          its node reports that it has restarted the task in place after early crashes
health PLACE failing|ok               the health check of the slot's oldest running task fails, or passes again
wait SECONDS                          time passes
lead                                  another leader takes over
tasks                                 what there is
runs                                  the runs of a job
status                                the update's status
pause | resume | promote | abort      the user's request
verdict WHAT | hook STATE             the analysis, or the hook, of the current version has this result
run SECONDS                           like `settle`, but for no longer; prints what was done
go-idle | wake                        the autoscaler scales the service to zero, or back
traffic                               the tasks that get traffic
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partialmethod
from pathlib import Path

import msgspec
import pytest

from swarmpy.errors import SwarmError
from swarmpy.manager.orchestrator.actions import Action, StartPreparedTask, StartTask, StopTask
from swarmpy.manager.orchestrator.slot import is_free
from swarmpy.manager.policy.rebalance import start_rebalance
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.cluster.host_programs import DISK, ProgramFault, ProgramUse
from swarmpy.model.cluster.node import AbsenceCause, NodeAbsence
from swarmpy.model.spec.autoscaling import AutoscalingPolicy, ScalingDecision
from swarmpy.model.spec.rollout import UpdateHook
from swarmpy.model.spec.service_spec import (
    EndpointSpec,
    Mount,
    OmittedSettings,
    Placement,
    PortSpec,
    RestartPolicy,
    ServiceSpec,
)
from swarmpy.model.states import (
    Availability,
    FailureAction,
    HealthAction,
    ModeKind,
    MountType,
    NodeState,
    RestartCondition,
    TaskState,
    UpdateOrder,
    enum_name,
)
from swarmpy.model.workload.analysis import AnalysisVerdict
from swarmpy.model.workload.failures import record_status
from swarmpy.model.workload.hook import HookState
from swarmpy.model.workload.local_restart import LocalRestartPolicy, plan_local_restart
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.service import Move
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task, TaskStatus
from tests.support.cluster import TaskBehavior, node, service_spec
from tests.support.planning import PlannerHarness
from tests.support.scenario import check_scenario

TESTDATA = Path(__file__).parents[3] / "testdata" / "orchestrator"


class Story:
    """Runs the commands of one file."""

    def __init__(self) -> None:
        self.does: dict[tuple[str, str], TaskBehavior] = {}
        self.planning = PlannerHarness(script=self.script)
        self.spec: ServiceSpec = service_spec()
        self.created = False
        self.numbers: dict[str, int] = {}

    def script(self, task: Task) -> TaskBehavior:
        for key in (
            ("@", task.node_id),
            (str(task.slot_id), str(task.spec_version)),
            ("*", str(task.spec_version)),
            (str(task.slot_id), "*"),
        ):
            if key in self.does:
                return self.does[key]
        return TaskBehavior.SERVE

    def run(self, commands: list[str]) -> list[str]:
        lines: list[str] = []
        for command in commands:
            verb, *words = command.split()
            lines += getattr(self, f"do_{verb.replace('-', '_')}")(*words) or []
        return lines or ["ok"]

    def do_node(self, name: str, what: str = "", *labels: str) -> None:
        row = self.planning.tables.get(NODES, name) or node(name)
        self.planning.silent_nodes = self.planning.silent_nodes - {name} | ({name} if what == "silent" else set())
        cause = {"down": AbsenceCause.SILENT, "cut-off": AbsenceCause.NETWORK, "off": AbsenceCause.OFF}.get(what)
        absence = cause and NodeAbsence(row.absence.since if row.absence else self.planning.now, cause)
        state = NodeState.DOWN if absence else NodeState.READY
        availability = {"drain": Availability.DRAIN, "pause": Availability.PAUSE}.get(what, Availability.ACTIVE)
        spec = msgspec.structs.replace(row.spec, availability=availability)
        if labels:
            spec = msgspec.structs.replace(spec, labels=dict(label.split("=") for label in labels))
        if state is not row.state:
            row = msgspec.structs.replace(row, state=state, updated_at=self.planning.now)
        self.planning.tables.put(NODES, msgspec.structs.replace(row, spec=spec, absence=absence))

    def do_disk(self, name: str, what: str) -> None:
        row = self.planning.tables.get(NODES, name)
        faults = () if what == "ok" else (ProgramFault(DISK, f"is {what}", (ProgramUse.DISK,)),)
        description = msgspec.structs.replace(row.description, program_faults=faults)
        self.planning.tables.put(NODES, msgspec.structs.replace(row, description=description))

    def do_requests(self, what: str) -> None:
        self.planning.is_failing_requests = what == "failing"

    def do_remove_node(self, name: str) -> None:
        self.planning.tables.delete(NODES, name)

    def do_service(self, *settings: str) -> None:
        if self.created:
            self.spec = self.planning.service().spec  # a rollback may have changed it
        for setting in settings:
            key, value = setting.split("=", 1)
            self.spec = changed(self.spec, key, value)
        if self.created:
            self.planning.update(self.spec)
            if self.planning.service().is_idle:
                self.do_wake()  # as the API does
        else:
            self.planning.create(self.spec)
        self.created = True

    def do_move(self, *words: str) -> None:
        pairs = zip(words[::2], words[1::2], strict=True)
        running = {task.slot: task.id for task in self.planning.tasks() if task.is_endpoint}
        moves = [Move(task_id=running[int(slot)], slot=int(slot), node_id=node) for slot, node in pairs]
        start_rebalance(self.planning.tables, self.planning.service(), moves, self.planning.now)

    def request(self, action: RolloutAction) -> list[str] | None:
        try:
            self.planning.request(action)
        except SwarmError as error:
            return [f"error: {self.readable(error.message)}"]
        return None

    do_pause = partialmethod(request, RolloutAction.PAUSE)
    do_resume = partialmethod(request, RolloutAction.RESUME)
    do_promote = partialmethod(request, RolloutAction.PROMOTE)
    do_abort = partialmethod(request, RolloutAction.ABORT)

    def autoscale(self, replicas: int) -> None:
        service = self.planning.service()
        spec = msgspec.structs.replace(service.spec, autoscaling=AutoscalingPolicy(idle_after_s=60))
        decision = ScalingDecision(replicas=replicas, spec_revision=service.spec_revision)
        self.planning.tables.update(SERVICES, msgspec.structs.replace(service, spec=spec, autoscaled=decision))

    do_go_idle = partialmethod(autoscale, 0)
    do_wake = partialmethod(autoscale, 1)

    def do_verdict(self, what: str) -> None:
        self.planning.judge(AnalysisVerdict[what.upper().replace("-", "_")])

    def do_hook(self, state: str) -> None:
        self.planning.end_hook(HookState[state.upper()])

    def do_run(self, seconds: str) -> list[str]:
        start, lines = self.planning.now, []
        end = start + float(seconds)
        for _ in range(1000):
            revision = self.planning.tables.revision
            elapsed_s = self.planning.now - start
            lines += [f"{elapsed_s:g} s: {line}" if elapsed_s else line for line in self.do_step()]
            if self.planning.tables.revision == revision:
                if self.planning.now == end:
                    return lines or ["nothing happens"]
                self.planning.now = min(end, self.planning.decide()[1] or end)
        raise AssertionError("the service does not come to rest")

    def do_traffic(self) -> list[str]:
        return [f"traffic: {', '.join(map(self.named, self.planning.serving())) or 'none'}"]

    def do_look(self) -> list[str]:
        decision, wake_at = self.planning.decide()
        lines = [self.told(action) for group in decision.groups for action in group.actions]
        if decision.status is not None:
            lines.append(f"status {enum_name(decision.status.state)}: {decision.status.message}")
        if wake_at is not None:
            lines.append(f"look again in {wake_at - self.planning.now:g} s")
        return lines or ["nothing to do"]

    def do_plan(self) -> list[str]:
        before = self.planning.service().update_status
        lines = [self.told(action) for action in self.planning.plan()]
        after = self.planning.service().update_status
        if after != before:
            lines.append(f"status {enum_name(after.state)}: {self.readable(after.message)}")
        return lines or ["nothing to do"]

    def do_step(self, count: str = "1") -> list[str]:
        lines = []
        for _ in range(int(count)):
            lines += [line for line in self.do_plan() if line != "nothing to do"]
            self.planning.step()
        return lines

    def do_settle(self) -> list[str]:
        self.planning.settle()
        return self.do_tasks()

    def do_does(self, which: str, what: str) -> None:
        slot, _, version = which.partition(".")
        key = ("@", which[1:]) if which.startswith("@") else (slot, version)
        self.does[key] = TaskBehavior(what.replace("-", " "))

    def do_end(self, where: str, state: str) -> None:
        where, _, version = where.partition(".")
        place = SlotId(int(where)) if where.isdecimal() else SlotId(node_id=where)
        running = [t for t in self.planning.slots()[place] if t.state is TaskState.RUNNING and t.is_wanted]
        task = [t for t in running if version in ("", str(t.spec_version))][-1]
        self.planning.tables.update(TASKS, self.planning.workers.terminate(task, TaskState[state.upper()]))

    def do_report(self, node_id: str, state: str) -> None:
        (task,) = (task for task in self.planning.tasks() if task.node_id == node_id and task.occupies_node)
        self.planning.tables.update(TASKS, self.planning.workers.terminate(task, TaskState[state.upper()]))

    def do_restarted(self, slot: str, version: str, times: str) -> None:
        tasks, now = self.planning.slots()[SlotId(int(slot))], self.planning.now
        (task,) = (task for task in tasks if task.is_wanted and task.spec_version == int(version))
        ended = TaskStatus(state=TaskState.FAILED, at=now, ready_since=now - 1, error="exit code 1", exit_code=1)
        for _ in range(int(times)):
            restart = plan_local_restart(task.id, LocalRestartPolicy(), ended, now - 1)
            ended = msgspec.structs.replace(ended, local_restarts=restart.history)
        status = msgspec.structs.replace(task.status, at=now, ready_since=now, local_restarts=ended.local_restarts)
        self.planning.tables.update(TASKS, record_status(task, status, now))

    def do_health(self, slot: str, result: str) -> None:
        slot_id = SlotId(int(slot)) if slot.isdecimal() else SlotId(node_id=slot)
        task = next(task for task in self.planning.slots()[slot_id] if task.is_wanted)
        status = TaskStatus(TaskState.RUNNING, task.status_at)
        if result == "failing":
            failure = {"health_action": HealthAction.REPLACE, "not_ready_reason": "unhealthy: timed out"}
            status = msgspec.structs.replace(status, is_last_resort=True, **failure)
        else:
            status = msgspec.structs.replace(status, ready=True, ready_since=self.planning.now)
        self.planning.tables.update(TASKS, task.with_status(status))

    def do_wait(self, seconds: str) -> None:
        self.planning.now += float(seconds)

    def do_lead(self) -> None:
        self.planning = self.planning.fork()

    def do_tasks(self) -> list[str]:
        lines = []
        for tasks in self.planning.slots().values():
            shown = [task for task in tasks if not task.state.is_stopped]
            if not shown and not is_free(tasks):
                shown = tasks[-1:]
            lines += [self.described(task) for task in shown]
            if shown and len(tasks) > len(shown):
                lines[-1] += f" (after {len(tasks) - len(shown)} others)"
        return lines or ["no tasks"]

    def described(self, task: Task) -> str:
        line = f"{self.named(task)} {enum_name(task.state)} {task.node_id or '-'}{' ready' if task.ready else ''}"
        if task.desired_state is not TaskState.RUNNING:
            line += f", desired {enum_name(task.desired_state)}"
        if task.desired_reason:
            line += f": {self.readable(task.desired_reason)}"
        if task.hold_until > self.planning.now:
            line += f", in {task.hold_until - self.planning.now:.1f} s"
        return line

    def do_runs(self) -> list[str]:
        return [f"{run.iteration} {enum_name(run.state)} {run.message}".strip() for run in self.planning.service().runs]

    def do_status(self) -> list[str]:
        status = self.planning.service().update_status
        return [f"{enum_name(status.state)}: {self.readable(status.message)}"]

    def told(self, action: Action) -> str:
        match action:
            case StartTask():
                line = f"start web.{action.slot_id} v{action.spec_version}"
                line += " and hold it" if action.desired is TaskState.READY else ""
                return line + (f" for {action.hold_until - self.planning.now:.1f} s" if action.hold_until else "")
            case StopTask():
                reason = f": {self.readable(action.reason)}" if action.reason else " (it ended by itself)"
                return f"{enum_name(action.desired)} {self.readable(action.task_id)}{reason}"
            case StartPreparedTask():
                return f"release {self.readable(action.task_id)}"

    def readable(self, text: str) -> str:
        for task in self.planning.tables.all(TASKS):
            if task.id in text:
                text = text.replace(task.id, self.named(task))
        return text

    def named(self, task: Task) -> str:
        number = self.numbers.setdefault(task.id, len(self.numbers) + 1)
        return f"web.{task.slot_id}#{number} v{task.spec_version}"


def canary_setting(value: str) -> dict[str, object]:
    tasks, ratio = (0, float(value[:-1]) / 100) if value.endswith("%") else (int(value), 0.0)
    return {"canary_tasks": tasks, "canary_ratio": ratio}


ROLLOUT_SETTINGS: dict[str, Callable[[str], dict[str, object]]] = {
    "canary": canary_setting,
    "promote": lambda value: {"promote_after_s": float(value)},
    "deadline": lambda value: {"deadline_s": float(value)},
    "max-errors": lambda value: {"max_error_ratio": float(value)},
    "hook": lambda value: {"before_update": UpdateHook(command=(value,))},
}


def changed(spec: ServiceSpec, key: str, value: str) -> ServiceSpec:
    replace = msgspec.structs.replace
    update, task = spec.update, spec.task
    updates: dict[str, Callable[[], object]] = {
        "order": lambda: UpdateOrder[value.upper().replace("-", "_")],
        "parallelism": lambda: int(value),
        "delay_s": lambda: float(value),
        "monitor_s": lambda: float(value),
        "max_failure_ratio": lambda: float(value),
        "failure_action": lambda: FailureAction[value.upper()],
    }
    restarts: dict[str, Callable[[], object]] = {
        "condition": lambda: RestartCondition[value.upper().replace("-", "_")],
        "delay_s": lambda: float(value),
        "max_attempts": lambda: int(value),
        "window_s": lambda: float(value),
    }
    names = {"delay": "delay_s", "monitor": "monitor_s", "ratio": "max_failure_ratio", "action": "failure_action"}
    restart_names = {"restart-delay": "delay_s", "attempts": "max_attempts", "window": "window_s"}
    if key in ROLLOUT_SETTINGS:
        return replace(spec, release=replace(spec.release, **ROLLOUT_SETTINGS[key](value)))
    if key == "defaults":
        return replace(spec, omitted=OmittedSettings())
    if key == "at-most-one":
        return replace(spec, at_most_one=value == "yes")
    if key == "port":
        return replace(spec, endpoint=EndpointSpec(ports=(PortSpec(target=int(value), published=8080),)))
    if key == "replicas":
        return replace(spec, mode=replace(spec.mode, replicas=int(value)))
    if key in ("total", "at-once"):
        field = {"total": "total_completions", "at-once": "max_concurrent"}[key]
        return replace(spec, mode=replace(spec.mode, **{field: int(value)}))
    if key == "mode":
        return replace(spec, mode=replace(spec.mode, kind=ModeKind[value.upper().replace("-", "_")]))
    if key == "image":
        return replace(spec, task=replace(task, container=replace(task.container, image=value)))
    if key == "check":
        return replace(spec, task=replace(task, container=replace(task.container, readiness=None)))
    if key == "grace":
        return replace(spec, task=replace(task, container=replace(task.container, stop_grace_period_s=float(value))))
    if key == "constraint":
        return replace(spec, task=replace(task, placement=Placement(constraints=(value,))))
    if key in ("max-per-node", "spread"):
        rule = {"max_replicas": int(value)} if key == "max-per-node" else {"preferences": (f"spread={value}",)}
        return replace(spec, task=replace(task, placement=replace(task.placement, **rule)))
    if key in ("volume", "bind"):
        source, _, mode = value.partition(":")
        mount = Mount(type=MountType[key.upper()], source=source, target="/data", read_only=mode == "ro")
        return replace(spec, task=replace(task, container=replace(task.container, mounts=(mount,))))
    if names.get(key, key) in updates:
        name = names.get(key, key)
        return replace(spec, update=replace(update, **{name: updates[name]()}))
    name = restart_names.get(key, key)
    policy: RestartPolicy = replace(task.restart, **{name: restarts[name]()})
    return replace(spec, task=replace(task, restart=policy))


@pytest.mark.parametrize("path", sorted(TESTDATA.glob("*.txt")), ids=lambda path: path.stem)
def test_scenario(path: Path) -> None:
    check_scenario(path, Story().run)
