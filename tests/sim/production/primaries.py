"""A service with a primary check, whose program holds elections.

77. Only one task gets traffic: the one that has claimed the role last. Neither a check that times out nor a claim from
    before a network cut changes that.
78. A missing or unready primary is a critical issue. Updates and reboots take the primary last, and an update
    waits while there is none. A second primary is a warning.
79. The service's dump is made in the primary, and its restore replaces every member.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.manager.store.tables import BACKUP_TARGETS
from swarmpy.model.alerts.issues import Severity
from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy
from swarmpy.model.spec.service_spec import Healthcheck
from swarmpy.model.storage.backup_target import TargetAccess, TargetCredentials
from swarmpy.model.workload.rollout_progress import is_rolling_out
from swarmpy.rpc.convert import to_proto
from swarmpy.security.recovery_key import new_recovery_key
from swarmpy.worker.health.probe import TIMED_OUT, ProbeResult
from tests.sim.production import health_services as services
from tests.sim.production.actor import operation
from tests.sim.production.checked_worker import PRIMARY_COMMAND, READINESS_COMMAND
from tests.sim.production.cluster import MANAGER
from tests.sim.production.failing_checks import RECOVERY_S, FailingChecks
from tests.sim.production.health_rules import HealthObserver
from tests.sim.production.health_services import MEMBERS
from tests.sim.production.model import ADMIN, Model
from tests.sim.production.terminal import run_command
from tests.sim.production.worker import Process

DUMP = BackupPolicy("@yearly", mode=BackupMode.DUMP, dump_command=("save",), restore_command=("load",))
LOGIN = TargetCredentials(username="id", password="key")
FOLLOWS_S = 4.0
"""How soon traffic follows a claim. A node takes longer to count as down."""


class ElectionObserver(HealthObserver):
    """Attributes:
    leaders: the ids of the tasks whose primary check says yes.
    silent, unready: the ids of the tasks whose primary check times out, and whose readiness check fails.
    elects: whether a member is promoted when no leader runs.
    stopped_leaders: how many tasks were stopped while they led.
    """

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self.leaders, self.silent, self.unready = set[str](), set[str](), set[str]()
        self.elects, self.stopped_leaders = True, 0

    def result_of_other(self, process: Process, command: tuple[str, ...]) -> ProbeResult:
        if command == READINESS_COMMAND:
            return ProbeResult(process.id not in self.unready, "no standby", code=int(process.id in self.unready))
        if process.id in self.silent:
            return ProbeResult(False, "no response", code=TIMED_OUT)
        return ProbeResult(process.id in self.leaders, "replica", code=int(process.id not in self.leaders))

    def interrupting(self, process: Process, *, is_by_check: bool) -> None:
        super().interrupting(process, is_by_check=is_by_check)
        self.stopped_leaders += process.id in self.leaders

    def ticked(self) -> None:
        ready = [process for process in self.live(MEMBERS) if process.status.ready]
        if self.elects and ready and self.leaders.isdisjoint(process.id for process in self.live(MEMBERS)):
            self.leaders = {min(ready, key=lambda process: process.slot).id}


class Primaries(FailingChecks):
    _observer: ElectionObserver

    def __init__(self, *arguments, observer: ElectionObserver) -> None:
        super().__init__(*arguments, observer=observer)
        spec = services.with_container(
            self._specs_by_name[MEMBERS],
            readiness=Healthcheck(test=("CMD", *READINESS_COMMAND)),
            primary=Healthcheck(test=("CMD", *PRIMARY_COMMAND)),
        )
        placement = replace(spec.task.placement, constraints=(f"node.id!={MANAGER}",), max_replicas=1)
        self._specs_by_name = {MEMBERS: replace(spec, task=replace(spec.task, placement=placement))}

    async def start(self) -> None:
        self._observer.elects = False
        await self._call(ADMIN, "CreateService", spec=to_proto(self._specs_by_name[MEMBERS]))
        await self._pass(60)
        assert not self.cluster.service(MEMBERS).was_proven, "rule 78: the service is proven without a primary"
        await self._expect_critical("replica")
        await self.recover()

    async def recover(self) -> None:
        observer = self._observer
        for worker in self.cluster.workers.values():
            worker.is_reachable = True
        observer.silent, observer.unready, observer.elects = set(), set(), True
        await self._pass(FOLLOWS_S)
        await super().recover()

    @operation(5)
    async def fail_over(self) -> None:
        """Lose the primary in some way, perhaps together with the leader. A cut-off one returns with its claim."""
        primary, standby, _ = self._members()
        worker, fault = self.cluster.workers[primary.node], self.rng.choice(["demotion", "hang", "cut", "power cut"])
        self._observer.log(f"the primary has a {fault}")
        self._observer.elects = False
        if fault == "demotion":
            self._observer.leaders.clear()
        elif fault == "hang":
            self._observer.silent.add(primary.id)
            await self._expect_traffic(primary, for_s=40)
        else:
            worker.disconnect(loses_power=fault == "power cut", closes_stream=False)
        if has_no_leader := self.rng.random() < 0.5:
            await self.cluster.stop_leader()
        self._observer.leaders.add(standby.id)
        if has_no_leader:
            await self.cluster.wait(self.rng.choice([0, 30]))
            await self._change_leader()
        await self._expect_traffic(standby, for_s=self.rng.choice([1, 60]))
        worker.is_reachable = True
        await self._expect_traffic(standby, for_s=10)
        if fault == "hang":
            summaries = [issue.summary for issue in await self.cluster.issues()]
            assert any("more than one primary" in text for text in summaries), f"rule 78: the issues are {summaries}"
        self._observer.leaders = {standby.id}

    @operation(2)
    async def return_with_unreported_claim(self) -> None:
        _, first, second = self._members()
        self.cluster.workers[first.node].disconnect(loses_power=False, closes_stream=False)
        self._observer.leaders = {first.id}
        await self._pass(3)
        self._observer.leaders.add(second.id)
        await self._expect_traffic(second, for_s=self.rng.choice([1, 60]))
        self.cluster.workers[first.node].is_reachable = True
        await self._expect_traffic(second, for_s=10)
        self._observer.leaders = {second.id}

    @operation(1)
    async def fail_readiness(self) -> None:
        primary, *_ = self._members()
        self._observer.unready.add(primary.id)
        await self._expect_traffic(primary, for_s=10)
        await self._expect_critical("no standby")

    @operation(3)
    async def update(self) -> None:
        """Update the service. Each election picks the lowest slot, which the update would otherwise replace first."""
        observer, spec = self._observer, self.cluster.service(MEMBERS).spec
        await self._change(replace(spec, update=replace(spec.update, parallelism=self.rng.choice([1, 2]))))
        primary, *standbys = self._members()
        await self._deploy(MEMBERS)
        before = observer.stopped_leaders
        await self._wait_until(lambda: primary not in observer.live(MEMBERS), RECOVERY_S)
        others = [process for process in observer.live(MEMBERS) if process.slot != primary.slot]
        assert [process.status.ready and process not in standbys for process in others] == [True, True], (
            "rule 78: the primary was not replaced last"
        )
        await self._wait_until(lambda: not is_rolling_out(self.cluster.service(MEMBERS)), RECOVERY_S)
        assert observer.stopped_leaders == before + 1, "rule 78: the update has not moved the role exactly once"

    @operation(2)
    async def update_without_primary(self) -> None:
        observer, members = self._observer, self._members()
        observer.leaders, observer.elects = set(), False
        observer.unready = {process.id for process in members if self.rng.random() < 0.5}
        await self._expect_traffic(None, for_s=5)
        await self._deploy(MEMBERS)
        await self._expect_traffic(None, for_s=90)
        assert all(process in observer.live(MEMBERS) for process in members), "rule 78: the update has not waited"
        await self._expect_critical("no task passes the primary check")
        if self.rng.random() < 0.5:
            result = await run_command(self.cluster, "service", "proceed", MEMBERS)
            assert not result.has_failed, result.output
            await self._pass(60)
            assert not any(process in observer.live(MEMBERS) for process in members), "rule 78: it has not proceeded"

    @operation(1)
    async def update_and_elect_no_one(self) -> None:
        self._observer.elects = False
        await self._deploy(MEMBERS)
        await self._pass(120)
        service = self.cluster.service(MEMBERS)
        assert not service.current_verdict.is_proven, "rule 78: the version is proven without a primary"
        await self._expect_critical("no task passes the primary check")

    @operation(1)
    async def reboot(self) -> None:
        observer, nodes = self._observer, [process.node for process in self._members()]
        before = observer.stopped_leaders
        await self._call(ADMIN, "RebootNodes", refs=nodes)
        await self._wait_until(lambda: not any(self.cluster.node(name).reboot for name in nodes), 3 * RECOVERY_S)
        assert not any(self.cluster.node(name).reboot for name in nodes), "rule 78: the reboots have not ended"
        assert observer.stopped_leaders == before + 1, "rule 78: the reboots have not moved the role exactly once"

    @operation(1)
    async def restore_dump(self) -> None:
        cluster, observer = self.cluster, self._observer
        if not cluster.store.view().all(BACKUP_TARGETS):
            access = TargetAccess(url="s3://host/a", credentials=LOGIN, recovery_key=new_recovery_key(bytes))
            await cluster.call_backups(ADMIN, "AddTarget", name="main", access=to_proto(access))
        await self._change(replace(cluster.service(MEMBERS).spec, backup=DUMP))
        count, members = len(cluster.backup_store.points[MEMBERS]), self._members()
        await cluster.call_backups(ADMIN, "RunBackups", ref=MEMBERS, work="backup")
        await self._wait_until(lambda: len(cluster.backup_store.points[MEMBERS]) > count, RECOVERY_S)
        assert [cluster.backup_store.sources[MEMBERS].path] == members[0].volumes, "rule 79: a standby was dumped"
        await cluster.call_restores(ADMIN, "RestoreVolumes", volumes=[MEMBERS])
        await self._wait_until(lambda: not cluster.transfers(), RECOVERY_S)
        assert not any(process in observer.live(MEMBERS) for process in members), "rule 79: a member was not replaced"

    def _members(self) -> list[Process]:
        """Return the primary, and then the standbys in a random order."""
        live = self._observer.live(MEMBERS)
        return sorted(self.rng.sample(live, len(live)), key=lambda process: process.id not in self._observer.leaders)

    async def _expect_traffic(self, primary: Process | None, *, for_s: int) -> None:
        await self._pass(FOLLOWS_S)
        for _ in range(for_s):
            traffic = self._traffic(MEMBERS)
            assert traffic == ({primary.id} if primary else set()), f"rule 77: {traffic} get the traffic"
            await self._pass(1)

    async def _expect_critical(self, cause: str) -> None:
        issues = [issue for issue in await self.cluster.issues() if issue.severity == Severity.CRITICAL]
        assert any(cause in issue.cause for issue in issues), f"rule 78: the critical issues are {issues}"

    def _is_ready(self, name: str) -> bool:
        ready = [process for process in self._observer.live(name) if process.status.ready]
        leaders = self._observer.leaders.intersection(process.id for process in ready)
        return len(ready) == 3 and len(leaders) == 1 and self._traffic(name) == leaders
