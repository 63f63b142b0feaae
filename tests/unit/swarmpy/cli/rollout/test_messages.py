"""What is said about a rollout, and when."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.client.tracker import ProgressTracker
from swarmpy.deploy.rollout.notices import MAX_NOTICES, NoticeTracker
from swarmpy.deploy.rollout.status import describe_availability, describe_progress
from swarmpy.model.networking.endpoints import HostPort, ServicePort, TargetPort, Transport
from swarmpy.model.networking.route import EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.reports.urls import port_url, route_url
from swarmpy.model.spec.service_spec import (
    STACK_LABEL,
    EndpointSpec,
    PortSpec,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import RestartCondition, TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import VerdictState, VersionVerdict
from swarmpy.reasons import Reason

SPEC = ServiceSpec(name="web", mode=ServiceMode(replicas=2), endpoint=EndpointSpec(ports=(PortSpec(80, 8080),)))
UPDATE = Service(id="s", spec=SPEC, previous_spec=SPEC, spec_version=2)
CLOSED = {"closed_ports": (TargetPort(80),)}
STARTING = {**CLOSED, "ready": False, "not_ready_reason": "nothing listens on port 80 yet"}
ELSEWHERE = {**STARTING, "not_ready_reason": "it listens on port 5000", "status_reason": Reason.LISTENS_ELSEWHERE}
CRASHED = {"id": "crashed", "state": TaskState.FAILED, "ready": False, "error": "exited with code 3"}


def task(version, slot, **fields):
    running = Task(f"{version}.{slot}", "s", version, slot, "n", state=TaskState.RUNNING, ready=True)
    return replace(running, **{"host_ports": (HostPort(80, 20000),), "created_at": version, **fields})


OLD = (task(1, 1), task(1, 2))


def rollout(*tasks, service=UPDATE):
    state = ProgressTracker(service, now=0.0)
    state.reset(service, tasks)
    return state.rollout()


def timeline(snapshot, seconds=120):
    """Return the lines and the quoted task of the notices about an unchanging rollout, by second."""
    tracker = NoticeTracker()
    notices = ((second, notice) for second in range(seconds) for notice in tracker.update(snapshot, second))
    return [(second, *notice.lines, *([notice.quoted.id] if notice.quoted else [])) for second, notice in notices]


def shown_from(snapshot):
    """Return the second from which the service's row has a problem, and that problem."""
    tracker = NoticeTracker()
    for second in range(30):
        tracker.update(snapshot, second)
        if tracker.problem:
            return second, tracker.problem
    return None


def test_a_wrong_port_is_in_the_row_early_and_is_printed_once_if_the_managers_do_not_end_the_update():
    snapshot = rollout(*OLD, task(2, 1, **ELSEWHERE), task(2, 2, **ELSEWHERE))
    assert shown_from(snapshot) == (3, "it listens on port 5000")
    assert timeline(snapshot) == [
        (
            90,
            "web.1: it listens on port 5000",
            "  The previous version is still serving.",
            "  Unless this changes, the update fails within 8 minutes.",
            "  To give up now, run `swarmpy service rollback web`.",
            "2.1",
        )
    ]


@pytest.mark.parametrize("reason", ["nothing listens on port 80 yet", "GET /: status 502"])
def test_a_start_of_ordinary_length_gets_no_notice(reason):
    starting = rollout(*OLD, task(2, 1, ready=False, not_ready_reason=reason))
    assert (shown_from(starting), timeline(starting, 90)) == ((10, reason), [])


def test_a_task_that_cannot_start_is_reported_early():
    pending = task(2, 1, state=TaskState.PENDING, ready=False, pending_reason="no suitable node")
    assert timeline(rollout(*OLD, pending)) == [(3, "web.1: no suitable node")]


def test_a_proxy_that_waits_for_its_backend_is_not_reported_as_a_possible_mistake():
    message = "waiting for api, which it depends on, to listen on a port"
    verdict = VersionVerdict(UPDATE.spec_version, VerdictState.PENDING, Reason.AWAITS_LISTENER.value, message)
    snapshot = rollout(task(2, 1, **STARTING), service=replace(UPDATE, verdict=verdict))
    assert timeline(snapshot) == [(3, f"web: {message}")]


def test_a_task_that_has_begun_to_listen_is_not_reported_as_slow():
    tracker = NoticeTracker()
    for second, reason in enumerate(["nothing listens"] * 8 + ["listening, and in probation"] * 5):
        tracker.update(rollout(task(2, 1, **{**STARTING, "not_ready_reason": reason})), second)
        assert not tracker.problem


def test_a_task_that_passes_its_check_without_a_port_that_was_served_is_reported():
    loopback = task(2, 1, **CLOSED, status_reason=Reason.LISTENS_ELSEWHERE, message="it listens on 127.0.0.1:80")
    ((_, problem, _, outlook, *_),) = timeline(rollout(*OLD, loopback))
    assert ("127.0.0.1:80" in problem, "the update fails within" in outlook) == (True, True)


def test_a_port_that_was_never_served_is_not_said_to_fail_the_update():
    ((_, _, *outlook, _),) = timeline(rollout(task(1, 1, **CLOSED), task(2, 1, **ELSEWHERE)))
    assert outlook == [
        "  The previous version is not serving.",
        "  To give up now, run `swarmpy service rollback web`.",
    ]


def test_a_new_service_is_not_told_to_roll_back():
    ((_, _, outlook, _),) = timeline(rollout(task(1, 1, **ELSEWHERE), service=Service(id="s", spec=SPEC)))
    assert "rollback" not in outlook


def test_crashes_are_counted_and_the_log_is_quoted_once():
    waiting = task(2, 1, state=TaskState.READY, ready=False, created_at=9)
    crashing = rollout(task(2, 1, **CRASHED), task(2, 1, **{**CRASHED, "id": "again"}), waiting)
    assert shown_from(crashing) == (3, "exited with code 3")
    assert timeline(crashing) == [(90, "web: crashed 2 times: exited with code 3", "again")]
    assert describe_progress(crashing, "ready") == "0/2 ready, crashed 2 times; restarting"


@pytest.mark.parametrize(
    ("state", "condition", "ports", "edit"),
    [
        (TaskState.COMPLETE, RestartCondition.ANY, (), "restart: on-failure"),
        (TaskState.FAILED, RestartCondition.ON_FAILURE, (), "profiles: [tools]"),
        (TaskState.FAILED, RestartCondition.ON_FAILURE, SPEC.endpoint.ports, None),
        (TaskState.FAILED, RestartCondition.ANY, (), None),
    ],
)
def test_a_new_service_that_may_be_a_one_off_gets_its_edit(state, condition, ports, edit):
    template = TaskSpec(restart=RestartPolicy(condition=condition))
    spec = ServiceSpec(name="s_a", labels={STACK_LABEL: "s"}, task=template, endpoint=EndpointSpec(ports=ports))
    exited, waiting = task(1, 1, **{**CRASHED, "state": state}), task(1, 1, state=TaskState.READY, created_at=9)
    ((_, _, *hints, _),) = timeline(rollout(exited, waiting, service=Service(id="s", spec=spec, spec_version=1)))
    assert [hint.split("`")[-2] for hint in hints] == ([edit] if edit else [])
    rolled_back = Service(id="s", spec=spec, spec_version=3)  # it has no previous spec, but is not new
    ((_, _, *hints, _),) = timeline(rollout(replace(exited, spec_version=3), service=rolled_back))
    assert not hints


def test_errors_that_always_differ_do_not_flood_the_output():
    tracker = NoticeTracker()
    snapshots = (rollout(task(2, 1, **{**CRASHED, "error": f"at {second}"})) for second in range(200))
    assert 0 < sum(len(tracker.update(one, second)) for second, one in enumerate(snapshots)) <= MAX_NOTICES


def test_progress_names_the_phase_and_the_old_tasks_that_serve():
    preparing = rollout(*OLD, task(2, 1, state=TaskState.PREPARING, ready=False))
    assert (
        describe_progress(preparing, "updated") == "0/2 updated, 2 old tasks serving; fetching and unpacking the image"
    )


@pytest.mark.parametrize(
    ("tasks", "said"),
    [
        ((*OLD, task(2, 1, **CRASHED)), "is up: the previous version (1) serves with 2 of 2 tasks."),
        ((OLD[0], task(2, 2)), "is up: the previous version (1) serves with 1 of 2 tasks, and version 2 with 1."),
        ((task(2, 1, **CRASHED), task(2, 1)), "is DOWN: its tasks do not stay up."),
        ((task(2, 1, **CRASHED), task(2, 2)), "may be down: version 2 serves with 1 of 2 tasks."),
        ((task(2, 1, **CLOSED),), "is DOWN: no task listens on its ports."),
        ((task(1, 1, **CLOSED), task(2, 1, **STARTING)), "is DOWN: no task is ready."),
    ],
)
def test_availability_counts_only_tasks_that_serve(tasks, said):
    assert describe_availability(rollout(*tasks)) == f"web {said}"


def test_urls_leave_out_default_ports_and_claim_http_only_where_it_is_likely():
    edge = EdgeSpec(http_port=8000)
    assert route_url(RouteSpec("a.example", 80), edge) == "https://a.example"
    assert route_url(RouteSpec("a.example", 80, "/api", TlsMode.OFF), edge) == "http://a.example:8000/api"
    ports = (
        ServicePort(8000, 80),
        ServicePort(443, 8443),
        ServicePort(5432, 5432),
        ServicePort(53, 53, Transport.UDP),
        ServicePort(80, 81, address="::1"),
    )
    assert [port_url(port, "h") for port in ports] == [
        "http://h",
        "https://h:8443",
        "h:5432",
        "h:53/udp",
        "http://[::1]:81",
    ]


def test_the_output_of_a_check_that_has_not_passed_is_shown_at_once():
    failing = {"not_ready_reason": "not healthy yet: curl: not found", "status_reason": Reason.NOT_HEALTHY_YET}
    starting = rollout(*OLD, task(2, 1, state=TaskState.STARTING, ready=False, **failing))
    assert shown_from(starting) == (0, "not healthy yet: curl: not found")
    first, with_log = timeline(starting)
    assert first == (0, "web.1: not healthy yet: curl: not found")
    assert with_log[:2] == (90, "web.1: not healthy yet: curl: not found")


def test_the_changing_output_of_a_check_is_printed_a_few_times_also_in_a_databases_first_start():
    tracker, failing = NoticeTracker(), {"status_reason": Reason.NOT_HEALTHY_YET, "is_initializing": True}
    tasks = (task(2, 1, state=TaskState.STARTING, ready=False, not_ready_reason=str(n), **failing) for n in range(9))
    notices = [notice for starting in tasks for notice in tracker.update(rollout(starting), 0.0)]
    assert [notice.lines for notice in notices] == [("web.1: 0",), ("web.1: 1",), ("web.1: 2",)]


def test_a_wrong_port_is_shown_although_another_port_is_open():
    ports = {"host_ports": (HostPort(80, 20000), HostPort(81, 20001)), "message": "it listens on port 81"}
    astray = task(2, 1, **CLOSED, **ports, status_reason=Reason.LISTENS_ELSEWHERE)
    assert shown_from(rollout(astray)) == (3, "nothing listens on port 80/tcp; it listens on port 81")
