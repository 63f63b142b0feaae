"""Outages of nodes, links and managers, with the deadlines of the rules in `outage_rules.py`.

Each operation starts with all services running, and `recover` leads back there. A node that is cut off keeps running
its tasks.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection, Sequence

from msgspec.structs import replace

from swarmpy.api.v1.events_pb2 import ListEventsRequest
from swarmpy.manager.access.caller import acting_as
from swarmpy.manager.api.event_history import EventHistory
from swarmpy.manager.orchestrator.schedules import CronScheduler
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.alerts.issues import ClusterIssue, Severity
from swarmpy.model.cluster.node import ManagerStatus, Node, NodeSpec
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import Availability, NodeState, RunState, TaskState
from swarmpy.rpc.convert import to_proto
from tests.sim.production import outage_services as services
from tests.sim.production.actor import Actor, operation
from tests.sim.production.cluster import MANAGER
from tests.sim.production.model import ADMIN
from tests.sim.production.outage_rules import JOB_WAIT_S, OutageObserver
from tests.sim.production.outage_services import AGENT, DATABASE, FRAGILE, MIGRATION, REPORT, SCHEDULER, STATELESS
from tests.sim.production.terminal import run_command
from tests.sim.production.worker import SLOW_STOP_S, STARTUP_S, Process, Worker
from tests.support.store import put

FAILOVER_S = 15.0
"""How soon a dead node's tasks serve elsewhere, and how soon any task does after an admin's command."""
FAILOVER_WITH_ELECTIONS_S = 40.0
HEARTBEAT_TIMEOUT_S = 6.0
HEARTBEAT_PERIOD_S = 2.0
SUSPICION_S = 30.0
"""How long nothing is replaced after most workers have fallen silent."""
NETWORK_WAIT_S = 600.0
ELECTION_S, TERM_S = 2.0, 10.0
MAX_BACKOFF_S = 30.0
RECOVERY_S = 60.0
HOUR_S = 3600.0
WORKER_MEMORY_BYTES = 100 * services.TASK_MEMORY_BYTES


class Outages(Actor):
    def __init__(self, *arguments, observer: OutageObserver) -> None:
        super().__init__(*arguments)
        self._observer = observer
        self._has_manager_capacity = self.rng.random() < 0.6
        self._pull_time_s = self.rng.choice([0.0, 0.0, 8.0])
        self._timeouts: Counter[str] = Counter()  # by node: its outages under this leader, which extend its timeout
        self._next_election_at = math.inf
        self._cut_at = 0.0
        self._events = EventHistory(self.cluster.store, self.cluster.clock, lambda: self.cluster.clock.sleep(0))

    async def start(self) -> None:
        """Give the swarm two, three or five workers, and create the services."""
        manager = replace(self.cluster.node(MANAGER), manager=ManagerStatus(raft_id=1, reachable=True))
        await put(self.cluster.store, NODES, manager)
        self.cluster.extra_loops.append(lambda _: CronScheduler(self.cluster.store, self.cluster.clock).run())
        self.cluster.start_client(self._events.run())
        workers = self.rng.choice([2, 3, 3, 5])
        if workers == 2:
            await self._remove_node("w3")
        for _ in range(workers - 3):
            await self._add_node()
        for worker in self.cluster.workers.values():
            self._equip(worker)
        await self._change_leader()  # which starts the extra loop
        self.model.log.append(f"{workers} workers; the manager has capacity: {self._has_manager_capacity}")
        for spec in services.lasting_specs(self.rng, workers):
            await self._create(spec)
        await self.recover()

    async def recover(self) -> None:
        """End all faults, and wait until each replica runs exactly once."""
        self._log("the faults end")
        self._next_election_at = math.inf
        for name, worker in self.cluster.workers.items():
            if not worker.is_reachable:
                self._reconnect(name)
                await self._pass(self.rng.choice([0, 0, 2]))
            await self._set_availability(name, Availability.ACTIVE)
        await self._pass(2)
        if not self.cluster.service(SCHEDULER).desired_replicas:
            await self._scale_scheduler()
        await self._wait_until(lambda: not self._unconverged(), self._now + RECOVERY_S)
        assert not self._unconverged(), f"rule 16: {self._unconverged()}; {await self.cluster.issues()}"
        for name in filter(self._exists, (REPORT, MIGRATION, FRAGILE)):
            self._observer.changed.add(name)
            await self._call(ADMIN, "RemoveService", ref=name)
        await self._pass(2 * SLOW_STOP_S)
        if self.rng.random() < 0.7:
            await self._change_leader()
        self._observer.changed.clear()
        self._observer.drained.clear()

    @operation(3)
    async def cut_worker(self) -> None:
        """Cut one worker off from all managers. It is replaced as quickly as a dead one."""
        node = self._choose_worker(self.rng.choice([*STATELESS, SCHEDULER, services.UPLOADS]))
        limit_s = self._failover_s([node])
        self._cut([node])
        duration_s = self.rng.choice([10, 20, 60])
        if duration_s >= limit_s:
            await self._expect_all_replicas(limit_s, "rule 21")
        await self._pass_until(duration_s)
        copies = [process for process in self._observer.processes(services.UPLOADS) if process.status.ready]
        await self.recover()
        with acting_as(ADMIN):
            events = await self._events.ListEvents(ListEventsRequest(since=self._cut_at, detailed=True), None)
        assert len(copies) < 2 or "--at-most-one" in str(events), f"rule 25: no event reports the two copies: {events}"

    @operation(1.5)
    async def lose_power(self) -> None:
        """Switch a worker off, perhaps while the leader changes every ten seconds."""
        node = self._choose_worker(self.rng.choice(STATELESS))
        limit_s = self._failover_s([node])
        if self.rng.random() < 0.7:
            self._start_elections()
            limit_s += FAILOVER_WITH_ELECTIONS_S - FAILOVER_S
        self._cut([node], loses_power=True)
        await self._expect_all_replicas(limit_s, "rule 21")
        await self._pass(self.rng.choice([0, 30]))

    @operation(1)
    async def lose_leader(self) -> None:
        """Let a worker lose the leader again and again, while it reaches another manager. Nothing is replaced."""
        node, self._cut_at = self._choose_worker(self.rng.choice(STATELESS)), self._now
        if self.rng.random() < 0.5:
            self._start_elections()
        for _ in range(3):
            self._log(f"{node} loses the leader")
            self.cluster.workers[node].lose_leader(search_s := self.rng.choice([3, 10, 40]))
            await self._wait_until(lambda: self.cluster.node(node).state is NodeState.DOWN, self._now + search_s + 3)
            assert self.cluster.node(node).state is NodeState.READY, f"rule 21: {node} is down, but reaches a manager"
        assert not any(map(self._starts, STATELESS)), f"rule 21: a task of {node} was replaced"

    @operation(3)
    async def cut_most_workers(self) -> None:
        """Cut most workers off for 20 s, a minute or over ten minutes. A command, or failing requests, end the wait."""
        rng, workers = self.rng, self._workers()
        nodes = rng.sample(workers, rng.choice([max(2, len(workers) // 2 + 1), len(workers)]))
        ending = rng.choice(["short", "minute", "minute", "command", "requests", "timeout"])
        limit_s = max(SUSPICION_S + FAILOVER_S + self._pull_time_s, self._failover_s(nodes))
        if ending != "timeout" and rng.random() < 0.3:
            self._start_elections()
            limit_s += FAILOVER_WITH_ELECTIONS_S - FAILOVER_S
        self._cut(nodes, loses_power=rng.random() < 0.3)
        allowed = {name: int(not self._reachable(name)) for name in STATELESS}
        await self._pass_until(20 if ending == "short" else SUSPICION_S - HEARTBEAT_PERIOD_S)
        self._check_starts({}, "before the network had its 30 s")
        if ending == "short":
            return
        for name in STATELESS:
            await self._expect_replicas(name, min(1, self._capacity(name)), limit_s, "rule 23")
        await self._pass_until(max(60, limit_s))
        if rng.random() < 0.5:
            await self._change_leader()
        if ending == "timeout":
            await self._pass_until(NETWORK_WAIT_S - HEARTBEAT_PERIOD_S)
        self._check_starts(allowed, "although its service had a reachable replica")
        await self._end_network_wait(ending, limit_s)

    async def _end_network_wait(self, ending: str, limit_s: float) -> None:
        soon_s = self._now - self._cut_at + FAILOVER_S + self._pull_time_s
        is_short = any(len(self._reachable(name)) < self._capacity(name) for name in STATELESS)
        if ending == "timeout":
            await self._expect_all_replicas(NETWORK_WAIT_S + limit_s, "rule 23")
        elif ending == "command" and is_short:
            await self._apply_remedy("rule 23", "node", "replace-tasks")
            await self._expect_all_replicas(soon_s, "rule 23")
        elif ending == "requests":
            name = self.rng.choice(STATELESS)
            self._log(f"{name} fails its requests")
            self.cluster.failing_services.add(self.cluster.service(name).id)
            await self._expect_replicas(name, self._capacity(name), soon_s, "rule 23")
            self.cluster.failing_services.clear()

    @operation(3)
    async def cut_job(self) -> None:
        """Cut a job's node off. It returns in time, returns late, reboots, or is removed."""
        rng, name = self.rng, self.rng.choice([MIGRATION, MIGRATION, REPORT])
        only_node = rng.choice([None, None, rng.choice(self._workers())])
        constraint = f"node.id=={only_node}" if only_node else "node.role==worker"
        duration_s, at_most_one = 40 if name == REPORT else rng.choice([20, 90, 360]), rng.random() < 0.2
        await self._create(services.job_spec(name, duration_s, constraint, at_most_one=at_most_one))
        await self._expect(lambda: self._observer.processes(name), self._now + 90, f"rule 16: {name} does not start")
        (process,) = self._observer.processes(name)
        await self._pass(rng.choice([0, 3]))
        if rng.random() < 0.25:
            self._start_elections()
        ending = rng.choice(["return", "return", "late", "reboot", "removal"])
        limit_s = JOB_WAIT_S + self._failover_s([process.node]) + FAILOVER_WITH_ELECTIONS_S
        self._cut([process.node], loses_power=ending in ("reboot", "removal"))
        await self._pass_until(rng.choice([10, 60, 240 if ending == "return" else 20]))
        if ending == "late":
            if not only_node and not at_most_one:
                await self._expect(lambda: self._starts(name), self._cut_at + limit_s, f"rule 24: {name} has no retry")
            await self._pass_until(JOB_WAIT_S + 20)
        if ending == "removal" and not only_node and self._is_removable(process.node):
            await self._remove_node(process.node)
            await self._add_node()
        else:
            self._reconnect(process.node)
        if process.status.state is TaskState.FAILED:
            deadline = self._now + FAILOVER_S + self._pull_time_s
            await self._expect(lambda: self._starts(name), deadline, f"rule 24: the failed {name} is not retried")
        elif not self._starts(name):
            await self._check_result(process)

    async def _check_result(self, process: Process) -> None:
        """Check that a job's only attempt gives the run its result, however late that is."""
        name, number = process.version.name, self._observer.starts[process.id].run
        await self._pass(4)
        if process.is_running and self._now - process.status.at > JOB_WAIT_S / 2:
            await self._wait_until(lambda: not process.is_running, self._now + 90)
            await self._pass(4)
        run = self.cluster.service(name).run(number)
        is_retried = any(start.run == number for start in self._starts(name))
        expected = RunState.ACTIVE if process.is_running else RunState.COMPLETE
        assert is_retried or run.state is expected, f"rule 24: the task is {process.status.state.name}, but not {run}"

    @operation(3)
    async def cut_scheduler(self) -> None:
        """Cut the scheduler's node off while users change the service. Then perhaps switch the node off, and say so."""
        rng, node = self.rng, self._choose_worker(SCHEDULER)
        limit_s = self._failover_s([node])
        if rng.random() < 0.3:
            await self._change_scheduler()
            await self._pass(rng.choice([0, 1, 3]))
        self._cut([node])
        for _ in range(rng.choice([0, 0, 1, 3, 6])):
            await self._pass(rng.choice([0, 3, 10]))
            await rng.choice([self._change_scheduler, self._change_scheduler, self._drain, self._change_leader])()
        await self._pass(rng.choice([10, 10, 60, 240]))
        stranded = [process for process in self._observer.processes(SCHEDULER) if process.node == node]
        if not stranded or not self.cluster.service(SCHEDULER).desired_replicas or rng.random() < 0.4:
            return
        await self._pass(limit_s)
        self._cut([node], loses_power=True)
        issue = await self._apply_remedy("rule 25", "node", "confirm-off")
        assert issue.severity == Severity.CRITICAL, f"rule 25: {issue} is not critical"
        await self._expect_replicas(SCHEDULER, self._capacity(SCHEDULER), FAILOVER_S + self._pull_time_s, "rule 25")

    @operation(2)
    async def change_scheduler(self) -> None:
        """Update, scale, drain and re-create the scheduler without any fault, each before the last has ended."""
        for _ in range(6):
            await self.rng.choice([self._change_scheduler, self._change_scheduler, self._drain])()
            await self._pass(self.rng.choice([0, 0, 1, 3, 10]))

    @operation(2)
    async def mix_faults(self) -> None:
        """Let cuts, crashes, elections and commands overlap. Only the rules without deadlines apply."""
        rng = self.rng
        await self._create(services.job_spec(REPORT, 40, at_most_one=rng.random() < 0.3))
        commands = [self._change_scheduler, self._change_scheduler, self._deploy, self._drain]
        for _ in range(12):
            nodes = rng.sample(self._workers(), rng.choice([1, 1, 2, len(self._workers())]))
            event = rng.choice(["cut", "cut", "power", "return", "return", "crash", "leader", "command"])
            if event in ("cut", "power"):
                self._cut(nodes, loses_power=event == "power")
            elif event == "return":
                self._reconnect(*nodes)
            elif event == "crash":
                self._crash(1)
            else:
                await (self._change_leader() if event == "leader" else rng.choice(commands)())
            await self._pass(rng.choice([1, 3, 8, 15, 35]))

    @operation(2)
    async def lose_managers(self) -> None:
        """Have no managers for a day, in which tasks crash every few hours. Their return disturbs nothing."""
        rng, cluster, observer = self.rng, self.cluster, self._observer
        await self._create(services.fragile_spec(rng))
        await self._create(services.job_spec(MIGRATION, 100 * int(HOUR_S)))
        await self._pass(FAILOVER_S + self._pull_time_s)
        restarts = observer.restarts.copy()
        if rng.random() < 0.5:
            await self._scale_scheduler()  # so it is stopping when the managers vanish
            await cluster.wait(0.5)
        self._log("the managers vanish")
        await cluster.stop_leader()
        await self._crash_repeatedly([*observer.processes(SCHEDULER), *observer.processes(MIGRATION)], 1)
        for _ in range(6):
            cluster.clock.skipped_s += 4 * HOUR_S
            if rng.random() < 0.1:
                self._cut([node := rng.choice(self._workers())], loses_power=True)
                self._reconnect(node)
            running = observer.processes()
            await self._crash_repeatedly(rng.sample(running, min(4, len(running))), rng.choice([1, 1, 4]))
        serving = [process for process in observer.processes() if process.status.ready]
        await self._change_leader()
        await self._pass(FAILOVER_S)
        for process in serving:
            task, count = cluster.store.view().get(TASKS, process.id), (observer.restarts - restarts)[process.id]
            assert process.status.ready and task.is_endpoint, f"rule 20: the managers' return disturbed {task}"
            assert task.total_restarts >= count, f"rule 20: {count} restarts are not counted in {task}"

    async def _crash_repeatedly(self, processes: Sequence[Process], times: int) -> None:
        """Crash tasks that have run for long, each again as soon as all are ready, while there are no managers."""
        for earlier in range(times):
            for process in processes:
                self._log(f"{process.version.name}.{process.slot} crashes on {process.node}")
                self.cluster.workers[process.node].crash(process)
            processes = [process for process in processes if not self._observer.reason_to_stay_down(process)]
            backoff_s = min(MAX_BACKOFF_S, 2.0 ** (earlier - 1)) if earlier else 0.0
            due_at = {
                process.id: self._now + (process.version.task.restart.delay_s or backoff_s) + STARTUP_S + 3
                for process in processes
            }
            for process in sorted(processes, key=lambda process: due_at[process.id]):
                message = f"rule 20: {process.version.name}.{process.slot} was not restarted"
                await self._expect(lambda process=process: process.status.ready, due_at[process.id], message)
            await self._pass(1)
        await self._pass(STARTUP_S)  # for the tasks that must stay down

    async def _change_scheduler(self) -> None:
        self._observer.changed.add(SCHEDULER)
        service, number = self.cluster.service(SCHEDULER), self.model.next_number()
        command = self.rng.choice(["update", "update", "scale", "scale", "rollback", "restart", "re-create"])
        if command == "update":
            await self._update_spec(services.with_image(service.spec, services.slow_image(number)))
        elif command == "scale":
            await self._scale_scheduler()
        elif command == "rollback":
            fields = {"service_id": service.id, "version": service.version, "rollback": True}
            await self._call(ADMIN, "UpdateService", may_refuse=True, **fields)
        elif command == "restart":
            await self._call(ADMIN, "RestartService", may_refuse=not service.desired_replicas, ref=SCHEDULER)
        else:
            await self._call(ADMIN, "RemoveService", ref=SCHEDULER)
            await self._pass(self.rng.choice([0, 1]))
            await self._create(services.scheduler_spec(self.rng, number))

    async def _deploy(self) -> None:
        spec = self.cluster.service(self.rng.choice([*STATELESS, services.UPLOADS])).spec
        self._observer.changed.add(spec.name)
        await self._update_spec(services.with_image(spec, services.slow_image(self.model.next_number())))

    async def _scale_scheduler(self) -> None:
        """Scale the scheduler to 0, or back to 1."""
        self._observer.changed.add(SCHEDULER)
        spec = self.cluster.service(SCHEDULER).spec
        await self._update_spec(replace(spec, mode=replace(spec.mode, replicas=1 - spec.mode.replicas)))

    async def _drain(self) -> None:
        """Drain the scheduler's node, and end any other drain."""
        node = self._choose_worker(SCHEDULER)
        self._observer.drained.add(node)
        for name in self._workers():
            await self._set_availability(name, Availability.DRAIN if name == node else Availability.ACTIVE)

    def _cut(self, nodes: Collection[str], *, loses_power: bool = False) -> None:
        self._log(f"{', '.join(nodes)}: {'power lost' if loses_power else 'cut off'}")
        self._cut_at = self._now
        self._timeouts.update(nodes)
        for name in nodes:
            self.cluster.workers[name].disconnect(loses_power=loses_power, closes_stream=False)

    def _reconnect(self, *nodes: str) -> None:
        self._log(f"{', '.join(nodes)}: back")
        for name in nodes:
            self.cluster.workers[name].is_reachable = True

    def _crash(self, count: int) -> None:
        running = self._observer.processes()
        for process in self.rng.sample(running, min(count, len(running))):
            self._log(f"{process.version.name}.{process.slot} crashes on {process.node}")
            self.cluster.workers[process.node].crash(process)

    def _start_elections(self) -> None:
        self._next_election_at = self._now + self.rng.uniform(0, TERM_S)

    async def _change_leader(self) -> None:
        self._log("the leader changes")
        self._timeouts = Counter(name for name in self._workers() if not self.cluster.workers[name].is_reachable)
        await self.cluster.stop_leader()
        await self.cluster.wait(ELECTION_S)
        await self.cluster.elect_leader()
        await self.cluster.wait(1)

    async def _add_node(self) -> None:
        name = f"w{self.model.next_number() + 3}"
        await put(self.cluster.store, NODES, Node(id=name, spec=NodeSpec(name=name)))
        self._equip(self.cluster.add_worker(name))

    async def _remove_node(self, name: str) -> None:
        self.cluster.workers.pop(name).disconnect(loses_power=True)
        await self._call(ADMIN, "RemoveNode", ref=name, force=True)

    def _is_removable(self, name: str) -> bool:
        return not self.cluster.workers[name].volumes.keys() - {services.SHARE}

    def _equip(self, worker: Worker) -> None:
        has_capacity = worker.name != MANAGER or self._has_manager_capacity
        worker.set_memory(WORKER_MEMORY_BYTES if has_capacity else services.TASK_MEMORY_BYTES // 2)
        worker.pull_time_s = self._pull_time_s

    async def _create(self, spec: ServiceSpec) -> None:
        (self._observer.only_copies.add if spec.at_most_one else self._observer.only_copies.discard)(spec.name)
        await self._call(ADMIN, "CreateService", spec=to_proto(spec))

    async def _update_spec(self, spec: ServiceSpec) -> None:
        old = self.cluster.service(spec.name)
        await self._call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=to_proto(spec))

    async def _set_availability(self, name: str, availability: Availability) -> None:
        if (node := self.cluster.node(name)).spec.availability is not availability:
            spec = to_proto(replace(node.spec, availability=availability))
            self._log(f"{name}: {availability}")
            await self._call(ADMIN, "UpdateNode", node_id=name, version=node.version, spec=spec)

    async def _apply_remedy(self, rule: str, *command: str) -> ClusterIssue:
        """Run the remedy that begins with these words, with the real CLI, and return its issue."""
        issues = await self.cluster.issues()
        offered = [(issue, remedy) for issue in issues for remedy in issue.remedies if remedy.command[:2] == command]
        assert offered, f"{rule}: no issue has `{' '.join(command)}`: {[issue.fix for issue in issues]}"
        issue, remedy = offered[0]
        self._log(remedy.quoted)
        result = await run_command(self.cluster, *remedy.command, answer="y")
        assert not result.has_failed, f"{rule}: {remedy.quoted} failed: {result.output}"
        return issue

    async def _expect_all_replicas(self, after_cut_s: float, rule: str) -> None:
        for name in STATELESS:
            await self._expect_replicas(name, self._capacity(name), after_cut_s, rule)

    async def _expect_replicas(self, name: str, count: int, after_cut_s: float, rule: str) -> None:
        message = f"{rule}: {name} lacks {count} reachable replicas {after_cut_s:g} s after the cut"
        await self._expect(lambda: len(self._reachable(name)) >= count, self._cut_at + after_cut_s, message)

    async def _expect(self, holds: Callable[[], object], deadline: float, message: str) -> None:
        await self._wait_until(holds, deadline)
        assert holds(), message

    async def _wait_until(self, holds: Callable[[], object], deadline: float) -> None:
        while not holds() and self._now < deadline:
            await self._step()

    async def _pass(self, seconds: float) -> None:
        await self._wait_until(lambda: False, self._now + seconds)

    async def _pass_until(self, after_cut_s: float) -> None:
        await self._pass(self._cut_at + after_cut_s - 1 - self._now)

    async def _step(self) -> None:
        """Let about a second pass, and check the rules."""
        if self._now >= self._next_election_at:
            self._next_election_at = self._now + TERM_S
            await self._change_leader()
        connected = [worker for worker in self.cluster.workers.values() if worker.has_session]
        await self.cluster.wait(1)
        assert not self.model.violations, self.model.violations[0]
        for worker in connected:
            is_down = worker.has_session and self.cluster.node(worker.name).state is NodeState.DOWN
            assert not is_down, f"rule 21: {worker.name} is down although it reaches a manager"

    def _check_starts(self, allowed: dict[str, int], when: str) -> None:
        for name in STATELESS:
            started = [start.process.id for start in self._starts(name)]
            assert len(started) <= allowed.get(name, 0), f"rule 23: {name} got the tasks {started} {when}"

    def _starts(self, name: str) -> list:
        """Return the first starts of a service's tasks since the latest cut."""
        starts = self._observer.starts.values()
        return [start for start in starts if start.at > self._cut_at and start.process.version.name == name]

    def _unconverged(self) -> list[str]:
        problems = []
        for name in (*STATELESS, SCHEDULER, DATABASE, services.UPLOADS, AGENT):
            expected = len(self.cluster.workers) if name == AGENT else self._capacity(name)
            image, running = self.cluster.service(name).spec.task.container.image, self._observer.processes(name)
            if len(running) != expected or not all(task.status.ready and task.image == image for task in running):
                problems.append(f"{name} should have {expected} replicas, but runs {[task.id for task in running]}")
        return problems

    def _reachable(self, name: str) -> set[int]:
        """Return the slots that have a ready task on a reachable node."""
        return {process.slot for process in self.cluster.serving(name)}

    def _capacity(self, name: str) -> int:
        """Return how many of a service's replicas fit on the reachable nodes."""
        service = self.cluster.service(name)
        nodes = [self.cluster.node(node) for node, worker in self.cluster.workers.items() if worker.is_reachable]
        usable = [node for node in nodes if node.id != MANAGER or self._has_manager_capacity]
        count = sum(node.spec.availability is Availability.ACTIVE for node in usable)
        return min(service.desired_replicas, count * (service.spec.task.placement.max_replicas or 100))

    def _failover_s(self, nodes: Collection[str]) -> float:
        """Return how soon the nodes' tasks must serve elsewhere. The timeout of a node that keeps failing doubles."""
        factor = min(8, 2 ** max(self._timeouts[name] for name in nodes))
        return FAILOVER_S + (factor - 1) * HEARTBEAT_TIMEOUT_S + self._pull_time_s

    def _choose_worker(self, service: str) -> str:
        """Return a worker that runs the service, or any other if none does."""
        nodes = sorted({process.node for process in self._observer.processes(service)} - {MANAGER})
        return self.rng.choice(nodes or self._workers())

    def _workers(self) -> list[str]:
        return [name for name in self.cluster.workers if name != MANAGER]

    def _exists(self, service: str) -> bool:
        return bool(self.cluster.store.view().find(SERVICES, "name", service))

    @property
    def _now(self) -> float:
        return self.cluster.clock.now()

    def _log(self, line: str) -> None:
        self.model.log.append(f"   {self._now:.1f} {line}")
