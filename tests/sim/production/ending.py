"""The end of a seed, and rule 16: once the faults are healed, the issues' remedies lead back to a healthy cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from swarmpy.manager.orchestrator.history import tasks_in_slot
from swarmpy.manager.store.tables import SWARM_IMAGES, TASKS
from swarmpy.model.alerts.issues import ClusterIssue, Remedy
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import ServiceMode, ServiceSpec
from swarmpy.model.spec.swarm_image import COPIES
from swarmpy.model.states import TaskState
from swarmpy.model.workload.rollout_progress import STANDBY_S
from swarmpy.model.workload.rollout_status import RolloutStage
from tests.sim.production import model as shop
from tests.sim.production.actor import Actor, operation
from tests.sim.production.cluster import MANAGER, NODE_NAMES
from tests.sim.production.data_operations import DataOperations
from tests.sim.production.model import ADMIN, DATA, QUORUM, WEB
from tests.sim.production.project_files import with_files
from tests.sim.production.terminal import run_command
from tests.sim.production.worker import is_bad, listening_port

QUIET_S = 12
"""How long nothing must have advanced before the user looks at the issues."""
LONG_WAIT_S = 2 * 3600.0
"""If no issue has a remedy then, the wall clock skips this much, so that every wait is a long one."""
LIMIT_S = 900.0
"""Longer than the timeouts that end operations."""


class Remedies(Actor):
    """Applies the commands that issues carry, with the real CLI."""

    @operation(3)
    async def follow_advice(self) -> None:
        """Apply a remedy while the faults continue, so that it may fail."""
        if offered := self.offered(await self.cluster.issues()):
            await self.apply(*self.rng.choice(offered))

    @operation(1.5)
    async def cancel_operation(self) -> None:
        """Cancel a listed operation, which must work unless the list says why it cannot."""
        if listed := (await self.cluster.call(ADMIN, "Operations/ListOperations")).operations:
            chosen = self.rng.choice(listed)
            self.model.note_cancel(self.cluster)
            await self._call(ADMIN, "Operations/CancelOperation", may_refuse=chosen.cancel_problem, ref=chosen.id)

    def offered(self, issues: list[ClusterIssue]) -> list[tuple[ClusterIssue, Remedy]]:
        """Return the remedies, best first, except those that would give up data which still exists."""
        pairs = ((issue, remedy) for issue in issues for remedy in issue.remedies)
        acceptable = (pair for pair in pairs if not pair[1].gives_up_data or self._is_lost_anyway(*pair))
        return sorted(acceptable, key=lambda pair: (pair[1].gives_up_data, pair[0].remedies.index(pair[1])))

    async def apply(self, issue: ClusterIssue, remedy: Remedy) -> str:
        """Run a remedy, and return its output if it fails."""
        model, command = self.model, remedy.command
        model.log.append(f"-- {self.cluster.clock.now():.1f} {issue.condition}: {remedy.quoted}")
        if remedy.gives_up_data and command[:2] != ("volume", "restore"):
            model.lineage.give_up(self._lost_volumes(issue, remedy))
        if command == ("service", "proceed", QUORUM):
            model.waiver.grant(self.cluster)
        model.note_cancel(self.cluster)
        model.waits.clear()
        earlier = {transfer.id for transfer in self.cluster.transfers()}
        result = await run_command(self.cluster, *command, answer="y" if command[:2] == ("volume", "restore") else None)
        model.log.append(result.output.strip())
        model.disturbed.update(one.id for one in self.cluster.transfers() if one.id not in earlier)
        return result.output if result.has_failed else ""

    def _is_lost_anyway(self, issue: ClusterIssue, remedy: Remedy) -> bool:
        if remedy.command[:3] == ("volume", "adopt", "--node"):
            node, *volumes = remedy.command[3:]
            if all(self.model.lineage.is_newest(node, volume) for volume in volumes):
                return True
        return remedy.command[:2] != ("service", "acknowledge") and bool(self._lost_volumes(issue, remedy))

    def _lost_volumes(self, issue: ClusterIssue, remedy: Remedy) -> list[str]:
        """Return a service's volumes whose newest data is lost, with those that are only of use together with them."""
        model = self.model
        volumes = model.volumes_of(self.cluster, issue.name) if issue.name in model.services else []
        if issue.name == QUORUM and remedy.command[:2] == ("service", "abandon-data"):
            slot = remedy.command[2].rpartition(".")[2]
            volumes = [one for one in volumes if one.endswith(slot)]  # another member's loss is no reason
        return [one for one in volumes for other in model.kept_with(one) if not model.lineage.is_available(other)]


class Ending(Remedies):
    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self._tried: set[tuple[tuple[str, ...], tuple[str, ...]]] = set()
        self._backups_due_after: float | None = None

    async def run(self, check: Callable[[], Awaitable[None]]) -> None:
        """Heal, wait until all services run, back them up, and accept any data left behind. `check` has the rules."""
        await self._heal()
        await self._follow_remedies(check)
        self._backups_due_after = self.cluster.clock.now()
        for name in self.model.backed_up(self.cluster):
            await self._call(ADMIN, "Backups/RunBackups", may_refuse=True, ref=name, work="backup")
        await self._follow_remedies(check)
        await DataOperations(self.cluster, self.model, self.rng).acknowledge_data()
        await check()
        self._check_exits_are_handled()

    def _check_exits_are_handled(self) -> None:
        """Check that no task that has ended is still meant to run, once its successor serves."""
        view = self.cluster.store.view()
        for task in view.all(TASKS):
            if task.state.is_stopped and task.desired_state <= TaskState.RUNNING:
                newest = tasks_in_slot(view, task.service_id, task.slot_id)[-1]
                assert not newest.is_endpoint, f"rule 16: task {task.id} has ended, but is still meant to run"

    async def _follow_remedies(self, check: Callable[[], Awaitable[None]]) -> None:
        clock = self.cluster.clock
        deadline_s = clock.monotonic() + LIMIT_S
        while not await self._wait_while_advancing():
            await check()
            assert clock.monotonic() < deadline_s, f"rule 16: {await self._describe()}"
            if await self._repair():
                continue
            await self._check_stall()
            if self.cluster.service(WEB).release.stage is RolloutStage.STANDBY:
                await self.cluster.wait(STANDBY_S)  # each jump of the clock would restart this wait
                continue
            if not await self._apply_best_remedy():
                self.model.log.append(f"-- {clock.now():.1f} hours pass")
                clock.skipped_s += LONG_WAIT_S
        await check()

    async def _check_stall(self) -> None:
        """Check the operations that no longer advance, although no fault is left."""
        for one in (await self.cluster.call(ADMIN, "Operations/ListOperations")).operations:
            is_blocked_repair = one.kind in ("restore", "import") and one.blocked_by
            assert not is_blocked_repair, f"rule 16: {one.id} {one.waits_for}, which does not advance"
        for node in map(self.cluster.node, NODE_NAMES):
            is_canceled = node.reboot is not None and node.reboot.is_canceled
            assert not is_canceled, f"rule 16: the canceled reboot of {node.name} still {node.reboot.message}"

    async def _heal(self) -> None:
        self.model.log.append(f"-- {self.cluster.clock.now():.1f} the faults end")
        self.cluster.installations.broken.clear()
        self.cluster.backup_store.hanging.clear()  # a backup that hangs already continues to
        self.cluster.disks.durations_s.clear()
        for worker in self.cluster.workers.values():
            worker.is_reachable |= worker.returns_at is None
            worker.repair_runtime()
        await self.cluster.wait(1)
        await self._repair()
        await self._start_database()

    async def _start_database(self) -> None:
        """Scale up a stopped database. A dump needs its task, and so does taking its data over after a rename."""
        database = self.cluster.service(self.model.database)
        if not database.desired_replicas:
            await self._update(ADMIN, replace(database.spec, mode=ServiceMode(replicas=1)))

    async def _repair(self) -> bool:
        """Fix what only users can: bad images, constraints against the data's node, and corrupt data.

        Returns whether there was anything.
        """
        cluster, model = self.cluster, self.model
        specs = (cluster.service(name).spec for name in model.services)
        broken = [spec for spec in specs if is_bad(spec.task.container.image) or self._is_kept_from_data(spec)]
        for spec in broken:
            image = shop.image(model.next_number(), listening_port(spec.task.container.image))
            placement = replace(spec.task.placement, constraints=())
            task = replace(spec.task, container=replace(spec.task.container, image=image), placement=placement)
            spec = replace(spec, task=task, release=RolloutPolicy())
            await self._update(ADMIN, await with_files(cluster, model, spec))
        contents = cluster.disks.contents.get((model.lineage.newest[DATA].node, DATA), ())
        if model.corrupt_writes.isdisjoint(contents) or any(DATA in one.volumes for one in cluster.transfers()):
            return bool(broken)
        data = DataOperations(cluster, model, self.rng)
        return bool(await data.restore_volume(DATA, backup=model.good_backup) or broken)

    def _is_kept_from_data(self, spec: ServiceSpec) -> bool:
        nodes = {self.model.lineage.newest[volume].node for volume in self.model.volumes_of(self.cluster, spec.name)}
        return MANAGER in nodes and bool(spec.task.placement.constraints)

    async def _wait_while_advancing(self) -> bool:
        """Return True once all is well, or False once nothing has advanced for a while."""
        seen: set[str] = set()
        quiet_s = 0
        while unfinished := self._unfinished():
            is_booting = any(worker.returns_at for worker in self.cluster.workers.values())
            quiet_s = quiet_s + 1 if seen.issuperset(unfinished) and not is_booting else 0
            if quiet_s >= QUIET_S:
                return False
            seen.update(unfinished)
            await self.cluster.wait(1)
        return True

    def _unfinished(self) -> list[str]:
        cluster, model = self.cluster, self.model
        found = [f"{name} has not ended ({state})" for name, state in cluster.operations().items()]
        for name in model.services:
            desired, serving = cluster.service(name).desired_replicas, cluster.serving(name)
            if len(serving) < desired or any(is_bad(one.image) or one.has_corrupt_data for one in serving):
                found.append(f"{name} runs {len(serving)} of {desired} replicas")
        image = cluster.store.view().get(SWARM_IMAGES, cluster.service(WEB).spec.task.container.image)
        if image is not None and len(image.holders) < COPIES:
            found.append(f"{image.id} has too few copies")
        if (due_at := self._backups_due_after) is not None:
            volumes = (one for name in model.backed_up(cluster) for one in model.volumes_of(cluster, name))
            saved_at = {one: [point.created_at for point in cluster.backup_store.points[one]] for one in volumes}
            found += (
                f"backup of {one} is missing" for one, times in saved_at.items() if max(times, default=0) < due_at
            )
        return found

    async def _describe(self) -> str:
        issues = await self.cluster.issues()
        lines = (f"{one.summary}: {one.cause}; {[remedy.quoted for remedy in one.remedies]}" for one in issues)
        return "\n    ".join((*self._unfinished(), *lines))

    async def _apply_best_remedy(self) -> bool:
        """Apply a remedy that has not been tried in this state.

        A backup is worth running only once nothing else is left. A drain is undone only once no reboot is left, since
        reboots must not depend on it.
        """
        unfinished, deferred = self._unfinished(), []
        if not all(one.startswith("backup") for one in unfinished):
            deferred += [("backup", "run"), ("backup", "verify")]
        if "reboots" in self.cluster.operations():
            deferred.append(("node", "update"))
        for issue, remedy in self.offered(await self.cluster.issues()):
            attempt = tuple(unfinished), remedy.command
            if attempt not in self._tried and remedy.command[:2] not in deferred:
                self._tried.add(attempt)
                failure = await self.apply(issue, remedy)
                assert not failure, f"rule 16: the remedy {remedy.quoted} of {issue.condition} failed: {failure}"
                return True
        return False
