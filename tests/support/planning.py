"""A synchronous harness for the orchestrator's planner, with in-memory rows and no event loop.

It is fast enough for scenarios and properties with thousands of steps, and uses the real code to plan and apply
changes.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Collection
from typing import Any, cast

import msgspec

from swarmpy.manager.api.rollouts import control_update
from swarmpy.manager.orchestrator.actions import Action
from swarmpy.manager.orchestrator.apply import ServiceChangePlan, apply
from swarmpy.manager.orchestrator.history import creation_order
from swarmpy.manager.orchestrator.planner import reconcile_slots
from swarmpy.manager.orchestrator.progress import ServiceProgressTracker, tracker_for
from swarmpy.manager.orchestrator.service_context import Observations, ServiceContext
from swarmpy.manager.orchestrator.symptoms import SymptomLog
from swarmpy.manager.policy.update_policy import rollback_target
from swarmpy.manager.store.rows import TableRows
from swarmpy.manager.store.tables import CLUSTERS, SERVICE_VERSIONS, SERVICES, TABLES, TASKS, T, Table
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.analysis import Analysis, AnalysisVerdict
from swarmpy.model.workload.hook import HookRun, HookState
from swarmpy.model.workload.job import append_run
from swarmpy.model.workload.rollout_progress import is_withheld
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.service import Service, ServiceVersion, UpdateStatus, version_id
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.template import target_ports
from swarmpy.util.ids import new_id
from tests.support.cluster import FakeWorkers, Script, random_source


class FakeTransaction:
    """A `Transaction` over plain rows that is also its own view. Every write increments the revision."""

    def __init__(self) -> None:
        self.revision = 0
        self._rows: dict[Table[Any], TableRows[Any]] = {table: TableRows(table) for table in TABLES}

    def copy(self) -> FakeTransaction:
        twin = FakeTransaction()
        twin.revision = self.revision
        for table, rows in self._rows.items():
            for row in rows.all():
                twin._rows[table].put(row)
        return twin

    def rows(self, table: Table[T]) -> TableRows[T]:
        return cast("TableRows[T]", self._rows[table])

    def get(self, table: Table[T], id: str) -> T | None:  # noqa: A002 - the name is the Protocol's
        return self.rows(table).get(id)

    def all(self, table: Table[T]) -> Collection[T]:
        return list(self.rows(table).all())

    def find(self, table: Table[T], index: str, key: str) -> Collection[T]:
        return list(self.rows(table).find(index, key))

    def count(self, table: Table[T], index: str, key: str) -> int:
        return self.rows(table).count(index, key)

    def after(self, table: Table[T], id: str, limit: int) -> list[T]:  # noqa: A002 - the name is the Protocol's
        return self.rows(table).after(id, limit)

    @property
    def is_full(self) -> bool:
        return False

    def create(self, table: Table[T], obj: T) -> T:
        assert self.get(table, obj.id) is None, f"{obj.id} exists"
        return self.put(table, obj)

    def update(self, table: Table[T], obj: T) -> T:
        stored = self.get(table, obj.id)
        assert stored is not None, f"{obj.id} does not exist"
        assert stored.version == obj.version, f"{obj.id} is out of sequence"
        return self.put(table, obj)

    def put(self, table: Table[T], obj: T) -> T:
        self.revision += 1
        row: T = msgspec.structs.replace(obj, version=self.revision)  # type: ignore[type-var]  # rows are structs
        self.rows(table).put(row)
        return row

    def delete(self, table: Table[T], id: str) -> None:  # noqa: A002 - the name is the Protocol's
        assert self.rows(table).remove(id) is not None, f"{id} does not exist"


class PlannerHarness:
    """One service and its tasks. `plan` runs a full reconcile pass; `step` simulates all other components."""

    def __init__(self, *, now: float = 1000.0, script: Script | None = None) -> None:
        self.tables = FakeTransaction()
        self.now = now
        self._random = random_source()
        self.workers = FakeWorkers(lambda: self.tables, lambda: self.now, script)
        self._symptoms = SymptomLog(0.0)
        self.silent_nodes: set[str] = set()
        self.is_failing_requests = False
        self.progress: ServiceProgressTracker | None = None

    def fork(self) -> PlannerHarness:
        """Simulate a leader change: return a harness with the same rows but no in-memory state."""
        twin = PlannerHarness(now=self.now, script=self.workers.script)
        twin.tables = self.tables.copy()
        twin._random = random_source(self.tables.revision + 1)
        return twin

    def create(self, spec: ServiceSpec, service_id: str = "web") -> None:
        runs = append_run((), 1, self.now, kept=3) if spec.mode.kind.is_job else ()
        service = Service(id=service_id, spec=spec, created_at=self.now, updated_at=self.now, runs=runs)
        service = msgspec.structs.replace(service, has_safe_defaults=True)
        self.tables.create(SERVICES, service)
        self._add_version(service)

    def update(self, spec: ServiceSpec, service_id: str = "web") -> None:
        before = self.service(service_id)
        changed = (before.spec.task, target_ports(before.spec)) != (spec.task, target_ports(spec))
        runs = append_run(before.runs, before.spec_version + changed, self.now, kept=3) if spec.mode.kind.is_job else ()
        after = msgspec.structs.replace(
            before,
            spec=spec,
            previous_spec=rollback_target(before, spec),
            spec_version=before.spec_version + changed,
            updated_at=max(self.now, before.updated_at + 0.001),
            runs=runs,
            update_status=UpdateStatus() if changed else before.update_status,
        )
        self.tables.update(SERVICES, after)
        if changed:
            self._add_version(after)

    def request(self, action: RolloutAction, service_id: str = "web") -> None:
        """Pause, resume, promote or abort through the API's own code."""
        if not self.tables.all(CLUSTERS):
            self.tables.create(CLUSTERS, Cluster(id="cluster", feature_level=features.LEVEL))
        self.tables.revision += 1  # like a real transaction, this one has a later revision than all stored rows
        control_update(service_id, action, self.now, self.tables)

    def judge(self, verdict: AnalysisVerdict, service_id: str = "web") -> None:
        service = self.service(service_id)
        analysis = Analysis(spec_version=service.spec_version, verdict=verdict, message="31% errors")
        self.tables.update(SERVICES, msgspec.structs.replace(service, analysis=analysis))

    def end_hook(self, state: HookState, service_id: str = "web") -> None:
        service = self.service(service_id)
        run = HookRun(spec_version=service.spec_version, state=state, message="the hook exited with status 1")
        self.tables.update(SERVICES, msgspec.structs.replace(service, hook_run=run))

    def serving(self, service_id: str = "web") -> list[Task]:
        """Return the tasks that get traffic."""
        service = self.service(service_id)
        return [task for task in self.tasks(service_id) if task.is_endpoint and not is_withheld(service, task)]

    def service(self, service_id: str = "web") -> Service:
        row = self.tables.get(SERVICES, service_id)
        assert row is not None
        return row

    def versions(self, service_id: str = "web") -> list[ServiceVersion]:
        return list(self.tables.find(SERVICE_VERSIONS, "service_id", service_id))

    def tasks(self, service_id: str = "web") -> list[Task]:
        rows = self.tables.find(TASKS, "service_id", service_id)
        return sorted(rows, key=lambda task: (task.slot, *creation_order(task)))

    def slots(self, service_id: str = "web") -> dict[SlotId, list[Task]]:
        slots: defaultdict[SlotId, list[Task]] = defaultdict(list)
        for task in self.tasks(service_id):
            slots[task.slot_id].append(task)
        return dict(slots)

    def decide(self, service_id: str = "web") -> tuple[ServiceChangePlan, float | None]:
        """Return what the orchestrator would write now, and the time of its next timer, if any."""
        service = self.service(service_id)
        if self._symptoms.updated_at != service.updated_at:
            self._symptoms = SymptomLog(service.updated_at)
        seen = Observations(
            0.0, self._symptoms, self.silent_nodes.__contains__, lambda _: self.is_failing_requests, lambda _: ()
        )
        context = ServiceContext(lambda: self.tables, service, self.now, seen)
        slots = self.slots(service_id)
        progress = tracker_for(service, self.progress)
        looks = list(reconcile_slots(context, slots, progress))
        step = progress.next_step(context, lambda place: slots.get(place, ()))
        self.progress = None if step.is_over else progress
        groups = [*(group for look in looks for group in look.groups), *step.groups]
        wakes = [at for at in (*(look.wake_at for look in looks), step.wake_at) if at not in (None, math.inf)]
        return ServiceChangePlan(service, tuple(groups), step.status, step.ended, step.rollout_status), min(
            wakes, default=None
        )

    def plan(self, service_id: str = "web", *, transactions: int | None = None) -> list[Action]:
        """Decide and write. `transactions` limits the number of writes, to simulate losing leadership."""
        decision, _ = self.decide(service_id)
        done: list[Action] = []
        left: ServiceChangePlan | None = decision
        while left is not None and transactions != 0:
            some, left = apply(self.tables, left, now=self.now, new_id=lambda: new_id(self._random))
            done += some
            transactions = None if transactions is None else transactions - 1
        return done

    def step(self, only: Collection[str] | None = None) -> int:
        """Advance every task, or those in `only`, by one state. Return how many changed."""
        load = Counter(task.node_id for task in self.tables.all(TASKS) if task.occupies_node)
        moved = 0
        for task in sorted(self.tables.all(TASKS), key=lambda task: task.id):
            if only is None or task.id in only:
                after = self.workers.advance(task, load)
                if after is not task:
                    self.tables.update(TASKS, after)
                    moved += 1
        return moved

    def settle(self, service_id: str = "web", *, rounds: int = 2000) -> None:
        """Plan, step and advance time until the service converges."""
        for _ in range(rounds):
            before = self.service(service_id)
            acted = bool(self.plan(service_id)) or self.service(service_id) != before
            if self.step() or acted:
                continue
            _, wake_at = self.decide(service_id)
            if wake_at is None:
                return
            self.now = max(self.now, wake_at)
        raise AssertionError(f"{service_id} does not come to rest in {rounds} rounds")

    def _add_version(self, service: Service) -> None:
        self.tables.create(
            SERVICE_VERSIONS,
            ServiceVersion(
                id=version_id(service.id, service.spec_version),
                service_id=service.id,
                number=service.spec_version,
                name=service.name,
                task=service.spec.task,
                ports=target_ports(service.spec),
            ),
        )
