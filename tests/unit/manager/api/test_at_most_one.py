"""`at_most_one` in the API: what it rules out, and that no rollback or older client turns it off unasked."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.docker_json.extension_fields import preserve_extension_fields
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.service import spec_document
from swarmpy.docker_json.service_request import parse_service_request
from swarmpy.manager.store.tables import SERVICES
from swarmpy.model import features
from swarmpy.model.deploys.restrictions import describe_undo, keep_restrictions
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import OmittedSettings, PortSpec, Schedule, ServiceMode, ServiceSpec, UpdateConfig
from swarmpy.model.states import ConcurrencyPolicy, ModeKind, UpdateOrder
from swarmpy.model.validate import validate_service
from swarmpy.model.workload.service import Service
from swarmpy.rpc.convert import fill
from tests.support.api import ControlApiHarness, api, expect_error, web_spec

PLAIN = web_spec("beat", replicas=1, ports=(PortSpec(target=80, published=8080),))
BEAT = replace(PLAIN, at_most_one=True)
START_FIRST = UpdateConfig(order=UpdateOrder.START_FIRST)


def job(total: int = 1, at_a_time: int = 0, concurrency: ConcurrencyPolicy = ConcurrencyPolicy.FORBID) -> ServiceMode:
    schedule = Schedule("@daily", concurrency=concurrency)
    return ServiceMode(ModeKind.REPLICATED_JOB, max_concurrent=at_a_time, total_completions=total, schedule=schedule)


SECOND_TASKS = [
    ({"mode": ServiceMode(replicas=2)}, "mode.replicas"),
    ({"mode": ServiceMode(kind=ModeKind.GLOBAL)}, "mode.kind"),
    ({"mode": ServiceMode(kind=ModeKind.GLOBAL_JOB)}, "mode.kind"),
    ({"mode": job(total=3)}, "mode.max_concurrent"),
    ({"mode": job(concurrency=ConcurrencyPolicy.ALLOW)}, "mode.schedule.concurrency"),
    ({"autoscaling": AutoscalingPolicy(max_replicas=2, connections=5)}, "autoscaling.max_replicas"),
    ({"update": START_FIRST}, "update.order"),
    ({"rollback": START_FIRST}, "rollback.order"),
    ({"release": RolloutPolicy(canary_tasks=1)}, "release.canary_tasks"),
    ({"release": RolloutPolicy(canary_ratio=1.0)}, "release.canary_ratio"),
]


async def update(harness: ControlApiHarness, spec: ServiceSpec) -> list[str]:
    request = pb.UpdateServiceRequest(request_id=harness.new_id(), client_level=features.LEVEL)
    request.service_id, request.version = stored(harness).id, stored(harness).version
    fill(request.spec, spec)
    return list((await harness.servicer.UpdateService(request, None)).warnings)


def stored(harness: ControlApiHarness) -> Service:
    (service,) = harness.store.view().all(SERVICES)
    return service


@pytest.mark.parametrize(("changes", "path"), SECOND_TASKS)
def test_a_setting_that_asks_for_a_second_task_is_refused(changes, path: str) -> None:
    assert not validate_service(replace(PLAIN, **changes))
    (problem,) = validate_service(replace(BEAT, **changes))
    assert problem.path == path and "at most one task" in problem.message


@pytest.mark.parametrize(
    "changes",
    [
        {"mode": ServiceMode(replicas=0)},
        {"mode": job()},
        {"mode": job(total=3, at_a_time=1, concurrency=ConcurrencyPolicy.REPLACE)},
        {"autoscaling": AutoscalingPolicy(idle_after_s=60)},
    ],
)
def test_settings_with_one_task_at_a_time_are_valid(changes) -> None:
    assert not validate_service(replace(BEAT, **changes))


def test_the_safe_defaults_do_not_choose_start_first() -> None:
    for spec, order in ((PLAIN, UpdateOrder.START_FIRST), (BEAT, UpdateOrder.STOP_FIRST)):
        service = Service("s", replace(spec, omitted=OmittedSettings()), has_safe_defaults=True)
        assert (service.update_policy.order, service.rollback_policy.order) == (order, order)


def test_a_rollback_keeps_the_key_and_restores_it() -> None:
    assert keep_restrictions(BEAT, PLAIN) == keep_restrictions(PLAIN, BEAT) == BEAT
    assert keep_restrictions(PLAIN, PLAIN) == PLAIN
    (note,) = describe_undo(BEAT, PLAIN, BEAT)
    assert "--at-most-one=false" in note


@pytest.mark.parametrize("earlier", [PLAIN, BEAT], ids=["without the key", "scaled since"])
@pytest.mark.parametrize("changes", [changes for changes, _ in SECOND_TASKS])
def test_a_rollback_to_settings_with_a_second_task_warns_and_is_valid(earlier: ServiceSpec, changes) -> None:
    assert keep_restrictions(BEAT, replace(earlier, **changes)) == replace(PLAIN, **changes)
    (warning,) = describe_undo(BEAT, replace(earlier, **changes), replace(PLAIN, **changes))
    assert "two copies can run" in warning


def test_an_update_from_dockers_cli_keeps_the_key_unless_it_names_it() -> None:
    for extra, expected in (({}, BEAT), ({"AtMostOne": False}, PLAIN)):
        body = JsonObject(spec_document(PLAIN) | extra)
        assert preserve_extension_fields(parse_service_request(body), BEAT, body).at_most_one == expected.at_most_one


async def test_scaling_needs_the_removal_of_the_key() -> None:
    async with api() as harness:
        await harness.create(BEAT)
        scaled = replace(PLAIN, mode=ServiceMode(replicas=2))
        assert "at most one task" in (await expect_error(update(harness, replace(scaled, at_most_one=True)))).message
        (warning,) = await update(harness, scaled)
        assert "two copies can run" in warning and stored(harness).spec == scaled


async def test_the_key_replaces_no_task() -> None:
    async with api() as harness:
        await harness.create(PLAIN)
        await update(harness, BEAT)
        assert (stored(harness).spec, stored(harness).spec_version) == (BEAT, 1)
        assert "only in at-most-one" in (await expect_error(harness.roll_back(stored(harness)))).message
