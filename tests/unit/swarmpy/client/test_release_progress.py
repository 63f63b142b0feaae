"""Waiting for a service with a release policy, and what the other views show meanwhile."""

import pytest
from msgspec.structs import replace

from swarmpy.cli.output.summaries import format_replicas
from swarmpy.client import ServiceStatus
from swarmpy.client.tracker import ProgressTracker
from swarmpy.docker_json.service import service_document
from swarmpy.model.states import TaskState
from swarmpy.model.workload.analysis import Analysis, AnalysisVerdict
from swarmpy.model.workload.hook import HookRun, HookState
from swarmpy.model.workload.rollout_status import RolloutAction, RolloutStage
from swarmpy.model.workload.service import UpdateStatus
from tests.support.releases import paused_by_hand, rolled_back, with_canary, with_request
from tests.unit.swarmpy.client.test_waiting import make_service, make_task

WAITING = with_canary(make_service())
TASKS = (make_task(1), make_task(2), make_task(1, id="canary", spec_version=2))


def progress_of(service, tasks=TASKS, *, submitted=WAITING):
    state = ProgressTracker(replace(submitted, update_status=UpdateStatus()))
    state.reset(service, tasks)
    return state.progress()


@pytest.mark.parametrize(
    ("service", "awaits"),
    [
        (WAITING, RolloutAction.PROMOTE),
        (with_canary(make_service(), RolloutStage.CANARY), RolloutAction.NONE),
        (with_canary(make_service(), canary_tasks=1, promote_after_s=60.0), RolloutAction.NONE),
        (with_request(WAITING, RolloutAction.PROMOTE), RolloutAction.NONE),
        (with_request(WAITING, RolloutAction.ABORT), RolloutAction.NONE),
        (with_canary(make_service(), canary_ratio=1.0, max_error_ratio=0.02), RolloutAction.PROMOTE),
    ],
)
def test_the_wait_ends_only_if_the_user_must_promote(service, awaits):
    progress = progress_of(service)
    assert (progress.awaits, progress.converged, progress.failure) == (awaits, False, "")


def test_a_canary_with_limits_is_judged_before_the_wait_ends():
    service = with_canary(make_service(), canary_tasks=1, max_error_ratio=0.02)
    assert not progress_of(service).awaits
    judged = progress_of(replace(service, analysis=Analysis(2, AnalysisVerdict.PASSED, "0% errors")))
    assert (judged.awaits, judged.release[0]) == (RolloutAction.PROMOTE, "0% errors")


def test_scaling_during_a_canary_waits_for_the_added_replica_unless_it_fails():
    service = with_canary(make_service(3))
    starting = make_task(3, ready=False, not_ready_reason="waiting for the first check", created_at=service.updated_at)
    assert not progress_of(service).awaits
    assert not progress_of(service, (*TASKS, starting)).awaits
    assert progress_of(service, (*TASKS, make_task(3))).awaits
    assert progress_of(service, (*TASKS, replace(starting, pending_reason="no suitable node"))).awaits


def test_ready_blue_green_tasks_are_not_convergence():
    service = with_canary(make_service(), canary_ratio=1.0, promote_after_s=60.0)
    progress = progress_of(service, (*TASKS, make_task(2, id="second", spec_version=2)))
    assert (progress.done, progress.converged) == (2, False)


def test_a_pause_fails_only_the_wait_that_it_interrupts():
    paused = paused_by_hand(WAITING)
    assert progress_of(paused).failure == "service web: update paused by the user"
    later = progress_of(paused, submitted=paused)
    assert (later.failure, later.awaits) == ("", RolloutAction.RESUME)


def test_a_rollback_reports_its_reason_and_only_this_releases_hook():
    service = rolled_back(WAITING, "it failed")
    run = HookRun(2, HookState.FAILED, last_lines=("one", "two"))
    assert progress_of(replace(service, hook_run=run)).failure.splitlines() == [
        "service web: it failed",
        "  | one",
        "  | two",
        "rolled back to version 1",
    ]
    assert "one" not in progress_of(replace(service, hook_run=replace(run, spec_version=1))).failure
    just_rolled_back = replace(service, hook_run=run, release=replace(service.release, spec_version=2))
    assert "  | two" in progress_of(just_rolled_back).failure


def test_an_abandoned_canary_does_not_stand_for_its_slot():
    stopped = make_task(1, TaskState.SHUTDOWN, id="canary", spec_version=2, desired_state=TaskState.SHUTDOWN)
    assert progress_of(replace(WAITING, spec_version=3), (*TASKS[:2], stopped)).slots[0].state is TaskState.RUNNING


def test_docker_sees_a_waiting_canary_as_paused():
    document = service_document(WAITING)
    assert (document["UpdateStatus"]["State"], document["ReleaseStatus"]["Stage"]) == ("paused", "awaiting-promotion")
    assert service_document(with_request(WAITING, RolloutAction.PROMOTE))["UpdateStatus"]["State"] == "updating"


def test_the_replicas_column_explains_the_extra_task_except_to_scripts():
    status = ServiceStatus(desired=2, running=3, ready=3)
    assert format_replicas(WAITING, status) == "3/2 (canary)"
    assert format_replicas(paused_by_hand(WAITING), status) == "3/2 (update paused)"
    assert format_replicas(WAITING, status, ready=False) == "3/2"


def test_a_rollback_reports_what_it_did_not_keep():
    service = rolled_back(WAITING, "it failed")
    service = replace(service, update_status=replace(service.update_status, note="the hook is gone"))
    assert progress_of(service).failure == "service web: it failed\nrolled back to version 1; the hook is gone"
