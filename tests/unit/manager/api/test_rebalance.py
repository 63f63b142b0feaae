"""Tests of the service rebalance operation."""

from __future__ import annotations

import msgspec

from swarmpy.errors import Code
from swarmpy.manager.api.services import ServicesApi
from swarmpy.manager.policy.rebalance import RebalancePlan
from swarmpy.manager.store.tables import SERVICES
from swarmpy.model.states import UpdateState
from swarmpy.model.workload.service import Move, Service, UpdateStatus
from tests.support.api import api, expect_error, web_spec
from tests.support.clock import FakeClock
from tests.support.cluster import random_source
from tests.support.store import put

MOVE = Move(task_id="t1", slot=1, node_id="b")


def moving(_service: Service) -> RebalancePlan:
    return RebalancePlan((MOVE,))


def settled(_service: Service) -> RebalancePlan:
    return RebalancePlan(note="they are where they belong")


async def test_rebalance_starts_an_update_without_changing_the_spec() -> None:
    async with api() as a:
        before = await a.create(web_spec())
        services = ServicesApi(a.store, FakeClock(), random_source(), dict)
        assert await services.rebalance("web", settled, "r1") == before
        begun = await services.rebalance("web", moving, "r2")
        assert begun.moves == (MOVE,)
        assert begun.updated_at > before.updated_at
        assert (begun.spec_version, begun.spec_revision) == (before.spec_version, before.spec_revision)
        assert await services.rebalance("web", moving, "r2") == begun, "a retry is answered as the first call was"
        assert (await a.update(begun, web_spec(replicas=5))).moves == (MOVE,)
        again = a.store.view().get(SERVICES, begun.id)
        assert again is not None
        assert (await a.update(again, web_spec(command="other"))).moves == (), "all tasks are placed anew"


async def test_rebalance_is_rejected_during_an_update() -> None:
    async with api() as a:
        service = await a.create(web_spec())
        services = ServicesApi(a.store, FakeClock(), random_source(), dict)
        for state, words in [(UpdateState.UPDATING, "an update is in progress"), (UpdateState.PAUSED, "is paused")]:
            await put(a.store, SERVICES, msgspec.structs.replace(service, update_status=UpdateStatus(state=state)))
            error = await expect_error(services.rebalance("web", moving, f"r{state}"))
            assert (error.code, words in error.message) == (Code.FAILED_PRECONDITION, True), error.message
        paused = msgspec.structs.replace(service, update_status=UpdateStatus(state=UpdateState.PAUSED), moves=(MOVE,))
        await put(a.store, SERVICES, paused)
        assert (await services.rebalance("web", moving, "anew")).update_status == UpdateStatus()
        error = await expect_error(services.rebalance("web", moving, "twice"))
        assert "tasks are being moved" in error.message
