"""Detection of the cluster's current issues from the stored rows and the nodes' reports. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.alerts import advice, old_nodes, programs, shortages
from swarmpy.manager.alerts.activities import activity_issues
from swarmpy.manager.alerts.backups import backup_issues, restore_advice
from swarmpy.manager.alerts.clocks import clock_issues
from swarmpy.manager.alerts.clones import clone_issues
from swarmpy.manager.alerts.deploys import adoption_issues, deploy_issues
from swarmpy.manager.alerts.dns_zones import zone_issues
from swarmpy.manager.alerts.error_streaks import ServerErrors
from swarmpy.manager.alerts.failed_loops import AuxiliaryLoop, LoopFailures, loop_issues
from swarmpy.manager.alerts.halt import halt_issue
from swarmpy.manager.alerts.jobs import find_job_issues
from swarmpy.manager.alerts.mesh import mesh_issues
from swarmpy.manager.alerts.missing_data import for_missing_data, waits_for_missing_data
from swarmpy.manager.alerts.open_ports import open_port_issues
from swarmpy.manager.alerts.operations import operation_issues
from swarmpy.manager.alerts.outages import (
    OUTAGE_CONDITIONS,
    find_awaited_node,
    has_joined_again,
    only_eligible_nodes,
    services_on,
    unconfirmed_tasks,
    waits_of,
    with_services,
)
from swarmpy.manager.alerts.pairs import FaultReport, pair_issues
from swarmpy.manager.alerts.replicas import count_replicas, last_failure
from swarmpy.manager.alerts.sent_directories import files_that_end_failover, lost_failover_advice
from swarmpy.manager.alerts.server_errors import (
    for_release_errors,
    for_server_errors,
    is_explained,
    is_partly_broken,
    served_addresses,
)
from swarmpy.manager.alerts.silent_nodes import find_unconfirmed, for_network_wait, for_unconfirmed, network_issues
from swarmpy.manager.alerts.split_data import for_split_data
from swarmpy.manager.alerts.subnets import subnet_issues
from swarmpy.manager.alerts.swarm_images import image_issues
from swarmpy.manager.alerts.tokens import token_issues
from swarmpy.manager.alerts.undelivered import DeliveryFailure, undelivered_issue
from swarmpy.manager.alerts.unsaved_files import for_unsaved_files, reported_by_service
from swarmpy.manager.certificates.needs import HostCertificates
from swarmpy.manager.certificates.status import certificate_statuses
from swarmpy.manager.policy.routes import edge_settings, serves_routes
from swarmpy.manager.store.tables import (
    ALERT_RECEIVERS,
    NODES,
    RELEASE_WATCHES,
    SERVICE_HISTORY,
    SERVICES,
    STACK_DEPLOYS,
    TASKS,
    UPGRADES,
)
from swarmpy.manager.store.view import StoreView, find_cluster
from swarmpy.manager.volumes.groups import placement_affinity
from swarmpy.manager.volumes.location import claims_by, data_left_behind, is_awaited
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity, issue_key
from swarmpy.model.cluster.host_programs import ProgramUse
from swarmpy.model.cluster.node import Node, NodeSpec, is_reachable
from swarmpy.model.cluster.reboot import RebootStep
from swarmpy.model.cluster.upgrade import UPGRADE_ID, Upgrade, UpgradeStep
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.networking.route_status import CertificateState
from swarmpy.model.old_formats import node_absence
from swarmpy.model.reports.stats_report import StatsReport
from swarmpy.model.reports.task_waits import TaskWait
from swarmpy.model.states import TaskState, UpdateState
from swarmpy.model.workload.absence import TaskFate, may_run_tasks
from swarmpy.model.workload.failures import is_crash, recent_failures
from swarmpy.model.workload.first_start import half_initialized_tasks
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.rollout_progress import awaited_action, awaits_hook
from swarmpy.model.workload.rollout_status import RolloutAction, RolloutRequest
from swarmpy.model.workload.run_once import find_stopped_task, may_run_once
from swarmpy.model.workload.service import Service, version_id
from swarmpy.model.workload.task import Task

"""How long one step of a reboot may wait. Until then, a node that is rebooting is not reported as down."""
JOIN_GRACE_S: Final = 30.0
"""How long a new node may take to connect before it counts as down."""
STATS_GRACE_S: Final = 90.0
"""How long the autoscaler may lack a node's stats before that is an issue. Reports can be a minute apart."""
FORGOTTEN_UPDATE_S: Final = 3600.0
"""How long an update may wait for the user to promote or resume it before that is an issue."""

_UNKNOWN_WHILE_AWAY: Final = (Condition.MANAGER_UNREACHABLE, *shortages.CONDITIONS, *programs.CONDITIONS)
_ROLLING_BACK: Final = (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_COMPLETED)


@dataclass
class DetectedIssues:
    """The current issues, most severe first.

    `undecided` has the keys of conditions that are neither an issue nor known to be over, such as the disk usage of a
    node that has not reported yet. An alert neither starts nor ends on them.

    `outages` maps the id of each node that is down, or lacks a working program, to the services that this affects.
    `awaited_nodes` maps the key of a service's issue to the node that causes the issue.
    """

    issues: list[ClusterIssue] = field(default_factory=list)
    undecided: set[str] = field(default_factory=set)
    outages: dict[str, list[Service]] = field(default_factory=dict)
    awaited_nodes: dict[str, Node] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _IssueDetails:
    """The details of an issue, apart from the node or service that it affects."""

    condition: Condition
    severity: Severity
    summary: str
    advice: advice.IssueAdvice
    since: float = 0.0
    awaited_node: Node | None = None


_Checks = Iterator[_IssueDetails | Condition]
"""The results of checking one object. A bare `Condition` marks a condition that may or may not apply to the object."""


def find_issues(
    view: StoreView,
    reports: Mapping[str, StatsReport],
    now: float,
    route_problems: Mapping[str, Sequence[str]] | None = None,
    silent_nodes: Mapping[str, float] | None = None,
    loop_failures: LoopFailures | None = None,
    peer_faults: Mapping[str, FaultReport] | None = None,
    clock_offsets: Mapping[str, float] | None = None,
    denied_pulls: Mapping[str, bool | None] | None = None,
    vanished_images: Mapping[str, bool | None] | None = None,
    delivery_errors: Mapping[str, DeliveryFailure] | None = None,
    server_errors: Mapping[str, Sequence[ServerErrors]] | None = None,
) -> DetectedIssues:
    """Return the cluster's issues at the Unix time `now`, in one pass over its nodes, services and tasks.

    Args:
        reports: each node's latest stats, by node id. Nodes that have not reported are absent.
        route_problems: the problems of each node that has reported on its routes, by node id.
        silent_nodes: for how many seconds a node's stats have been missing, if that matters, by node id.
        loop_failures: the state of this manager's auxiliary loops.
        peer_faults, clock_offsets: each node's broken network paths, and how many seconds its clock is ahead.
        denied_pulls, vanished_images: see `RegistryLoginMonitor`'s methods of these names.
        delivery_errors: why the last attempt to send to an alert receiver failed, by receiver id.
        server_errors: see `ServerErrorTracker.by_service`.
    """
    loops = loop_failures or {}
    findings = DetectedIssues(loop_issues(view, loops), {loop.issue_key for loop in loops if loops[loop] is None})
    down = {node.id: node for node in view.all(NODES) if node.is_down}
    _record_nodes(findings, view, reports, silent_nodes or {}, now)
    _record_pairs(findings, view, peer_faults or {}, now)
    _record_paused_upgrade(findings, view, view.get(UPGRADES, UPGRADE_ID))
    settings, certificates = edge_settings(view), HostCertificates(view)
    has_edge = any(node.id not in down and serves_routes(node, settings) for node in view.all(NODES))
    if any(service.spec.routes for service in view.all(SERVICES)):
        _record_serving_nodes(findings, view, route_problems or {}, has_edge=has_edge)
    waits: list[TaskWait] = []
    for service in view.all(SERVICES):
        if is_helper(service.name):  # a helper service's failure is reported with the update or restore that started it
            continue
        _record(findings, "service", service, _check_data(view, service, now))
        _record(findings, "service", service, _check_starts(view, service))
        _record(findings, "service", service, _check_awaited_loop(service, loops))
        _record(findings, "service", service, _check_pull(view, service, denied_pulls or {}, vanished_images or {}))
        if service.spec.routes:
            _record(findings, "service", service, _check_routes(certificates, service, has_edge, now))
        waits += (own_waits := waits_of(view, service, now) if down else [])
        _record(findings, "service", service, _check_tasks(view, service, down, own_waits, now))
    _record_server_errors(findings, view, server_errors or {}, now)
    _record_unsaved_files(findings, view, reports)
    findings.issues += (*network_issues(view, waits), *zone_issues(view, certificates, now), *_stored_issues(view, now))
    _record_clocks(findings, view, clock_offsets)
    _record_receivers(findings, view, delivery_errors or {}, now)
    findings.issues += list(operation_issues(view, findings.issues, now))
    findings.issues = [_with_stack(view, issue) for issue in findings.issues]
    _record_outages(findings, view, down)
    findings.issues.sort(key=lambda issue: (issue.severity != Severity.CRITICAL, issue.kind, issue.name, issue.key))
    return _unless_halted(view, findings)


def _stored_issues(view: StoreView, now: float) -> Iterator[ClusterIssue]:
    """Yield the issues that follow from stored rows alone, without any node's report."""
    yield from (*adoption_issues(view), *subnet_issues(view), *clone_issues(view), *deploy_issues(view))
    yield from (*backup_issues(view, now), *image_issues(view), *token_issues(view, now), *mesh_issues(view, now))
    yield from open_port_issues(view)


def _unless_halted(view: StoreView, findings: DetectedIssues) -> DetectedIssues:
    """Return only the halt of a halted swarm. The other findings come from outdated state, so they are undecided."""
    if (halt := halt_issue(view)) is None:
        return findings
    return DetectedIssues([halt], findings.undecided | {issue.key for issue in findings.issues})


def _record_nodes(
    findings: DetectedIssues,
    view: StoreView,
    reports: Mapping[str, StatsReport],
    silent_nodes: Mapping[str, float],
    now: float,
) -> None:
    for node in view.all(NODES):
        _record(findings, "node", node, _check_node(view, node, reports.get(node.id), now))
        if node.id in silent_nodes and not node.is_down and not programs.has_fault(node, ProgramUse.DISK):
            _record(findings, "node", node, _check_silent_node(node, silent_nodes[node.id], now))
        elif node.id not in reports and not node.is_down:
            findings.undecided.add(issue_key(Condition.STATS_MISSING, node.id))
    failing, undecided = activity_issues(view, reports, now)
    findings.issues += failing
    findings.undecided |= undecided


def _record_receivers(
    findings: DetectedIssues, view: StoreView, errors: Mapping[str, DeliveryFailure], now: float
) -> None:
    for receiver in view.all(ALERT_RECEIVERS):
        if (issue := undelivered_issue(view, receiver, errors.get(receiver.id, DeliveryFailure()), now)) is None:
            continue
        if issue.cause:
            findings.issues.append(issue)
        else:  # a new leader has not tried to deliver yet, or the queued messages are being sent
            findings.undecided.add(issue.key)


def _record(findings: DetectedIssues, kind: str, row: Node | Service, results: _Checks) -> None:
    for result in results:
        if isinstance(result, Condition):
            findings.undecided.add(issue_key(result, row.id))
            continue
        issue = ClusterIssue(
            key=issue_key(result.condition, row.id),
            severity=result.severity.value,
            kind=kind,
            object_id=row.id,
            name=row.name,
            summary=f"{kind} {row.name or row.id} {result.summary}",
            cause=result.advice.cause,
            fix=result.advice.fix,
            remedies=result.advice.remedies,
            since=result.since,
            condition=result.condition.value,
        )
        findings.issues.append(issue)
        if result.awaited_node is not None:
            findings.awaited_nodes[issue.key] = result.awaited_node


def _with_stack(view: StoreView, issue: ClusterIssue) -> ClusterIssue:
    service = view.get(SERVICES, issue.object_id)
    return issue if service is None else replace(issue, stack=service.stack)


def _record_outages(findings: DetectedIssues, view: StoreView, down: Mapping[str, Node]) -> None:
    """Add the affected services to each failed node's issue.

    The node's issue also becomes as severe as the worst service issue that the node causes.
    """
    caused: dict[str, list[ClusterIssue]] = {}
    for issue in findings.issues:
        if (awaited := findings.awaited_nodes.get(issue.key)) is not None:
            caused.setdefault(awaited.id, []).append(issue)
    for index, issue in enumerate(findings.issues):
        if issue.condition not in OUTAGE_CONDITIONS:
            continue
        effects = caused.get(issue.object_id, [])
        waiting = filter(None, (view.get(SERVICES, effect.object_id) for effect in effects))
        services = [*(services_on(view, down[issue.object_id]) if issue.object_id in down else ()), *waiting]
        severity = (
            Severity.CRITICAL if any(effect.severity == Severity.CRITICAL for effect in effects) else issue.severity
        )
        findings.outages[issue.object_id] = services
        findings.issues[index] = with_services(replace(issue, severity=str(severity)), services)


def _record_serving_nodes(
    findings: DetectedIssues, view: StoreView, route_problems: Mapping[str, Sequence[str]], *, has_edge: bool
) -> None:
    settings = edge_settings(view)
    for node in view.all(NODES):
        problems = route_problems.get(node.id)
        is_expected = problems or (has_edge and serves_routes(node, settings))
        is_explained = programs.has_fault(node, ProgramUse.ROUTES) or programs.has_fault(node, ProgramUse.DISK)
        if is_expected and not is_explained:
            _record(findings, "node", node, _check_serving_node(node, problems))


def _record_pairs(findings: DetectedIssues, view: StoreView, faults: Mapping[str, FaultReport], now: float) -> None:
    broken_pairs, undecided_pairs = pair_issues(view, faults, now)
    findings.issues += broken_pairs
    findings.undecided |= undecided_pairs


def _record_server_errors(
    findings: DetectedIssues, view: StoreView, errors: Mapping[str, Sequence[ServerErrors]], now: float
) -> None:
    broken = {watch.id: watch for watch in view.all(RELEASE_WATCHES) if is_partly_broken(watch)}
    for service in filter(None, (view.get(SERVICES, service_id) for service_id in {*errors, *broken})):
        streaks = errors.get(service.id, ())
        if failing := sorted(row for row in streaks if row.address in served_addresses(service)):
            summary, found = "fails most requests", for_server_errors(view, service, failing)
            since = now - max(row.duration_s for row in failing)
        elif (watch := broken.get(service.id)) is not None:
            summary, found = "fails more requests since a release", for_release_errors(view, service, watch)
            since = watch.broken_at
        else:
            if not streaks:
                findings.undecided.add(issue_key(Condition.SERVER_ERRORS, service.id))
            continue
        details = _IssueDetails(Condition.SERVER_ERRORS, Severity.CRITICAL, summary, found, since)
        check = details.condition if is_explained(service, findings.issues) else details
        _record(findings, "service", service, iter([check]))


def _record_unsaved_files(findings: DetectedIssues, view: StoreView, reports: Mapping[str, StatsReport]) -> None:
    reported = reported_by_service(view, reports)
    expected = (reports.get(node.id) for node in view.all(NODES) if not node.is_down)
    is_complete = all(report is not None and report.unsaved_files is not None for report in expected)
    for service in view.all(SERVICES):
        own = reported.get(service.name.casefold())
        if own and (found := for_unsaved_files(view, service, own)):
            details = _IssueDetails(Condition.UNSAVED_FILES, Severity.WARNING, "has data outside its volumes", found)
            _record(findings, "service", service, iter([details]))
        elif not is_complete:
            findings.undecided.add(issue_key(Condition.UNSAVED_FILES, service.id))


def _record_clocks(findings: DetectedIssues, view: StoreView, offsets_s: Mapping[str, float] | None) -> None:
    if offsets_s is not None:
        findings.issues += clock_issues(view, offsets_s)
        unreported = (node.id for node in view.all(NODES) if node.id not in offsets_s)
        findings.undecided.update(issue_key(Condition.CLOCK_WRONG, node_id) for node_id in unreported)


def _record_paused_upgrade(findings: DetectedIssues, view: StoreView, upgrade: Upgrade | None) -> None:
    if upgrade is None or not upgrade.is_paused:
        return
    summary = f"has paused the upgrade to {upgrade.release_version}"
    for failed in upgrade.nodes_at(UpgradeStep.FAILED):
        found = advice.for_paused_upgrade(failed)
        details = _IssueDetails(Condition.UPGRADE_PAUSED, Severity.WARNING, summary, found, upgrade.updated_at)
        node = view.get(NODES, failed.node_id) or Node(failed.node_id, NodeSpec(name=failed.name))
        _record(findings, "node", node, iter([details]))


def _check_node(view: StoreView, node: Node, report: StatsReport | None, now: float) -> _Checks:
    if (reboot := node.reboot) is not None and not reboot.is_canceled:
        is_overdue = reboot.is_overdue(now)
        if reboot.step is RebootStep.FAILED or (reboot.message and is_overdue):
            summary, found = "holds up the reboots", advice.for_stuck_reboot(view, node, reboot)
            yield _IssueDetails(Condition.REBOOT_STUCK, Severity.WARNING, summary, found, reboot.since)
        elif node.is_away_for_reboot and not is_overdue:
            yield from (Condition.NODE_DOWN, *_UNKNOWN_WHILE_AWAY)
            return
    if node.is_down:
        yield from _UNKNOWN_WHILE_AWAY
        if node.boot_id or not 0 <= now - node.created_at < JOIN_GRACE_S:
            yield _down_node_issue(view, node)
        return
    if node.manager is not None and not node.manager.reachable and not node.manager.learner:
        summary = "is unreachable as a manager"
        yield _IssueDetails(
            Condition.MANAGER_UNREACHABLE, Severity.CRITICAL, summary, advice.for_unreachable_manager(node)
        )
    if node.description.is_outdated:
        summary = "runs a release that is too old"
        yield _IssueDetails(Condition.NODE_OUTDATED, Severity.WARNING, summary, old_nodes.for_outdated_node(view, node))
    if node.manager is not None and node.user_port_problem:
        summary = "does not serve the user port"
        yield _IssueDetails(Condition.USER_PORT_FAILED, Severity.WARNING, summary, advice.for_user_port(node))
    if node.description.firewall_problems:
        summary = "has a firewall that blocks task traffic"
        yield _IssueDetails(
            Condition.FIREWALL_BLOCKS_TASK_TRAFFIC, Severity.CRITICAL, summary, advice.for_firewall(node)
        )
    if node.description.ufw_problem and (cluster := find_cluster(view)) and cluster.spec.firewall:
        summary = "does not have the swarm's firewall in force"
        yield _IssueDetails(Condition.FIREWALL_NOT_IN_FORCE, Severity.WARNING, summary, advice.for_ufw(node))
    yield from (_IssueDetails(*details) for details in programs.find_program_issues(view, node))
    if node.unserved_ports:
        summary = "cannot serve a published port"
        yield _IssueDetails(Condition.PORT_UNSERVED, Severity.WARNING, summary, advice.for_unserved_ports(node))
    for shortage in shortages.CONDITIONS if report is None else shortages.find_shortages(view, node, report):
        yield shortage if isinstance(shortage, Condition) else _IssueDetails(*shortage)


def _down_node_issue(view: StoreView, node: Node) -> _IssueDetails:
    has_data = any(claim.has_data for claim in claims_by(view, "node_id", node.id))
    if not has_data and has_joined_again(view, node):
        summary, found = "has joined again, and is listed twice", advice.for_rejoined_node(node)
        return _IssueDetails(Condition.NODE_REJOINED, Severity.WARNING, summary, found, node.updated_at)
    if node.is_drained and node.manager is None and not may_run_tasks(node):
        summary, found = "is drained, and has left or is off", advice.for_left_node(view, node, has_data=has_data)
        return _IssueDetails(Condition.NODE_LEFT, Severity.WARNING, summary, found, node.updated_at)
    severity = Severity.WARNING if node.is_drained and node.manager is None else Severity.CRITICAL
    found = advice.for_down_node(view, node, has_data=has_data, may_run_only_copy=bool(unconfirmed_tasks(view, node)))
    return _IssueDetails(Condition.NODE_DOWN, severity, "is down", found, node.updated_at)


def _check_silent_node(node: Node, silent_s: float, now: float) -> _Checks:
    if silent_s < STATS_GRACE_S:
        yield Condition.STATS_MISSING
    else:
        summary, found = "sends no stats", advice.for_missing_stats(node)
        yield _IssueDetails(Condition.STATS_MISSING, Severity.WARNING, summary, found, now - silent_s)


def _check_serving_node(node: Node, problems: Sequence[str] | None) -> _Checks:
    if problems is None:
        yield Condition.ROUTES_FAILING
    elif problems:
        found = advice.for_route_problems(node, problems)
        yield _IssueDetails(Condition.ROUTES_FAILING, Severity.WARNING, "has a problem serving routes", found)


def _check_tasks(
    view: StoreView, service: Service, down: Mapping[str, Node], waits: Sequence[TaskWait], now: float
) -> _Checks:
    if (unconfirmed := find_unconfirmed(waits)) is not None:
        summary, absence = "waits for its silent node", node_absence(unconfirmed.node)
        found, since = for_unconfirmed(view, unconfirmed), absence.since if absence else 0.0
        # Do not link this issue to the node with `awaited_node`. The alert about the node would then replace this
        # alert, and the admin would not see the command that confirms that the node is off.
        yield _IssueDetails(Condition.CONFIRMATION_AWAITED, Severity.CRITICAL, summary, found, since)
    if service.spec.mode.kind.is_job:
        yield from _check_job(view, service, now)
        return
    if unconfirmed is None:
        yield from _check_replicas(view, service, down, waits, now)
    else:
        yield from (Condition.REPLICAS_MISSING, Condition.REPEATED_CRASHES, Condition.REPEATED_OOM_KILLS)
    yield from _check_update(view, service, now)


def _check_replicas(
    view: StoreView, service: Service, down: Mapping[str, Node], waits: Sequence[TaskWait], now: float
) -> _Checks:
    tasks = view.find(TASKS, "service_id", service.id)
    count = count_replicas(service, tasks, down, now)
    if count.stuck is not None and not waits_for_missing_data(count.stuck.task):  # missing data has its own issue
        severity = Severity.WARNING if count.ready else Severity.CRITICAL
        summary = f"has {count.ready} of {count.desired} replicas ready"
        if count.ready >= count.desired:
            summary = "has tasks that keep failing"
        elif not count.ready and count.stuck.task.serves_no_port:
            summary = "serves none of its ports"
        found, awaited = _explain_stuck(
            view, service, count.stuck.task, advice.for_slot(service, count.stuck, down), now
        )
        for wait in waits:
            if wait.task.id == count.stuck.task.id and wait.ruling.fate is TaskFate.AWAITS_NETWORK:
                found = for_network_wait(wait)
        yield _IssueDetails(Condition.REPLICAS_MISSING, severity, summary, found, count.stuck.since, awaited)
    elif count.ready < count.desired:
        yield Condition.REPLICAS_MISSING
    if count.stuck is not None and count.stuck.crashed is not None:  # the issue above reports these failures
        yield from (Condition.REPEATED_CRASHES, Condition.REPEATED_OOM_KILLS)
    else:
        yield from _check_failure_patterns(service, tasks, now)
    yield from _check_health_checks(service, tasks, down)
    partly_closed = (task for task in tasks if task.closed_ports and task.is_endpoint and not task.serves_no_port)
    if warned := next(partly_closed, None):
        summary = "does not listen on a published port"
        yield _IssueDetails(Condition.PORT_CLOSED, Severity.WARNING, summary, advice.for_closed_ports(service, warned))


def _check_health_checks(service: Service, tasks: Collection[Task], down: Mapping[str, Node]) -> _Checks:
    # The cheap test comes first, because this loop sees every task of the cluster.
    noted = [task for task in tasks if (task.status_reason or not task.ready) and task.is_wanted]
    if task := next((task for task in noted if task.lacks_check_program and task.node_id not in down), None):
        summary, found = "has a health check that cannot run", advice.for_missing_check_program(service, task)
        yield _IssueDetails(Condition.CHECK_PROGRAM_MISSING, Severity.WARNING, summary, found)
    elif service.is_idle or any(not task.ready_since or task.lacks_check_program for task in noted):
        yield Condition.CHECK_PROGRAM_MISSING  # the next task may lack it too


def _check_failure_patterns(service: Service, tasks: Collection[Task], now: float) -> _Checks:
    """Report repeated crashes and OOM kills. Such an issue ends only when no recent failure of its kind is left."""
    recent = recent_failures(tasks, now)
    if recent.keeps_crashing:
        found = advice.for_repeated_crashes(service, recent.crashes, last_failure(filter(is_crash, tasks)))
        yield _IssueDetails(Condition.REPEATED_CRASHES, Severity.WARNING, "keeps crashing", found, recent.crashes[0])
    elif recent.crashes:
        yield Condition.REPEATED_CRASHES
    if recent.keeps_running_out_of_memory:
        summary, found = "keeps running out of memory", advice.for_repeated_oom_kills(service, recent.oom_kills)
        yield _IssueDetails(Condition.REPEATED_OOM_KILLS, Severity.WARNING, summary, found, recent.oom_kills[0])
    elif recent.oom_kills:
        yield Condition.REPEATED_OOM_KILLS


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


def _check_data(view: StoreView, service: Service, now: float) -> _Checks:
    if (missing := for_missing_data(view, service, now)) is not None:
        yield _IssueDetails(Condition.DATA_MISSING, Severity.CRITICAL, "waits for data that is missing", missing)
    if (split := for_split_data(view, service)) is not None:
        yield _IssueDetails(Condition.DATA_SPLIT, Severity.WARNING, "has replicas that see different files", split)
    for file in files_that_end_failover(view, service)[:1]:
        summary, found = "is now held to its node by a file that it wrote", lost_failover_advice(view, service, file)
        yield _IssueDetails(Condition.FAILOVER_LOST, Severity.WARNING, summary, found)
    if (wait := service.member_wait) is not None:
        summary, found = "has an update or a drain that waits for a member", advice.for_awaited_member(service, wait)
        yield _IssueDetails(Condition.MEMBER_AWAITED, Severity.WARNING, summary, found, wait.since)
    if claims := [claim for claim in data_left_behind(view, service.name) if not is_awaited(view, claim)]:
        summary, found = "has left data behind on another node", advice.for_data_left_behind(service, claims)
        yield _IssueDetails(Condition.DATA_LEFT_BEHIND, Severity.WARNING, summary, found, claims[0].left_at)


def _check_starts(view: StoreView, service: Service) -> _Checks:
    if not (service.spec.task.container.mounts or service.image_volumes or may_run_once(service)):
        return
    tasks = view.find(TASKS, "service_id", service.id)
    for task in half_initialized_tasks(tasks)[:1]:
        found = advice.for_half_initialized(view, service, task)
        yield _IssueDetails(Condition.DATA_HALF_INITIALIZED, Severity.CRITICAL, "may have half initialized data", found)
    if (stopped := find_stopped_task(service, tasks)) is not None:
        summary, found = "has exited, and is not restarted", advice.for_exited_service(service, stopped)
        yield _IssueDetails(Condition.SERVICE_EXITED, Severity.WARNING, summary, found, stopped.status_at)


def _check_awaited_loop(service: Service, failures: LoopFailures) -> _Checks:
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
            yield _IssueDetails(Condition.CONTROL_LOOP_AWAITED, Severity.WARNING, summary, found, failure.since)
            return


def _check_pull(
    view: StoreView,
    service: Service,
    denied_pulls: Mapping[str, bool | None],
    vanished_images: Mapping[str, bool | None],
) -> _Checks:
    is_denied = denied_pulls.get(service.id, False)
    if is_denied is None:
        yield Condition.REGISTRY_LOGIN_REJECTED
    elif is_denied:
        summary, found = "has a registry login that no longer works", advice.for_rejected_login(service)
        yield _IssueDetails(Condition.REGISTRY_LOGIN_REJECTED, Severity.WARNING, summary, found)
    has_vanished = vanished_images.get(service.id, False)
    if has_vanished is None:
        yield Condition.IMAGE_VANISHED
    elif has_vanished:
        summary, found = "has an image that can no longer be pulled", advice.for_vanished_image(view, service)
        yield _IssueDetails(Condition.IMAGE_VANISHED, Severity.WARNING, summary, found)


def _check_routes(certificates: HostCertificates, service: Service, has_edge: bool, now: float) -> _Checks:
    if not has_edge:
        yield _IssueDetails(
            Condition.ROUTES_UNSERVED, Severity.CRITICAL, "has routes that no node serves", advice.for_unserved_routes()
        )
    routes = service.spec.routes
    statuses = {status.host: status for route in routes for status in certificate_statuses(certificates, route, now)}
    if troubled := [status for status in statuses.values() if status.problem]:
        worst = min(troubled, key=lambda status: (status.expires_at, status.host))
        if worst.expires_at > now and worst.state != CertificateState.NOT_YET_VALID:
            severity, summary = Severity.WARNING, f"needs a new certificate for {worst.host}"
        else:
            severity, summary = Severity.CRITICAL, f"has no valid certificate for {worst.host}"
        yield _IssueDetails(
            Condition.CERTIFICATE_FAILED, severity, summary, advice.for_certificate(worst, len(troubled))
        )
    elif any(status.state != CertificateState.VALID for status in statuses.values()):
        yield Condition.CERTIFICATE_FAILED


def _check_update(view: StoreView, service: Service, now: float) -> _Checks:
    status = service.update_status
    if action := awaited_action(service):
        yield Condition.UPDATE_FAILED
        is_paused = action is RolloutAction.RESUME
        since = (service.release.paused_at if is_paused else service.release.since) or status.started_at
        if now - since >= FORGOTTEN_UPDATE_S:
            summary = (
                "has an update that was paused and not resumed" if is_paused else "has a canary that is still waiting"
            )
            found = advice.for_waiting_update(service, action)
            yield _IssueDetails(Condition.UPDATE_WAITING, Severity.WARNING, summary, found, since)
        return
    if status.state is UpdateState.UPDATING:
        yield Condition.UPDATE_FAILED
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
    yield _IssueDetails(Condition.UPDATE_FAILED, Severity.WARNING, summary, found, status.started_at)


def _was_rolled_back_automatically(service: Service) -> bool:
    was_aborted = service.release_request == RolloutRequest(service.spec_version - 1, RolloutAction.ABORT)
    return service.previous_spec is None and not was_aborted  # a manual rollback keeps the previous spec


def _is_accepted(view: StoreView, service: Service) -> bool:
    """Return whether a deploy has succeeded with the service as it is now, as a deploy of the reverted file does."""
    deploys = view.find(STACK_DEPLOYS, "stack", service.stack)
    entries = (entry for deploy in deploys if deploy.result is DeployResult.SUCCEEDED for entry in deploy.services)
    return any((entry.name, entry.spec_version) == (service.name, service.spec_version) for entry in entries)


def _check_job(view: StoreView, service: Service, now: float) -> _Checks:
    tasks = view.find(TASKS, "service_id", service.id)
    blocked = next((task for task in tasks if task.pending_reason and not task.node_id and task.is_wanted), None)
    for issue in find_job_issues(service, tasks, now, is_blocked=blocked is not None):
        yield issue if isinstance(issue, Condition) else _IssueDetails(issue.condition, Severity.WARNING, *issue[1:])
    if blocked is not None:
        found, awaited = _explain_stuck(view, service, blocked, advice.for_pending_task(service, blocked), now)
        summary = "cannot start a task"
        yield _IssueDetails(Condition.JOB_BLOCKED, Severity.WARNING, summary, found, blocked.created_at, awaited)
