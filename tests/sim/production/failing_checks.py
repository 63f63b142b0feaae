"""Faults that make health checks fail, with the deadlines of the rules in `health_rules.py`.

Each operation starts with all replicas healthy, and `recover` leads back there.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.model.alerts.issues import Severity
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import Availability, Defaults, UpdateState
from swarmpy.model.workload.rollout_progress import is_rolling_out
from swarmpy.reasons import Reason
from swarmpy.rpc.convert import to_proto
from tests.sim.production import health_services as services
from tests.sim.production.actor import Actor, operation
from tests.sim.production.cluster import MANAGER
from tests.sim.production.health_rules import SICK, UNATTENDED_S, CheckFaults, HealthObserver
from tests.sim.production.health_services import DATABASE, DEADLINE_S, GATED, MEMBERS, NEVER_KILLED, UPLOADS, WEB
from tests.sim.production.model import ADMIN, image
from tests.sim.production.terminal import run_command
from tests.sim.production.worker import Process
from tests.support.store import put

DETECTION_S = 18.0
"""How soon the managers know that a check has used up its retries."""
REPLACEMENT_S = 10.0
RECOVERY_S = 150.0


class FailingChecks(Actor):
    def __init__(self, *arguments, observer: HealthObserver) -> None:
        super().__init__(*arguments)
        self._observer = observer
        self._specs_by_name = {spec.name: spec for spec in services.health_specs(self.rng)}
        self._must_serve: set[str] = set()

    async def start(self) -> None:
        (cluster,) = self.cluster.store.view().all(CLUSTERS)
        await put(self.cluster.store, CLUSTERS, replace(cluster, spec=replace(cluster.spec, defaults=Defaults.SAFE)))
        for spec in self._specs_by_name.values():
            await self._call(ADMIN, "CreateService", spec=to_proto(spec))
        await self.recover()

    async def recover(self) -> None:
        """End all faults, and wait until each replica runs exactly once, and each version has been judged."""
        self._observer.log("the faults end")
        self._observer.faults = CheckFaults()
        for name in self.cluster.workers:
            await self._set_availability(name, Availability.ACTIVE)
        await self._wait_until(lambda: not self._unconverged(), RECOVERY_S)
        for name in self._unconverged():
            # A rollback fails too while the checks do. Its replicas must return by themselves, but its pause stays.
            if self.cluster.service(name).update_status.state is UpdateState.ROLLBACK_PAUSED and self._is_ready(name):
                await self._apply_remedy(name)
                await self._wait_until(lambda name=name: self._has_converged(name), RECOVERY_S)
        assert not self._unconverged(), f"rule 74: {self._unconverged()} did not return: {await self.cluster.issues()}"
        await self._pass(self.rng.choice([0, 0, 70]))
        self._observer.changed.clear()
        self._must_serve.clear()

    @operation(4)
    async def lose_dependency(self) -> None:
        """Fail all checks of some services, while users and leaders come and go. Their programs keep working."""
        rng, faults = self.rng, self._observer.faults
        faults.failing = set(rng.sample(list(self._specs_by_name), rng.randint(3, 6)))
        faults.exiting = {name for name in sorted(faults.failing - {services.LEGACY}) if rng.random() < 0.5}
        self._observer.log(f"{sorted(faults.failing)} fail their checks, and {sorted(faults.exiting)} cannot start")
        self._must_serve = faults.failing.intersection(services.WITH_LAST_RESORT)
        await self._pass(DETECTION_S)
        await self._check_unhealthy_services()
        for _ in range(rng.choice([0, 2, 4])):
            await rng.choice([self._change_leader, self._deploy, self._deploy, self._scale, self._drain])()
            await self._pass(rng.choice([0, 3, 20]))
        await self._pass(rng.choice([0, 20, 100] if rng.random() < 0.95 else [300]))
        faults.failing, faults.exiting = set(), set()
        await self._pass(services.CHECK.interval_s + 1)
        for name in sorted(self._must_serve):
            assert self.cluster.serving(name), f"rule 71: no task of {name} has stayed to recover"

    async def _check_unhealthy_services(self) -> None:
        critical = {issue.name for issue in await self.cluster.issues() if issue.severity == Severity.CRITICAL}
        assert self._must_serve <= critical, f"rule 70: only {critical} have a critical issue"
        for name in sorted(self._observer.faults.failing):
            old = {process.id for process in self._observer.live(name) if process.id in self._observer.passed}
            expected = old if name in self._must_serve else set()
            assert self._traffic(name) == expected, f"rule 70: {self._traffic(name)} get the traffic of {name}"

    @operation(4)
    async def hang_tasks(self) -> None:
        """Hang one or all of a service's tasks. Each is replaced, or else an issue has the command."""
        name = self.rng.choice([WEB, UPLOADS, *self._specs_by_name])
        live = self._observer.live(name)
        hung = self._hang(self.rng.choice([live[:1], live]))
        if self.rng.random() < 0.3:
            await self._pass(DETECTION_S - 4)
            await self._change_leader()
        await self._pass(DETECTION_S)
        if len(hung) < len(live):
            assert not self._traffic(name) & hung, f"rule 70: a hung task of {name} gets traffic beside a healthy one"
        if name in NEVER_KILLED:
            await self._apply_remedy(name)
        await self._expect_replaced(name, hung, REPLACEMENT_S * len(hung))

    @operation(2)
    async def recover_slowly(self) -> None:
        """End a task whose next start takes far longer than its check allows."""
        name = self.rng.choice([DATABASE, UPLOADS, MEMBERS, GATED])
        duration_s = 45 if name == GATED else self.rng.choice([40, 100, 200])
        process = self.rng.choice(self._observer.live(name))
        self._observer.log(f"{name} crashes, and needs {duration_s} s")
        self._observer.faults.recovery_s[name] = duration_s
        if name == UPLOADS:  # a crash would use up an attempt
            self._hang([process])
        else:
            self.cluster.workers[process.node].crash(process)
        await self._pass(DEADLINE_S / 2)
        if self.rng.random() < 0.5:
            await self._change_leader()
        await self._wait_until(lambda: name not in self._unconverged(), 3 * duration_s)
        assert name not in self._unconverged(), f"rule 73: {name} has not recovered"

    @operation(2)
    async def break_checks(self) -> None:
        """Keep some nodes from running checks. Their tasks stay, and get traffic only where no other is healthy."""
        nodes = set(self.rng.sample(list(self.cluster.workers), self.rng.choice([1, 2, len(self.cluster.workers)])))
        self._observer.log(f"{sorted(nodes)} cannot run checks")
        self._observer.faults.broken_nodes, interruptions = nodes, self._observer.interruptions.copy()
        names = self._specs_by_name.keys() - {services.LEGACY}
        await self._pass(60)
        for name in sorted(names):
            live = self._observer.live(name)
            expected = {process.id for process in [task for task in live if task.node not in nodes] or live}
            assert self._traffic(name) == expected, f"rule 75: {self._traffic(name)} get the traffic of {name}"
            assert self._observer.interruptions[name] == interruptions[name], f"rule 75: a task of {name} was stopped"

    @operation(1)
    async def hang_without_managers(self) -> None:
        """Hang a task while no successor can start. Its node restarts it, after five minutes if it may overlap."""
        self._observer.log("the managers vanish")
        await self.cluster.stop_leader()
        name = self.rng.choice([WEB, GATED, UPLOADS])
        process = self.rng.choice(self._observer.live(name))
        self._hang([process])
        await self._pass(DETECTION_S + REPLACEMENT_S + (name != UPLOADS) * UNATTENDED_S)
        assert process.status.ready, f"rule 71: {name} was not restarted in place"
        await self._change_leader()

    @operation(2)
    async def deploy_sick_version(self) -> None:
        """Deploy a version that never passes its check. It fails once it has used up its retries on two nodes."""
        name = self.rng.choice([WEB, services.AGENT, UPLOADS])
        self._must_serve = {name} - {UPLOADS}
        await self._deploy(name, SICK)
        await self._pass(2 * DETECTION_S + REPLACEMENT_S)
        service = self.cluster.service(name)
        if name == UPLOADS:  # the new image may have migrated its data
            assert service.update_status.state.is_paused, f"rule 10: the update of {name} has not paused"
            await self._call(ADMIN, "UpdateService", service_id=service.id, version=service.version, rollback=True)
        else:
            assert not service.spec.task.container.image.endswith(SICK), f"rule 10: {name} is not rolled back"

    async def _deploy(self, name: str = "", suffix: str = "") -> None:
        spec = self.cluster.service(name or self.rng.choice([WEB, services.AGENT])).spec
        await self._change(services.with_container(spec, image=image(self.model.next_number()) + suffix))

    async def _scale(self) -> None:
        spec, replicas = self.cluster.service(WEB).spec, self.rng.randint(1, 3)
        if replicas > spec.mode.replicas:
            self._observer.faults.exiting.discard(WEB)  # a new replica's crashes would use up its attempts
        await self._change(replace(spec, mode=replace(spec.mode, replicas=replicas)))

    async def _change(self, spec: ServiceSpec) -> None:
        self._observer.changed.add(spec.name)
        await self._update(ADMIN, spec)

    async def _drain(self) -> None:
        """Drain a node. Its tasks stop even if their successors fail, so only the other nodes' tasks must serve."""
        holders = {process.node for process in self._observer.live(services.FRAGILE)}
        node = self.rng.choice(sorted(self.cluster.workers.keys() - holders - {MANAGER}))
        self._observer.changed.update(self._specs_by_name)
        self._must_serve -= {process.version.name for process in self.cluster.workers[node].live}
        self._observer.faults.exiting.clear()  # these failures would use up attempts
        await self._set_availability(node, Availability.DRAIN)

    async def _set_availability(self, name: str, availability: Availability) -> None:
        if (node := self.cluster.node(name)).spec.availability is not availability:
            spec = to_proto(replace(node.spec, availability=availability))
            self._observer.log(f"{name}: {availability.name}")
            await self._call(ADMIN, "UpdateNode", node_id=name, version=node.version, spec=spec)

    async def _change_leader(self) -> None:
        self._observer.log("the leader changes")
        await self.cluster.elect_leader()
        await self.cluster.wait(1)

    async def _apply_remedy(self, name: str) -> None:
        remedies = [remedy for issue in await self.cluster.issues() if issue.name == name for remedy in issue.remedies]
        assert remedies, f"rule 72: no issue has a command for {name}: {await self.cluster.issues()}"
        self._observer.log(remedies[0].quoted)
        self._observer.changed.add(name)
        result = await run_command(self.cluster, *remedies[0].command, answer="y")
        assert not result.has_failed, f"rule 72: {remedies[0].quoted} failed: {result.output}"

    def _hang(self, processes: list[Process]) -> set[str]:
        self._observer.log(f"{len(processes)} of {processes[0].version.name} hang")
        self._observer.faults.hung.update(process.id for process in processes)
        return {process.id for process in processes}

    async def _expect_replaced(self, name: str, hung: set[str], limit_s: float) -> None:
        def is_replaced() -> bool:
            return bool(self.cluster.serving(name)) and hung.isdisjoint(task.id for task in self._observer.live(name))

        await self._wait_until(is_replaced, limit_s + RECOVERY_S * (name in NEVER_KILLED))
        assert is_replaced(), f"rule {71 if name in services.OVERLAPPING else 72}: {name} was not replaced in time"

    def _traffic(self, name: str) -> set[str]:
        return {backend.task_id for backend in self.cluster.backends(self.cluster.service(name).id)}

    def _unconverged(self) -> list[str]:
        return [name for name in self._specs_by_name if not self._has_converged(name)]

    def _has_converged(self, name: str) -> bool:
        service = self.cluster.service(name)
        is_judged = service.current_verdict is not None and service.current_verdict.is_proven
        return self._is_ready(name) and is_judged and not is_rolling_out(service)

    def _is_ready(self, name: str) -> bool:
        service, live = self.cluster.service(name), self._observer.live(name)
        replicas = len(self.cluster.workers) if service.spec.mode.kind.is_global else service.desired_replicas
        are_healthy = all(task.status.ready and task.status.reason != Reason.CHECK_PROGRAM_MISSING for task in live)
        return len(live) == len(self._traffic(name)) == replicas and are_healthy

    async def _pass(self, seconds: float) -> None:
        await self._wait_until(lambda: False, seconds)

    async def _wait_until(self, holds: Callable[[], object], limit_s: float) -> None:
        """Let time pass, and check the rules each second."""
        deadline = self.cluster.clock.now() + limit_s
        while not holds() and self.cluster.clock.now() < deadline:
            await self.cluster.wait(1)
            assert not self.model.violations, self.model.violations[0]
            for name in sorted(self._must_serve):
                assert self._traffic(name), f"rule 70: no task gets the traffic of {name}"
