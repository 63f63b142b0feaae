"""Machines that are cloned in a provider's panel, the operations around that, and rule 50.

Rule 50: once two machines with one identity have each been heard after the other, only the earlier one runs tasks, and
an issue names both until its command has picked one. A reboot, a new address or a restored disk is no such issue.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.model.issues import ClusterIssue, Condition
from swarmpy.model.spec import ContainerSpec, Mount, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import Defaults, MountType
from swarmpy.rpc.convert import to_proto
from tests.sim.production.actor import Actor, operation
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

    async def _restart(self, machine: Worker) -> None:
        """Restart a machine or its swarmpyd, for long enough that another could take its place."""
        machine.disconnect(loses_power=self.rng.random() < 0.5)
        await self.cluster.wait(self.rng.choice([1, 8]))
        machine.is_reachable = True

    async def _disturb(self) -> None:
        if self.rng.random() < 0.4:
            self._note("a new leader")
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
