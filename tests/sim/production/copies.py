"""Machines that are cloned or restored in a provider's panel, the operations around that, and rules 50 and 51.

Rule 50: once two machines with one identity have each been heard after the other, only the earlier one runs tasks, and
an issue names both until its command has picked one. A reboot, a new address or a restored disk is no such issue.

Rule 51: a restored manager removes no newer task, and leaves no replica on outdated data. One issue says so, until an
admin accepts the older state or restores a newer snapshot. A manager that has lost nothing raises no issue.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.spec.service_spec import ContainerSpec, Mount, Placement, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import Defaults, MountType
from swarmpy.reasons import Reason
from swarmpy.rpc.convert import to_proto
from tests.sim.production.actor import Actor, operation
from tests.sim.production.cluster import MANAGER
from tests.sim.production.model import ADMIN, image
from tests.sim.production.rules import TaskObserver
from tests.sim.production.terminal import run_command
from tests.sim.production.worker import Process, Worker
from tests.support.store import put

DATABASE, WEB = "db", "web"
_LIMIT_S = 120


class CopyObserver(TaskObserver):
    def started(self, process: Process) -> None:
        """The operations check where tasks run, since a volume's node does not tell its machines apart."""


class Copies(Actor):
    async def start(self) -> None:
        (cluster,) = self.cluster.store.view().all(CLUSTERS)
        await put(self.cluster.store, CLUSTERS, replace(cluster, spec=replace(cluster.spec, defaults=Defaults.SAFE)))
        await self._create(self._spec(DATABASE, volume=DATABASE))
        await self._create(replace(self._spec(WEB), mode=ServiceMode(replicas=3)))
        await self._recover()

    async def step(self) -> None:
        await super().step()
        await self._recover()
        assert await self._issue(Condition.STATE_OUTDATED) is None, "rule 51: the swarm is halted without a reason"

    @operation(1)
    async def reboot_quickly(self) -> None:
        """Reboot before the leader has noticed that the session is dead, perhaps at a new address."""
        worker = self._pick_worker()
        self._note(f"{worker.name} reboots")
        worker.disconnect(loses_power=True)
        worker.addr = self.rng.choice([worker.addr, f"moved-{self.model.next_number()}"])
        worker.is_reachable = True
        await self._disturb()
        assert await self._issue(Condition.NODE_CLONED) is None, "rule 50: a reboot counts as a clone"

    @operation(3)
    async def clone_node(self) -> None:
        """Boot a copy beside its original, or while the original is cut off. Then pick one of them."""
        cluster, original, number = self.cluster, self._pick_worker(), self.model.next_number()
        clone = original.copy_disk(f"copy-{number}", boots=1000 * number)
        is_cut_off = self.rng.random() < 0.5
        self._note(f"{original.name} is cloned{' while it is cut off' if is_cut_off else ''}")
        if is_cut_off:
            original.disconnect(loses_power=False)
        cluster.add_clone(clone)
        clone.is_reachable = True
        await cluster.wait(self.rng.choice([6, 20]))
        if is_cut_off:
            assert await self._issue(Condition.NODE_CLONED) is None, "rule 50: a restored disk counts as a clone"
            original.is_reachable = True
            await cluster.wait(3)
        for _ in range(3):
            await self._restart(self.rng.choice([original, clone]))
            await self._disturb()
            self._check_serving(original, instead_of=clone)
        issue = await self._issue(Condition.NODE_CLONED)
        assert issue is not None, "rule 50: a clone is no issue"
        assert original.addr in issue.cause and clone.addr in issue.cause, f"rule 50: {issue.cause}"
        choice = self.rng.randrange(2)
        await self._run(*issue.remedies[choice].command)
        kept, rejected = (clone, original) if choice else (original, clone)
        cluster.workers[kept.name], cluster.clones[-1] = kept, rejected
        await cluster.wait(10)
        await self._restart(rejected)
        await self._disturb()
        self._check_serving(kept, instead_of=rejected)
        assert await self._issue(Condition.NODE_CLONED) is None, "rule 50: the command has not ended the issue"
        rejected.disconnect(loses_power=True)

    @operation(3)
    async def restore_manager(self) -> None:
        """Restore the manager's disk to before a deploy and a move. The workers may return only after it has acted."""
        cluster, number = self.cluster, self.model.next_number()
        if self.rng.random() < 0.7:
            await self._move_database(MANAGER)
        old_state, old_disk = cluster.store.snapshot(), cluster.workers[MANAGER].copy_disk(MANAGER, 1000 * number)
        await self._disturb()
        home = self.rng.choice([name for name in cluster.workers if name not in (MANAGER, self._database_node())])
        spec = self._spec(f"new{number}")
        await self._create(replace(spec, task=replace(spec.task, placement=Placement((f"node.id=={home}",)))))
        await self._move_database(home)
        new_state, workers = (
            cluster.store.snapshot(),
            [worker for worker in cluster.workers.values() if worker.name != MANAGER],
        )
        newer = [_running(worker) for worker in workers]

        self._note(f"the manager's disk is restored; the database is on {home}")
        for worker in workers:
            worker.disconnect(loses_power=False)
        await cluster.restore_disk(old_state, old_disk)
        await cluster.wait(self.rng.choice([0, 5, 60]))
        for worker in workers:
            worker.is_reachable = True
        await self._disturb()
        assert [_running(worker) for worker in workers] == newer, "rule 51: newer tasks were removed"
        await self._check_halted(home, spec.name)

        if self.rng.random() < 0.3:
            self._note("a newer snapshot is restored")
            await cluster.restore_state(new_state)
            await cluster.wait(10)
            await self._call(ADMIN, "RemoveService", ref=spec.name)
            await self._restart(cluster.workers[home])
        else:
            await self._run(*(await cluster.issues())[0].remedies[0].command)
        await self._disturb()
        await self._recover()
        assert self._database_node() == home, f"rule 51: the database has left its newest data on {home}"

    async def _check_halted(self, home: str, new_service: str) -> None:
        issues = await self.cluster.issues()
        assert [issue.condition for issue in issues] == [Condition.STATE_OUTDATED], f"rule 51: {issues}"
        assert f"{new_service}.1" in issues[0].cause, f"rule 51: {issues[0].cause}"
        assert [task.node for task in self.cluster.serving(DATABASE)] == [home], "rule 51: outdated data is served"
        try:
            await self.cluster.call(ADMIN, "RemoveService", ref=WEB)
        except SwarmError as error:
            assert error.reason is Reason.STATE_OUTDATED, f"rule 51: {error.message}"
        else:
            raise AssertionError("rule 51: a halted swarm has accepted a change")

    def _database_node(self) -> str:
        return self.cluster.serving(DATABASE)[0].node

    async def _move_database(self, node: str) -> None:
        if self._database_node() != node:
            if issue := await self._issue(Condition.DATA_LEFT_BEHIND):  # a restored manager has run on its old copy
                await self._run(*issue.remedies[0].command)
            await self._run("volume", "move", "--detach", DATABASE, f"--to={node}")
            await self.cluster.wait_until(lambda: not self.cluster.transfers(), _LIMIT_S)
            await self._recover()
        self.cluster.workers[node].ensure_volume(DATABASE, is_empty=False)

    async def _restart(self, machine: Worker) -> None:
        """Restart a machine or its swarmpyd, for long enough that another could take its place."""
        machine.disconnect(loses_power=self.rng.random() < 0.5)
        await self.cluster.wait(self.rng.choice([1, 8]))
        machine.is_reachable = True

    async def _disturb(self) -> None:
        if self.rng.random() < 0.4:
            self._note("a new leader")
            self.cluster.boot.is_pending = True  # as after a reboot; `change_leader` is a plain election
            await self.cluster.elect_leader()
        await self.cluster.wait(8)

    def _check_serving(self, machine: Worker, *, instead_of: Worker) -> None:
        node = self.cluster.node(machine.name)
        assert (node.addr, node.is_ready) == (machine.addr, True), f"rule 50: the node is {node.addr}, {node.state}"
        assert not _running(instead_of), f"rule 50: {instead_of.addr} runs tasks"

    async def _recover(self) -> None:
        """Wait until all replicas run. A database whose disk is older than its claim needs the issue's remedy."""
        cluster = self.cluster

        def is_healthy() -> bool:
            return [len(cluster.serving(name)) for name in (DATABASE, WEB)] == [1, 3]

        if not await cluster.wait_until(is_healthy, 30) and (issue := await self._issue(Condition.DATA_MISSING)):
            await self._run(*issue.remedies[0].command)
        assert await cluster.wait_until(is_healthy, _LIMIT_S), f"rule 16: {await cluster.issues()}"
        await cluster.wait(10)

    async def _issue(self, condition: Condition) -> ClusterIssue | None:
        return next((issue for issue in await self.cluster.issues() if issue.condition == condition), None)

    async def _run(self, *command: str) -> None:
        result = await run_command(self.cluster, *command)
        self._note(f"swarmpy {' '.join(command)}: {result.output.strip()}")
        assert not result.has_failed, f"rule 16: {command} failed: {result.output}"

    def _pick_worker(self) -> Worker:
        name = self.rng.choice([self.cluster.serving(DATABASE)[0].node, self.rng.choice(list(self.cluster.workers))])
        return self.cluster.workers[name]

    async def _create(self, spec: ServiceSpec) -> None:
        await self._call(ADMIN, "CreateService", spec=to_proto(spec))

    def _spec(self, name: str, volume: str = "") -> ServiceSpec:
        mounts = (Mount(MountType.VOLUME, volume, "/data"),) if volume else ()
        container = ContainerSpec(image=image(self.model.next_number()), mounts=mounts)
        return ServiceSpec(name, task=TaskSpec(container=container))

    def _note(self, text: str) -> None:
        self.model.log.append(f"-- {self.cluster.clock.now():.1f} {text}")


def _running(machine: Worker) -> set[str]:
    return {process.id for process in machine.processes.values() if process.is_running}
