"""The autoscaler's decisions, as text scenarios. The real loop runs on a fake clock, with simulated nodes and tasks.

service FLAG...          create or update the service `web`, with the flags of `service update`
set NAME=VALUE...        change the simulation (see `Simulation`)
run SECONDS              let time pass
client                   a client waits for the service
new-leader               restart the loop
silent-nodes             list the nodes whose missing stats block a service
"""

import asyncio
import contextlib
import shlex
from dataclasses import dataclass
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.cli.flags.values import FlagValues
from swarmpy.cli.service.flags import UPDATE_FLAGS
from swarmpy.cli.service.policy_flags import settle_replicas
from swarmpy.cli.service.spec_builder import update_spec
from swarmpy.cli.service.update import update
from swarmpy.manager.autoscaler.loop import Autoscaler
from swarmpy.manager.policy.autoscaling import carry_over_replicas
from swarmpy.manager.stats.samples import NodeStatsSample
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.cluster.node import Capability, Node, NodeDescription
from swarmpy.model.reports.object_events import object_event
from swarmpy.model.reports.stats_report import ResourceSample, StatsReport, Traffic
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import NodeState, TaskState, UpdateState
from swarmpy.model.workload.service import Service, UpdateStatus
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, IdleAwareLoop, settle
from tests.support.scenario import check_scenario
from tests.support.store import FakeProposer

SCENARIOS = Path(__file__).parents[3] / "testdata" / "autoscaler"


@dataclass
class Simulation:
    requests: float = 0  # per second
    connections: float = 0
    cpu: float = 0  # cores that the clients' work needs; tasks share it, up to their limit
    startup_cpu: float = 0  # cores that each task uses during its first 20 s
    silent: float = 0  # whether the second node sends no reports
    slow_period: float = 5  # the period that the second node announces
    unmeasured: float = 0  # whether the first node leaves its tasks out of its reports
    broken: float = 0  # whether new tasks fail to become ready
    updating: float = 0


class Rig:
    period_s = 5.0

    def __init__(self):
        self.clock, self.simulation, self.lines = FakeClock(0.0), Simulation(), []
        proposer = FakeProposer()
        self.store = Store(proposer)
        proposer.attach(self.store.apply)
        self.autoscaler = Autoscaler(self.store, self.clock, self)
        self._samples, self._seen, self._loops = {}, None, []

    @property
    def service(self):
        return self.store.view().get(SERVICES, "web")

    def samples(self):
        return self._samples

    async def start(self):
        self._loops = [asyncio.create_task(self.store.run()), asyncio.create_task(self.autoscaler.run())]
        description = NodeDescription(capabilities=(Capability.DATA_PLANE,))
        nodes = [Node(id=name, state=NodeState.READY, description=description) for name in "ab"]
        await self.store.update_each(nodes, lambda tx, node: tx.create(NODES, node))

    async def stop(self, count):
        for _ in range(count):
            (loop := self._loops.pop()).cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await loop

    async def execute(self, commands):
        self.lines = []
        for command, *words in map(shlex.split, commands):
            if command == "service":
                await self.store.update(lambda tx, words=words: self._update_service(tx, words))
            elif command == "set":
                for name, _, value in (word.partition("=") for word in words):
                    setattr(self.simulation, name, float(value))
            elif command == "client":
                self.autoscaler.wake(["web", "unknown"])
            elif command == "silent-nodes":
                self.lines += [f"{key} is silent for {s:g}s" for key, s in self.autoscaler.silent_nodes().items()]
            elif command == "new-leader":
                await self.stop(1)
                self._loops.append(asyncio.create_task(self.autoscaler.run()))
            else:
                for _ in range(int(words[0])):
                    await self._pass_second()
            await settle()
            self._print_event()
        return self.lines or [f"stays at {self.service.desired_replicas}"]

    def _update_service(self, tx, words):
        flags = FlagValues(update.make_context("update", [*words, "web"]).params, UPDATE_FLAGS)
        before = tx.get(SERVICES, "web") or tx.create(SERVICES, Service(id="web", spec=ServiceSpec(name="web")))
        spec = settle_replicas(before, update_spec(before.spec, flags, {}), flags)
        version = before.spec_version + (spec.task != before.spec.task)
        after = replace(before, spec=spec, spec_version=version, spec_revision=tx.revision)
        tx.update(SERVICES, carry_over_replicas(before, after))

    async def _pass_second(self):
        await self.store.update(self._orchestrate)
        if self.clock.monotonic() % self.period_s == 0:
            self._report()
        await self.clock.advance(1)
        self._print_event()

    def _orchestrate(self, tx):
        service = tx.get(SERVICES, "web")
        status = UpdateStatus(state=UpdateState.UPDATING if self.simulation.updating else UpdateState.NONE)
        if status != service.update_status:
            tx.update(SERVICES, replace(service, update_status=status))
        wanted = {f"{service.spec_version}.{slot}" for slot in range(service.desired_replicas)}
        existing = {task.id for task in tx.all(TASKS)}
        for task_id in existing - wanted:
            tx.delete(TASKS, task_id)
        for task_id in wanted - existing:
            task = Task(id=task_id, service_id="web", spec_version=1, slot=1, node_id="a", state=TaskState.RUNNING)
            tx.create(TASKS, replace(task, ready=not self.simulation.broken, created_at=self.clock.now()))

    def _report(self):
        simulation, now_s = self.simulation, self.clock.monotonic()
        tasks = self.store.view().all(TASKS)
        limit = self.service.spec.task.limits.nano_cpus / 1e9 or 64
        share = simulation.cpu / max(1, sum(task.ready for task in tasks))
        cores = {t.id: share * t.ready + simulation.startup_cpu * (now_s - t.created_at <= 20) for t in tasks}
        cores = {} if simulation.unmeasured else cores
        report = StatsReport(tasks={key: ResourceSample(min(limit, one)) for key, one in cores.items()}, traffic=())
        row = Traffic("web", active=int(simulation.connections), requests=int(simulation.requests * self.period_s))
        self._samples = {"a": NodeStatsSample(report, now_s, [row], [])}
        if not simulation.silent:
            self._samples["b"] = NodeStatsSample(
                StatsReport(period_s=simulation.slow_period, traffic=()), now_s, [], []
            )

    def _print_event(self):
        before, self._seen = self._seen, self.service
        event = object_event(self.service, before, 0.0)
        if event is not None and "replicas.new" in event.attributes:
            old, new, reason = (event.attributes.get(key) for key in ("replicas.old", "replicas.new", "reason"))
            self.lines.append(f"{self.clock.now():g}s {event.action} {old} -> {new}{f': {reason}' if reason else ''}")


@pytest.mark.parametrize("path", sorted(SCENARIOS.glob("*.txt")), ids=lambda path: path.stem)
def test_scenario(path):
    with asyncio.Runner(loop_factory=IdleAwareLoop) as runner:
        rig = Rig()
        runner.run(rig.start())
        try:
            check_scenario(path, lambda commands: runner.run(rig.execute(commands)))
        finally:
            runner.run(rig.stop(2))
