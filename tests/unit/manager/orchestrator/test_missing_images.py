"""The verdict on a version whose image does not exist."""

from swarmpy.model.states import TaskState
from swarmpy.reasons import Reason
from tests.unit.manager.orchestrator.test_verdicts import BAD, GOOD, exits, new_world, serving_world

MISSING = {"state": TaskState.REJECTED, "status_reason": Reason.IMAGE_NOT_FOUND.value}


async def test_a_first_version_fails_once_every_node_has_tried():
    async with new_world() as world:
        await world.deploy(exits(0, **MISSING))
        verdict, seconds = await world.decided()
        assert (verdict.state, seconds <= 1, verdict.may_recover) == (BAD, True, True)
        assert verdict.message.endswith("correct the image and deploy again")


async def test_another_node_may_have_a_local_copy():
    async with new_world() as world:
        await world.cluster.add_nodes("b")
        await world.deploy(exits(0, when=lambda task: not task.restarts, **MISSING))
        assert (await world.decided())[0].state is GOOD


async def test_a_failed_update_does_not_point_to_logs():
    async with serving_world() as world:
        await world.deploy(exits(0, **MISSING))
        verdict, _ = await world.decided(2)
        assert (verdict.state, "service logs" in verdict.message) == (BAD, False)
