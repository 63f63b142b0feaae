"""Outages of most workers, or of the managers, in the middle of releases, moves, backups and reboots."""

from __future__ import annotations

from tests.sim.production.actor import Actor, operation
from tests.sim.production.cluster import MANAGER
from tests.sim.production.model import WEB


class Cuts(Actor):
    """Its operations run between the others, and heal their own faults. The rules of those others must hold."""

    @operation(1)
    async def cut_most_workers(self) -> None:
        """Cut workers off together. They return one by one."""
        workers = [worker for worker in self.cluster.workers.values() if worker.name != MANAGER and worker.has_session]
        workers = self.rng.sample(workers, min(len(workers), self.rng.choice([2, 3])))
        self.model.log.append(f"{[worker.name for worker in workers]} are cut off")
        for worker in workers:
            self.model.note_outage(self.cluster, worker.name)
            worker.disconnect(loses_power=False, closes_stream=False)
        await self.cluster.wait(self.rng.choice([20, 35, 50]))
        for worker in workers:
            self.model.log.append(f"   {self.cluster.clock.now():.1f} {worker.name} returns")
            worker.is_reachable = True
            await self.cluster.wait(self.rng.choice([1, 3]))

    @operation(1)
    async def lose_managers(self) -> None:
        """Have no leader for a while, in which a task of the web service crashes."""
        self.model.log.append("the managers vanish")
        await self.cluster.stop_leader()
        for process in self.cluster.serving(WEB)[:1]:
            self.cluster.workers[process.node].crash(process)
        await self.cluster.wait(self.rng.choice([1, 4, 30]))
        await self.cluster.elect_leader()
        await self.cluster.wait(1)

    @operation(14)
    async def cut_nothing(self) -> None:
        """Let several of the other operations pass between two outages."""
