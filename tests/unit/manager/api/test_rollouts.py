"""Tests of the RPC that pauses, resumes, promotes and aborts updates. The scenarios cover its effect on tasks."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code
from swarmpy.manager.store.tables import SERVICES
from swarmpy.model.reports.detailed_events import service_events
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import PortSpec
from swarmpy.model.states import UpdateState
from swarmpy.model.workload.rollout_progress import requested_action
from swarmpy.model.workload.rollout_status import RolloutAction, RolloutStage, RolloutStatus
from swarmpy.model.workload.service import Service, UpdateStatus
from tests.support.api import api, expect_error, web_spec
from tests.support.store import put


async def control(harness, action, request_id=None):
    request = pb.ControlUpdateRequest(request_id=request_id or harness.new_id(), ref="web", action=action)
    response = await harness.servicer.ControlUpdate(request, None)
    return harness.store.view().get(SERVICES, response.service.id)


async def start_update(harness):
    service = await harness.update(await harness.create(web_spec()), web_spec(command="new"))
    return harness.store.view().get(SERVICES, service.id)


async def test_a_manual_pause_survives_scaling_but_not_a_new_version():
    async with api() as harness:
        await start_update(harness)
        service = await control(harness, RolloutAction.PAUSE)
        await put(harness.store, SERVICES, replace(service, update_status=UpdateStatus(state=UpdateState.PAUSED)))
        scaled = await harness.update(service, web_spec(command="new", replicas=5))
        assert (scaled.update_status.state, requested_action(scaled)) == (UpdateState.PAUSED, RolloutAction.PAUSE)
        newer = await harness.update(scaled, web_spec(command="newer"))
        assert (newer.update_status.state, requested_action(newer)) == (UpdateState.NONE, RolloutAction.NONE)


async def test_a_retried_request_is_not_refused():
    async with api() as harness:
        await start_update(harness)
        assert await control(harness, RolloutAction.ABORT, "once") == await control(
            harness, RolloutAction.ABORT, "once"
        )


@pytest.mark.parametrize(
    ("action", "code"),
    [
        (RolloutAction.PROMOTE, Code.FAILED_PRECONDITION),
        (RolloutAction.NONE, Code.INVALID_ARGUMENT),
        (99, Code.INVALID_ARGUMENT),
    ],
)
async def test_a_refused_request_leaves_the_service_unchanged(action, code):
    async with api() as harness:
        service = await start_update(harness)
        assert (await expect_error(control(harness, action))).code is code
        assert harness.store.view().get(SERVICES, service.id) == service


async def test_a_canary_may_add_a_port_but_not_move_to_another():
    def spec(*targets):
        ports = tuple(PortSpec(target=target) for target in targets)
        return replace(web_spec(ports=ports), release=RolloutPolicy(canary_tasks=1))

    async with api() as harness:
        service = await harness.update(await harness.create(spec(80)), spec(80, 81))
        error = await expect_error(harness.update(service, spec(81)))
        assert "a canary cannot move from port 80 to port 81" in error.message
        assert (await harness.update(service, replace(spec(81), release=RolloutPolicy()))).spec_version == 3


def test_each_stage_is_reported_once():
    before = Service(id="s", spec=web_spec(), spec_version=2)
    release = RolloutStatus(spec_version=2, stage=RolloutStage.CANARY, stable_version=1)
    after = replace(before, release=release)
    assert [(event.action, event.attributes["version"]) for event in service_events(before, after, 0.0)] == [
        ("release: canary", "2")
    ]
    assert not list(service_events(after, replace(after, release=replace(release, paused_at=1.0)), 0.0))
