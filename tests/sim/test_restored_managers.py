"""An acceptance of older state, after a database has left the restored manager's node for another."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.spec.service_spec import ContainerSpec, Mount, ServiceSpec, TaskSpec
from swarmpy.model.states import Defaults, MountType
from swarmpy.rpc.convert import to_proto
from tests.sim.production.cluster import MANAGER, SimulatedCluster, simulated_cluster
from tests.sim.production.copies import CopyObserver
from tests.sim.production.model import ADMIN, Model, image
from tests.sim.production.terminal import run_command
from tests.sim.production.virtual_time import VirtualTimeLoop
from tests.sim.production.worker import LOCAL_DISK
from tests.support.store import put

DIRECTORY = f"{LOCAL_DISK}db"


class Story:
    """`db` has moved from the manager's node to `home`, and the manager's disk is then restored."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.cluster, self.home = cluster, ""

    async def begin(self, source: str, *, is_home_off: bool = False, is_removed: bool = False) -> None:
        cluster = self.cluster
        (row,) = cluster.store.view().all(CLUSTERS)
        await put(cluster.store, CLUSTERS, replace(row, spec=replace(row.spec, defaults=Defaults.SAFE)))
        workers = [worker for worker in cluster.workers.values() if worker.name != MANAGER]
        for worker in workers:
            await self.run("node", "update", "--availability=pause", worker.name)
        mount = Mount(MountType.BIND if source == DIRECTORY else MountType.VOLUME, source, "/data")
        spec = ServiceSpec("db", task=TaskSpec(container=ContainerSpec(image=image(1), mounts=(mount,))))
        await cluster.call(ADMIN, "CreateService", spec=to_proto(spec))
        await cluster.wait(10)
        for worker in workers:
            await self.run("node", "update", "--availability=active", worker.name)
        state, disk = cluster.store.snapshot(), cluster.workers[MANAGER].copy_disk(MANAGER, 1000)

        self.home = workers[0].name
        await self.run("service", "update", "--detach", f"--constraint-add=node.id=={self.home}", "db")
        await self.run("service", "abandon-data", "db")
        assert self.nodes() == [self.home]
        if source != DIRECTORY:
            workers[0].ensure_volume(source, is_empty=False)
        if is_removed:
            await self.run("service", "rm", "db")

        for worker in workers:
            worker.disconnect(loses_power=is_home_off and worker.name == self.home)
        await cluster.restore_disk(state, disk)
        await cluster.wait(20)
        assert MANAGER in self.nodes()
        for worker in workers[is_home_off:]:
            worker.is_reachable = True
        await cluster.wait(10)

    def nodes(self) -> list[str]:
        return [task.node for task in self.cluster.serving("db")]

    async def issue(self, condition: Condition) -> ClusterIssue | None:
        return next((issue for issue in await self.cluster.issues() if issue.condition == condition), None)

    async def run(self, *command: str) -> None:
        result = await run_command(self.cluster, *command)
        assert not result.has_failed, result.output
        await self.cluster.wait(15)


def simulate(check: Callable[[Story], Awaitable[None]], source: str, **events: bool) -> None:
    async def main() -> None:
        async with simulated_cluster(CopyObserver(Model())) as cluster:
            story = Story(cluster)
            await story.begin(source, **events)
            await check(story)

    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        runner.run(main())


@pytest.mark.parametrize("keeps_newer", [True, False])
def test_replica_waits_for_a_choice_if_its_directory_has_a_newer_copy(keeps_newer: bool) -> None:
    async def check(story: Story) -> None:
        halt = await story.issue(Condition.STATE_OUTDATED)
        assert halt is not None and f"directory {DIRECTORY} on node {MANAGER} is older" in halt.cause
        assert story.nodes() == [story.home]
        await story.run(*halt.remedies[0].command)
        assert story.nodes() == []

        missing = await story.issue(Condition.DATA_MISSING)
        assert missing is not None
        older = ("volume", "adopt", "--node", MANAGER, DIRECTORY)
        await story.run(*(missing.remedies[0].command if keeps_newer else older))
        assert story.nodes() == [story.home if keeps_newer else MANAGER]
        assert await story.cluster.issues() == []

    simulate(check, DIRECTORY)


@pytest.mark.parametrize("source", ["db", DIRECTORY])
def test_newer_data_of_a_node_that_was_off_is_reported_when_it_returns(source: str) -> None:
    async def check(story: Story) -> None:
        halt = await story.issue(Condition.STATE_OUTDATED)
        assert halt is not None and halt.cause.endswith(f"is unknown: {story.home}")
        refused = await run_command(story.cluster, *halt.remedies[0].command)
        assert refused.has_failed and f"not connected ({story.home})" in refused.output
        await story.run(*halt.remedies[0].command, "--force")
        story.cluster.workers[story.home].is_reachable = True
        await story.cluster.wait(30)

        left = await story.issue(Condition.DATA_LEFT_BEHIND)
        assert left is not None and f"{source} on node {story.home}" in left.cause
        assert story.nodes() == [MANAGER]
        await story.run(*left.remedies[0].command)
        await story.cluster.elect_leader()
        await story.cluster.wait(15)
        assert await story.cluster.issues() == []

    simulate(check, source, is_home_off=True)


def test_a_directory_is_compared_after_its_replica_has_left_the_node() -> None:
    async def check(story: Story) -> None:
        halt = await story.issue(Condition.STATE_OUTDATED)
        assert halt is not None and f"directory {DIRECTORY} on node {MANAGER} is older" in halt.cause
        await story.run(*halt.remedies[0].command)
        assert story.nodes() == [] and await story.issue(Condition.DATA_MISSING)

    simulate(check, DIRECTORY, is_removed=True)
