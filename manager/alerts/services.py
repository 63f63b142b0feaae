"""The issues of services: their replicas, data, images, routes and updates. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from swarmpy.compose.permissions import describe_denied, how_to_allow
from swarmpy.manager.alerts import advice, programs, shortages
from swarmpy.manager.alerts.backups import restore_advice
from swarmpy.manager.alerts.failed_loops import AuxiliaryLoop, LoopFailures
from swarmpy.manager.alerts.findings import CausedByNode, Finding, Undecided, new_issue
from swarmpy.manager.alerts.jobs import find_job_issues
from swarmpy.manager.alerts.missing_data import for_missing_data, waits_for_missing_data
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.outages import find_awaited_node, only_eligible_nodes, waits_of
from swarmpy.manager.alerts.replicas import STARTUP_GRACE_S, count_replicas, is_in_first_pull, last_failure
from swarmpy.manager.alerts.sent_directories import files_that_end_failover, lost_failover_advice
from swarmpy.manager.alerts.silent_nodes import find_unconfirmed, for_network_wait, for_unconfirmed, network_issues
from swarmpy.manager.alerts.split_data import for_split_data
from swarmpy.manager.certificates.status import certificate_statuses
from swarmpy.manager.store.tables import NODES, SERVICE_HISTORY, SERVICES, STACK_DEPLOYS, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.groups import placement_affinity
from swarmpy.manager.volumes.location import data_left_behind, is_awaited
from swarmpy.model.alerts.issues import Condition, Severity
from swarmpy.model.cluster.node import Node, is_reachable
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.networking.route_status import CertificateState
from swarmpy.model.old_formats import node_absence
from swarmpy.model.reports.task_waits import TaskWait
from swarmpy.model.states import TaskState, UpdateState
from swarmpy.model.storage.services.first_start import half_initialized_tasks
from swarmpy.model.workload.absence import TaskFate
from swarmpy.model.workload.failures import is_crash, recent_failures
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.members import member_names
from swarmpy.model.workload.primary import describe_missing_primary, find_primary, has_primary_check, lacks_primary
from swarmpy.model.workload.rollout_progress import awaited_action, awaits_hook
from swarmpy.model.workload.rollout_status import RolloutAction, RolloutRequest
from swarmpy.model.workload.run_once import find_stopped_task, may_run_once
from swarmpy.model.workload.service import Service, version_id
from swarmpy.model.workload.task import Task

FORGOTTEN_UPDATE_S: Final = 3600.0
"""How long an update may wait for the user to promote or resume it before that is an issue."""

_ROLLING_BACK: Final = (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_COMPLETED)


def service_issues(observed: Observations) -> Iterator[Finding]:
    """Yield the findings about all services, in one pass over their tasks."""
    view, now = observed.view, observed.now
    waits: list[TaskWait] = []
    for service in view.all(SERVICES):
        if is_helper(service.name):  # a helper service's failure is reported with the update or restore that started it
            continue
        yield from _check_data(view, service, now)
        yield from _check_starts(view, service)
        yield from _check_permissions(service)
        yield from _check_awaited_loop(service, observed.loop_failures)
        yield from _check_pull(observed, service)
        if service.spec.routes:
            yield from _check_routes(observed, service)
        waits += (own_waits := waits_of(view, service, now) if observed.down else [])
        yield from _check_tasks(observed, service, own_waits)
    yield from network_issues(view, waits)


def _check_tasks(observed: Observations, service: Service, waits: Sequence[TaskWait]) -> Iterator[Finding]:
    view, now = observed.view, observed.now
    if (unconfirmed := find_unconfirmed(waits)) is not None:
        summary, absence = "waits for its silent node", node_absence(unconfirmed.node)
        found, since = for_unconfirmed(view, unconfirmed), absence.since if absence else 0.0
        # Do not link this issue to the node with `CausedByNode`. The alert about the node would then replace this
        # alert, and the admin would not see the command that confirms that the node is off.
        yield new_issue(Condition.CONFIRMATION_AWAITED, service, summary, found, Severity.CRITICAL, since=since)
    if service.spec.mode.kind.is_job:
        yield from _check_job(view, service, now)
        return
    if unconfirmed is None:
        yield from _check_replicas(observed, service, waits)
    else:
        yield Undecided(
            service.id, Condition.REPLICAS_MISSING, Condition.REPEATED_CRASHES, Condition.REPEATED_OOM_KILLS
        )
    yield from _check_update(view, service, now)


def _check_replicas(observed: Observations, service: Service, waits: Sequence[TaskWait]) -> Iterator[Finding]:
    view, down, now = observed.view, observed.down, observed.now
    tasks = view.find(TASKS, "service_id", service.id)
    count = count_replicas(service, tasks, down, now, lambda task: is_in_first_pull(view, service, task, now))
    if has_primary_check(service.spec) and (outage := _check_primary(view, service, tasks, now)) is not None:
        yield outage
    elif count.stuck is not None and not waits_for_missing_data(count.stuck.task):  # missing data has its own issue
        severity = Severity.WARNING if count.ready else Severity.CRITICAL
        summary = f"has {count.ready} of {count.desired} replicas ready"
        if count.ready >= count.desired:
            summary = "has tasks that keep failing"
        elif not count.ready and count.stuck.task.serves_no_port:
            summary = "serves none of its ports"
        disk_fix = shortages.full_disk_fix(observed, count.stuck.crashed or count.stuck.task)
        found = advice.for_slot(service, count.stuck, down, disk_fix)
        found, awaited = _explain_stuck(view, service, count.stuck.task, found, now)
        for wait in waits:
            if wait.task.id == count.stuck.task.id and wait.ruling.fate is TaskFate.AWAITS_NETWORK:
                found = for_network_wait(wait)
        issue = new_issue(Condition.REPLICAS_MISSING, service, summary, found, severity, since=count.stuck.since)
        yield issue if awaited is None else CausedByNode(issue, awaited)
    elif count.ready < count.desired:
        yield Undecided(service.id, Condition.REPLICAS_MISSING)
    if count.stuck is not None and count.stuck.crashed is not None:  # the issue above reports these failures
        yield Undecided(service.id, Condition.REPEATED_CRASHES, Condition.REPEATED_OOM_KILLS)
    else:
        yield from _check_failure_patterns(service, tasks, now)
    yield from _check_health_checks(service, tasks, down)
    partly_closed = (task for task in tasks if task.closed_ports and task.is_endpoint and not task.serves_no_port)
    if warned := next(partly_closed, None):
        summary = "does not listen on a published port"
        yield new_issue(Condition.PORT_CLOSED, service, summary, advice.for_closed_ports(service, warned))


def _check_primary(view: StoreView, service: Service, tasks: Collection[Task], now: float) -> Finding | None:
    """Return the issue of a service whose tasks run, but that has no primary, one that is not ready, or several."""
    nodes = partial(view.get, NODES)
    running = [task for task in tasks if task.is_wanted and task.state is TaskState.RUNNING]
    running = [task for task in running if is_reachable(nodes(task.node_id))]
    if not any(service.was_proven or now - task.created_at >= STARTUP_GRACE_S for task in running):
        return None
    severity = Severity.CRITICAL
    if lacks_primary(service, tasks, nodes):
        summary, cause = "has no primary", describe_missing_primary(running)
    elif (primary := find_primary(tasks, nodes)) is not None and not primary.ready:
        summary, cause = (
            "has a primary that is not ready",
            f"{service.name}.{primary.slot}: {primary.readiness_problem}",
        )
    elif primary is not None and (rivals := _rivals(primary, running)):
        summary, severity = "has more than one primary", Severity.WARNING  # a check that times out keeps its claim
        cause = f"{service.name}.{primary.slot} gets the traffic, but the role is also claimed by "
        cause += member_names(service.name, rivals)
    else:
        return None
    return new_issue(Condition.REPLICAS_MISSING, service, summary, advice.for_primary(service, cause), severity)


def _rivals(primary: Task, running: Collection[Task]) -> list[int]:
    return sorted(task.slot for task in running if task.claims_primary and task.ready and task.id != primary.id)


def _check_health_checks(service: Service, tasks: Collection[Task], down: Mapping[str, Node]) -> Iterator[Finding]:
    # The cheap test comes first, because this loop sees every task of the cluster.
    noted = [task for task in tasks if (task.status_reason or not task.ready) and task.is_wanted]
    if task := next((task for task in noted if task.lacks_check_program and task.node_id not in down), None):
        summary, found = "has a health check that cannot run", advice.for_missing_check_program(service, task)
        yield new_issue(Condition.CHECK_PROGRAM_MISSING, service, summary, found)
    elif service.is_idle or any(not task.ready_since or task.lacks_check_program for task in noted):
        yield Undecided(service.id, Condition.CHECK_PROGRAM_MISSING)  # the next task may lack it too


def _check_failure_patterns(service: Service, tasks: Collection[Task], now: float) -> Iterator[Finding]:
    """Report repeated crashes and OOM kills. Such an issue ends only when no recent failure of its kind is left."""
    recent = recent_failures(tasks, now)
    if recent.keeps_crashing:
        found = advice.for_repeated_crashes(service, recent.crashes, last_failure(filter(is_crash, tasks)))
        yield new_issue(Condition.REPEATED_CRASHES, service, "keeps crashing", found, since=recent.crashes[0])
    elif recent.crashes:
        yield Undecided(service.id, Condition.REPEATED_CRASHES)
    if recent.keeps_running_out_of_memory:
        summary, found = "keeps running out of memory", advice.for_repeated_oom_kills(service, recent.oom_kills)
        yield new_issue(Condition.REPEATED_OOM_KILLS, service, summary, found, since=recent.oom_kills[0])
    elif recent.oom_kills:
        yield Undecided(service.id, Condition.REPEATED_OOM_KILLS)


def _explain_stuck(
    view: StoreView, service: Service, task: Task, found: advice.IssueAdvice, now: float
) -> tuple[advice.IssueAdvice, Node | None]:
    """Return the advice for a stuck task, and the node that the task waits for, if any."""
    if (repair := programs.find_awaited_repair(view, service, task)) is not None:
        return repair[1], repair[0]
    awaited = find_awaited_node(view, service, task)
    if awaited is not None and not task.node_id:
        found = advice.for_awaited_node(view, service, task, found, awaited, only_eligible_nodes(view, service))
    return _mind_data(view, service, task, found, now), awaited


def _mind_data(
    view: StoreView, service: Service, task: Task, found: advice.IssueAdvice, now: float
) -> advice.IssueAdvice:
    """Return the advice for a stuck task, replacing `found` if that fix could start the task without its data."""
    own = view.get(NODES, task.node_id)
    is_placed = is_reachable(own) and (task.is_wanted or not task.desired_reason)
    if is_placed or task.has_program_fault or (task.state is TaskState.NEW and task.is_wanted):
        return found
    affinity = placement_affinity(view, task)
    claim = next((claim for claim in (*affinity.binding, *affinity.latest) if claim in affinity.reported), None)
    if claim is None or claim.is_released:
        return found
    node, waits = view.get(NODES, claim.node_id), claim in affinity.binding and task.is_wanted
    restore = restore_advice(view, [newest for newest in affinity.latest if newest.node_id == claim.node_id], now)
    return advice.for_task_without_data(view, service, task, found, claim, node, restore, waits=waits)


def _check_data(view: StoreView, service: Service, now: float) -> Iterator[Finding]:
    if (missing := for_missing_data(view, service, now)) is not None:
        yield new_issue(Condition.DATA_MISSING, service, "waits for data that is missing", missing, Severity.CRITICAL)
    if (split := for_split_data(view, service)) is not None:
        yield new_issue(Condition.DATA_SPLIT, service, "has replicas that see different files", split)
    for file in files_that_end_failover(view, service)[:1]:
        summary, found = "is now held to its node by a file that it wrote", lost_failover_advice(view, service, file)
        yield new_issue(Condition.FAILOVER_LOST, service, summary, found)
    if (wait := service.member_wait) is not None:
        summary, found = "has an update or a drain that waits for a member", advice.for_awaited_member(service, wait)
        yield new_issue(Condition.MEMBER_AWAITED, service, summary, found, since=wait.since)
    if claims := [claim for claim in data_left_behind(view, service.name) if not is_awaited(view, claim)]:
        summary, found = "has left data behind on another node", advice.for_data_left_behind(service, claims)
        yield new_issue(Condition.DATA_LEFT_BEHIND, service, summary, found, since=claims[0].left_at)


def _check_starts(view: StoreView, service: Service) -> Iterator[Finding]:
    if not (service.spec.task.container.mounts or service.image_volumes or may_run_once(service)):
        return
    tasks = view.find(TASKS, "service_id", service.id)
    for task in half_initialized_tasks(tasks)[:1]:
        summary, found = "may have half initialized data", advice.for_half_initialized(view, service, task)
        yield new_issue(Condition.DATA_HALF_INITIALIZED, service, summary, found, Severity.CRITICAL)
    if (stopped := find_stopped_task(service, tasks)) is not None:
        summary, found = "has exited, and is not restarted", advice.for_exited_service(service, stopped)
        yield new_issue(Condition.SERVICE_EXITED, service, summary, found, since=stopped.status_at)


def _check_permissions(service: Service) -> Iterator[Finding]:
    if dropped := service.spec.file_defaults.dropped_permissions:
        cause = f"no node allowed {describe_denied(dropped)} when it was deployed"
        found = advice.IssueAdvice(cause, f"remove the setting from its file, or {how_to_allow(dropped)}")
        yield new_issue(Condition.PERMISSION_MISSING, service, "runs without what its file asks for", found)


def _check_awaited_loop(service: Service, failures: LoopFailures) -> Iterator[Finding]:
    """Yield an issue if a service depends on a control loop that is failing.

    The failing loop has an issue too, but that issue is attached to a node. Users who have a role only on the service's
    stack cannot see it.
    """
    for loop, is_needed, summary in (
        (AuxiliaryLoop.AUTOSCALER, service.is_idle, "is idle, and may not start for its clients"),
        (AuxiliaryLoop.HOOKS, awaits_hook(service), "has an update that waits for its before-update command"),
        (AuxiliaryLoop.SCHEDULES, service.spec.mode.schedule is not None, "may miss its scheduled runs"),
    ):
        if is_needed and (failure := failures.get(loop)) is not None:
            cause = f"the leader's {loop.label} loop is failing"
            found = advice.IssueAdvice(cause, "have an admin run `swarmpy alert issues`, which reports that loop")
            yield new_issue(Condition.CONTROL_LOOP_AWAITED, service, summary, found, since=failure.since)
            return


def _check_pull(observed: Observations, service: Service) -> Iterator[Finding]:
    is_denied = observed.denied_pulls.get(service.id, False)
    if is_denied is None:
        yield Undecided(service.id, Condition.REGISTRY_LOGIN_REJECTED)
    elif is_denied:
        summary, found = "has a registry login that no longer works", advice.for_rejected_login(service)
        yield new_issue(Condition.REGISTRY_LOGIN_REJECTED, service, summary, found)
    has_vanished = observed.vanished_images.get(service.id, False)
    if has_vanished is None:
        yield Undecided(service.id, Condition.IMAGE_VANISHED)
    elif has_vanished:
        summary, found = "has an image that can no longer be pulled", advice.for_vanished_image(observed.view, service)
        yield new_issue(Condition.IMAGE_VANISHED, service, summary, found)


def _check_routes(observed: Observations, service: Service) -> Iterator[Finding]:
    if not observed.has_edge:
        summary, found = "has routes that no node serves", advice.for_unserved_routes()
        yield new_issue(Condition.ROUTES_UNSERVED, service, summary, found, Severity.CRITICAL)
    routes, certificates, now = service.spec.routes, observed.certificates, observed.now
    statuses = {status.host: status for route in routes for status in certificate_statuses(certificates, route, now)}
    if troubled := [status for status in statuses.values() if status.problem]:
        worst = min(troubled, key=lambda status: (status.expires_at, status.host))
        if worst.expires_at > now and worst.state != CertificateState.NOT_YET_VALID:
            severity, summary = Severity.WARNING, f"needs a new certificate for {worst.host}"
        else:
            severity, summary = Severity.CRITICAL, f"has no valid certificate for {worst.host}"
        found = advice.for_certificate(worst, len(troubled))
        yield new_issue(Condition.CERTIFICATE_FAILED, service, summary, found, severity)
    elif any(status.state != CertificateState.VALID for status in statuses.values()):
        yield Undecided(service.id, Condition.CERTIFICATE_FAILED)


def _check_update(view: StoreView, service: Service, now: float) -> Iterator[Finding]:
    status = service.update_status
    if action := awaited_action(service):
        yield Undecided(service.id, Condition.UPDATE_FAILED)
        is_paused = action is RolloutAction.RESUME
        since = (service.release.paused_at if is_paused else service.release.since) or status.started_at
        if now - since >= FORGOTTEN_UPDATE_S:
            summary = (
                "has an update that was paused and not resumed" if is_paused else "has a canary that is still waiting"
            )
            found = advice.for_waiting_update(service, action)
            yield new_issue(Condition.UPDATE_WAITING, service, summary, found, since=since)
        return
    if status.state is UpdateState.UPDATING:
        yield Undecided(service.id, Condition.UPDATE_FAILED)
        return
    if status.state is UpdateState.PAUSED:
        summary = "has a failed update, which is paused"
    elif status.state is UpdateState.ROLLBACK_PAUSED:
        summary = "has a failed rollback, which is paused"
    elif status.state in _ROLLING_BACK and _was_rolled_back_automatically(service) and not _is_accepted(view, service):
        summary = "has a failed update, which was rolled back"
    else:
        return
    failed = last_failure(view.find(TASKS, "service_id", service.id))
    replaced = view.get(SERVICE_HISTORY, version_id(service.id, service.spec_version - 1))
    found = advice.for_failed_update(service, failed, replaced)
    yield new_issue(Condition.UPDATE_FAILED, service, summary, found, since=status.started_at)


def _was_rolled_back_automatically(service: Service) -> bool:
    was_aborted = service.release_request == RolloutRequest(service.spec_version - 1, RolloutAction.ABORT)
    return service.previous_spec is None and not was_aborted  # a manual rollback keeps the previous spec


def _is_accepted(view: StoreView, service: Service) -> bool:
    """Return whether a deploy has succeeded with the service as it is now, as a deploy of the reverted file does."""
    deploys = view.find(STACK_DEPLOYS, "stack", service.stack)
    entries = (entry for deploy in deploys if deploy.result is DeployResult.SUCCEEDED for entry in deploy.services)
    return any((entry.name, entry.spec_version) == (service.name, service.spec_version) for entry in entries)


def _check_job(view: StoreView, service: Service, now: float) -> Iterator[Finding]:
    tasks = view.find(TASKS, "service_id", service.id)
    blocked = next((task for task in tasks if task.pending_reason and not task.node_id and task.is_wanted), None)
    yield from find_job_issues(service, tasks, now, is_blocked=blocked is not None)
    if blocked is not None:
        found, awaited = _explain_stuck(view, service, blocked, advice.for_pending_task(service, blocked), now)
        summary = "cannot start a task"
        issue = new_issue(Condition.JOB_BLOCKED, service, summary, found, since=blocked.created_at)
        yield issue if awaited is None else CausedByNode(issue, awaited)
