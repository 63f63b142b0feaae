"""An update whose tasks change while the swarm has no leader, on the simulated cluster of `production/`."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.spec.service_spec import UpdateConfig
from swarmpy.rpc.convert import to_proto
from tests.sim.production.model import ADMIN, WEB, image
from tests.sim.production.shop import Shop, scenario


@scenario
async def test_a_task_that_crashed_without_a_leader_does_not_prove_its_version(world: Shop) -> None:
    cluster, old = world.cluster, world.cluster.service(WEB)
    task = replace(old.spec.task, container=replace(old.spec.task.container, image=f"{image(1)}-latecrash"))
    spec = replace(old.spec, task=task, update=UpdateConfig())
    await cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=to_proto(spec))
    await world.until(lambda: any(one.ready and one.spec_version == 2 for one in world.tasks_of(WEB)))
    (last,) = (one for one in world.tasks_of(WEB) if one.is_wanted and one.spec_version == 1)
    await cluster.stop_leader()
    await cluster.wait(30)
    await cluster.elect_leader()
    await cluster.wait(20)
    assert last.id in {one.id for one in cluster.serving(WEB)}
