"""Tests for the detection of cluster issues."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.store.tables import CLUSTERS, NODES, SERVICES, TASKS
from swarmpy.model.cluster.activities import ActivityFault
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.cluster.firewall import FirewallReport
from swarmpy.model.cluster.node import AbsenceCause, ManagerStatus, Node, NodeAbsence, NodeDescription, NodeSpec
from swarmpy.model.networking.endpoints import HostPort, TargetPort
from swarmpy.model.reports.stats_report import DiskSample, ResourceSample, StatsReport
from swarmpy.model.spec.service_spec import RestartPolicy, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import Availability, ModeKind, NodeState, RestartCondition, RunState, TaskState, UpdateState
from swarmpy.model.workload.job import Run
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.service import Service, UpdateStatus
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason
from tests.support.releases import paused_by_hand, rolled_back, with_canary, with_request
from tests.support.store import running_store

NOW = 10_000.0
NODE = Node(id="n1", spec=NodeSpec(name="node1"), state=NodeState.READY, boot_id="boot")
DOWN = replace(NODE, state=NodeState.DOWN, message="missed 3 consecutive heartbeats", updated_at=NOW - 5)
TABLES = {Cluster: CLUSTERS, Node: NODES, Service: SERVICES, Task: TASKS}


def service(replicas=1, kind=ModeKind.REPLICATED, **fields):
    return Service(id="s1", spec=ServiceSpec(name="web", mode=ServiceMode(kind=kind, replicas=replicas)), **fields)


def task(task_id="t1", slot=1, **fields):
    ready = {"node_id": "n1", "state": TaskState.RUNNING, "ready": True, "ready_since": 1.0}
    return Task(id=task_id, service_id="s1", spec_version=1, slot=slot, **ready | fields)


def starting(task_id="t2", **fields):
    return task(task_id, **{"state": TaskState.PREPARING, "ready": False, "ready_since": 0.0} | fields)


def failed(task_id="t0", **fields):
    stopped = {"state": TaskState.FAILED, "desired_state": TaskState.SHUTDOWN, "error": "exited with code 3: boom"}
    return starting(task_id, **stopped | fields)


def disk_report(used_ratio):
    disk = DiskSample("/", round(used_ratio * 100), 100)
    return StatsReport(disk=disk, machine=ResourceSample(memory_bytes=0), memory_total_bytes=1 << 30)


async def find(*rows, disk=0.5, silent=None, report=None):
    async with running_store() as store:
        await store.update(lambda tx: [tx.create(TABLES[type(row)], row) for row in rows] and None)
        reports = {} if disk is None else {"n1": report or disk_report(disk)}
        return find_issues(Observations(store.view(), NOW, reports, silent_nodes=silent or {}))


async def only_issue(*rows, **options):
    (issue,) = (await find(*rows, **options)).issues
    return issue


async def test_a_healthy_cluster_has_no_issues():
    findings = await find(NODE, service(), task(), failed())
    assert (findings.issues, findings.undecided) == ([], set())


@pytest.mark.parametrize(
    ("cause", "condition"), [(AbsenceCause.OFF, "node_rejoined"), (AbsenceCause.SILENT, "node_down")]
)
async def test_only_a_node_that_has_left_is_excused_by_a_newer_one_with_its_name(cause, condition):
    issue = await only_issue(replace(DOWN, absence=NodeAbsence(cause=cause)), replace(NODE, id="n2", created_at=NOW))
    assert (issue.condition, "`swarmpy node rm n1`" in issue.fix) == (condition, True)


@pytest.mark.parametrize(("cause", "condition"), [(AbsenceCause.OFF, "node_left"), (AbsenceCause.SILENT, "node_down")])
async def test_a_drained_node_that_has_left_is_not_reported_as_down(cause, condition):
    drained = replace(DOWN.spec, availability=Availability.DRAIN)
    issue = await only_issue(replace(DOWN, spec=drained, absence=NodeAbsence(cause=cause)))
    assert (issue.condition, "`swarmpy node rm " in issue.fix) == (condition, True)


async def test_former_node_of_a_machine_that_has_joined_again_is_removed_by_its_id():
    assert "`swarmpy node rm n1`" in (await only_issue(DOWN, replace(NODE, id="n2"))).fix


async def test_a_down_node_is_listed_before_the_service_that_lost_its_task():
    node, web = (await find(DOWN, service(), task())).issues
    assert (node.key, node.summary, node.since) == ("node_down/n1", "node node1 is down", NOW - 5)
    assert node.cause == "missed 3 consecutive heartbeats"
    assert "`swarmpy node rm node1`" in node.fix
    assert (web.summary, web.severity) == ("service web has 0 of 1 replicas ready", "critical")
    assert web.cause == "task web.1 is on node node1, which is down"


async def test_a_service_that_serves_none_of_its_ports_is_down():
    ports = {
        "host_ports": (HostPort(80, 20000), HostPort(443, 20001)),
        "closed_ports": (TargetPort(80), TargetPort(443)),
    }
    deaf = task(message="the program listens on port 5000", status_reason=Reason.LISTENS_ELSEWHERE, **ports)
    issue = await only_issue(NODE, service(), deaf)
    assert (issue.summary, issue.severity) == ("service web serves none of its ports", "critical")
    assert issue.cause.endswith("nothing listens on ports 80/tcp, 443/tcp; the program listens on port 5000")
    assert (await only_issue(NODE, service(), replace(deaf, closed_ports=(TargetPort(443),)))).severity == "warning"
    assert (await find(NODE, service(), replace(deaf, created_at=NOW - 1))).undecided == {issue.key}


async def test_a_node_that_is_joining_is_not_down():
    assert (await find(replace(DOWN, boot_id="", created_at=NOW - 1))).issues == []


async def test_a_node_name_is_quoted_in_commands():
    assert "rm 'a; b'`" in (await only_issue(replace(DOWN, spec=NodeSpec(name="a; b")))).fix


async def test_ufw_that_is_not_in_force_is_an_issue_only_if_the_swarm_manages_it():
    disabled = replace(NODE, description=NodeDescription(firewall=FirewallReport(problem="run `ufw enable`")))
    managed, released = (Cluster(id="c", spec=ClusterSpec(firewall=value)) for value in (True, False))
    assert (await only_issue(disabled, managed)).cause == "run `ufw enable`"
    assert (await find(disabled, released)).issues == []


async def test_a_firewall_that_blocks_task_traffic_is_an_issue_with_the_nodes_own_advice():
    issue = await only_issue(replace(NODE, description=NodeDescription(firewall_problems=("add to it: a rule",))))
    assert (issue.condition, issue.cause) == ("firewall_blocks_task_traffic", "add to it: a rule")
    assert "as root on node1" in issue.fix


async def test_an_unreachable_manager_is_an_issue():
    assert (await only_issue(replace(NODE, manager=ManagerStatus()))).condition == "manager_unreachable"


@pytest.mark.parametrize(
    ("disk", "severities", "is_undecided"),
    [(None, [], True), (0.8, [], False), (0.85, [], True), (0.86, ["warning"], False), (0.96, ["critical"], False)],
)
async def test_disk_usage(disk, severities, is_undecided):
    findings = await find(NODE, disk=disk)
    assert [issue.severity for issue in findings.issues] == severities
    assert ("disk_usage/n1" in findings.undecided) is is_undecided


async def test_a_node_whose_stats_the_autoscaler_lacks_becomes_an_issue():
    findings = await find(NODE, silent={"n1": 10})
    assert (findings.issues, findings.undecided) == ([], {"stats_missing/n1"})
    issue = await only_issue(NODE, silent={"n1": 100})
    assert (issue.key, issue.since) == ("stats_missing/n1", NOW - 100)
    assert (await only_issue(DOWN, silent={"n1": 100})).condition == "node_down"


async def test_a_starting_task_becomes_an_issue_only_after_the_grace_period():
    findings = await find(NODE, service(), starting(created_at=NOW - 5))
    assert (findings.issues, findings.undecided) == ([], {"replicas_missing/s1", "check_program_missing/s1"})
    issue = await only_issue(NODE, service(), starting(created_at=NOW - 31, not_ready_reason="cannot pull"))
    assert (issue.cause, issue.since) == ("task web.1 is still preparing: cannot pull", NOW - 31)


async def test_a_pending_task_gives_the_schedulers_reason_and_a_matching_fix():
    reason = {"pending_reason": "insufficient resources", "pending_causes": (Reason.INSUFFICIENT_RESOURCES.value,)}
    pending = starting(slot=2, node_id="", state=TaskState.PENDING, created_at=NOW, **reason)
    issue = await only_issue(NODE, service(2), task(), pending)
    assert (issue.summary, issue.severity) == ("service web has 1 of 2 replicas ready", "warning")
    assert issue.cause == "task web.2 cannot be scheduled: insufficient resources"
    assert issue.fix.startswith("lower the reservations of web, or have an admin add a node")


async def test_a_crash_loop_lasts_until_a_task_has_stayed_up():
    crashed = failed(error="out of memory", status_reason=Reason.OUT_OF_MEMORY.value)
    issue = await only_issue(NODE, service(), crashed, task(restarts=3, created_at=NOW - 1))
    assert issue.summary == "service web has tasks that keep failing"
    assert issue.cause == "task web.1 failed: out of memory (restarted 3 times in a row)"
    assert "--limit-memory" in issue.fix
    assert (await find(NODE, service(), crashed, task(restarts=3, created_at=NOW - 60))).issues == []


async def test_a_task_that_was_rejected_during_its_restart_delay_is_an_issue():
    rejected = failed(state=TaskState.REJECTED, desired_state=TaskState.READY, restarts=4, hold_until=NOW + 5)
    assert (await only_issue(NODE, service(), rejected)).cause.endswith("boom (restarted 4 times in a row)")


async def test_a_long_restart_delay_is_an_issue_with_the_failure_as_its_cause():
    waiting = starting(desired_state=TaskState.READY, restarts=1, created_at=NOW - 31, hold_until=NOW + 600)
    issue = await only_issue(NODE, service(), failed(), waiting)
    assert issue.cause == "task web.1 failed: exited with code 3: boom"


async def test_a_slot_that_is_not_restarted_is_an_issue_only_if_it_failed():
    assert "does not replace it" in (await only_issue(NODE, service(), failed())).cause
    findings = await find(NODE, service(), failed(state=TaskState.COMPLETE))
    assert (findings.issues, findings.undecided) == ([], set())


@pytest.mark.parametrize("state", [TaskState.RUNNING, TaskState.SHUTDOWN, TaskState.ORPHANED])
async def test_an_evicted_task_that_is_never_replaced_is_an_issue(state):
    evicted = task(state=state, desired_state=TaskState.SHUTDOWN, desired_reason="node is down")
    never = TaskSpec(restart=RestartPolicy(condition=RestartCondition.NONE))
    once = Service(id="s1", spec=ServiceSpec(name="web", task=never))
    issue = await only_issue(NODE, once, evicted)
    assert issue.summary == "service web has 0 of 1 replicas ready"
    assert issue.cause == "task web.1 was stopped: node is down (the restart policy does not replace it)"
    assert (await find(NODE, service(), evicted)).issues == []


async def test_a_global_service_needs_no_task_on_a_down_or_drained_node():
    rows = (
        task(slot=0, pinned_to="n1"),
        starting(slot=0, pinned_to="n2", desired_state=TaskState.SHUTDOWN, desired_reason="node is drained"),
    )
    assert (await only_issue(DOWN, service(kind=ModeKind.GLOBAL), *rows)).condition == "node_down"
    issue = await only_issue(NODE, service(kind=ModeKind.GLOBAL), *rows, failed(slot=0, pinned_to="n3"))
    assert issue.summary == "service web has 1 of 2 replicas ready"


async def test_a_paused_update_suggests_a_rollback():
    status = UpdateStatus(state=UpdateState.PAUSED, message="update paused")
    issue = await only_issue(NODE, service(update_status=status, previous_spec=service().spec), task())
    assert (issue.condition, issue.cause) == ("update_failed", "update paused")
    assert "`swarmpy service rollback web`" in issue.fix


async def test_a_paused_rollback_can_be_resumed():
    status = UpdateStatus(state=UpdateState.ROLLBACK_PAUSED, message="rollback paused")
    issue = await only_issue(NODE, service(update_status=status), task())
    assert issue.condition == "update_failed"
    assert "`swarmpy service resume web`" in issue.fix


async def test_an_update_that_waits_for_the_user_is_an_issue_after_an_hour():
    recent, forgotten = (with_canary(service(updated_at=at), since=at) for at in (NOW - 60, NOW - 3600))
    for waiting in (recent, paused_by_hand(recent)):
        assert (await find(NODE, waiting, task())).issues == []
    for waiting, command in ((forgotten, "promote"), (paused_by_hand(forgotten), "resume")):
        issue = await only_issue(NODE, waiting, task())
        assert (issue.condition, f"`swarmpy service {command} web`" in issue.fix) == ("update_waiting", True)


async def test_a_rejected_release_is_an_issue_but_an_aborted_one_is_not():
    canary = with_canary(service())
    assert (await only_issue(NODE, rolled_back(canary, "31% errors"), task())).cause == "31% errors"
    assert (await find(NODE, rolled_back(with_request(canary, RolloutAction.ABORT), "aborted"), task())).issues == []


async def test_only_an_automatic_rollback_is_an_issue():
    status = UpdateStatus(state=UpdateState.ROLLBACK_COMPLETED)
    issue = await only_issue(NODE, service(update_status=status), task(), failed())
    assert issue.cause == "task web.1 failed: exited with code 3: boom"
    assert (await find(NODE, service(update_status=status, previous_spec=service().spec), task())).issues == []


async def test_a_job_is_failed_until_a_later_run_completes():
    first = Run(iteration=1, spec_version=1, state=RunState.FAILED, message="1 of 1 tasks failed")
    second = Run(iteration=2, spec_version=1)
    job = service(kind=ModeKind.REPLICATED_JOB, runs=(first, second))
    assert (await only_issue(NODE, job)).summary == "service web failed in run 1"
    assert (await find(NODE, replace(job, runs=(first, replace(second, state=RunState.COMPLETE))))).issues == []


@pytest.mark.parametrize("age_s", [5, 35])
async def test_tasks_that_are_killed_as_unhealthy_after_a_long_start_period_are_the_cause(age_s):
    killed = failed(created_at=NOW - age_s - 66, error="unhealthy: no reply", status_reason=Reason.UNHEALTHY.value)
    issue = await only_issue(
        NODE, service(), killed, starting(state=TaskState.STARTING, restarts=1, created_at=NOW - age_s)
    )
    assert issue.cause == "task web.1 failed: unhealthy: no reply"
    assert "--health-start-period" in issue.fix


async def test_a_task_that_has_started_is_not_said_to_pull_its_image():
    issue = await only_issue(NODE, service(), starting(state=TaskState.STARTING, created_at=NOW - 40))
    assert "health check" in issue.fix


def with_faults(*faults):
    return replace(disk_report(0.5), activity_faults=tuple(ActivityFault(key, text, 300) for key, text in faults))


async def test_failing_background_work_names_the_node_the_cause_and_the_effect():
    issue = await only_issue(NODE, report=with_faults(("certificate", "refused\x1b"), ("of a newer release", "x")))
    assert (issue.key, issue.kind, issue.since) == ("background_work_failed/certificate", "node", NOW - 300)
    assert issue.summary == "node node1 cannot renew its certificate"
    assert (issue.cause.startswith("refused"), "\x1b" in issue.cause, "join again" in issue.cause) == (
        True,
        False,
        True,
    )
    assert issue.key in (await find(NODE, disk=None)).undecided


async def test_nodes_with_the_same_failing_work_share_one_issue():
    async with running_store() as store:
        rows = (NODE, replace(NODE, id="n2", spec=NodeSpec(name="node2")))
        await store.update(lambda tx: [tx.create(NODES, row) for row in rows] and None)
        reports = dict.fromkeys(("n1", "n2"), with_faults(("log_forwarding", "tcp://logs:514: refused")))
        (issue,) = find_issues(Observations(store.view(), NOW, reports)).issues
    assert issue.summary == "node node1 cannot forward its tasks' logs, and neither can node2"
