"""The issues of single nodes. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from swarmpy.manager.alerts import advice, old_nodes, programs, shortages
from swarmpy.manager.alerts.failed_loops import loop_issues
from swarmpy.manager.alerts.findings import Finding, Owner, Undecided, new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.outages import has_joined_again, unconfirmed_tasks
from swarmpy.manager.policy.routes import edge_settings, serves_routes
from swarmpy.manager.store.tables import NODES, SERVICES, UPGRADES
from swarmpy.manager.store.view import StoreView, find_cluster
from swarmpy.manager.volumes.location import claims_by
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity
from swarmpy.model.cluster.host_programs import ProgramUse
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.reboot import RebootStep
from swarmpy.model.cluster.upgrade import UPGRADE_ID, UpgradeStep
from swarmpy.model.reports.stats_report import StatsReport
from swarmpy.model.workload.absence import may_run_tasks

JOIN_GRACE_S: Final = 30.0
"""How long a new node may take to connect before it counts as down."""
STATS_GRACE_S: Final = 90.0
"""How long the autoscaler may lack a node's stats before that is an issue. Reports can be a minute apart."""

_UNKNOWN_WHILE_AWAY: Final = (Condition.MANAGER_UNREACHABLE, *shortages.CONDITIONS, *programs.CONDITIONS)


def node_issues(observed: Observations) -> Iterator[Finding]:
    for node in observed.view.all(NODES):
        yield from _check_node(observed.view, node, observed.reports.get(node.id), observed.now)
        if not node.is_down:
            yield from _check_stats(observed, node)


def edge_issues(observed: Observations) -> Iterator[Finding]:
    """Yield an issue for each node that reports a problem with routes, unless a program's fault explains it."""
    view = observed.view
    if not any(service.spec.routes for service in view.all(SERVICES)):
        return
    settings = edge_settings(view)
    for node in view.all(NODES):
        if programs.has_fault(node, ProgramUse.ROUTES) or programs.has_fault(node, ProgramUse.DISK):
            continue
        if problems := observed.route_problems.get(node.id):
            found = advice.for_route_problems(node, problems)
            yield new_issue(Condition.ROUTES_FAILING, node, "has a problem serving routes", found)
        elif problems is None and observed.has_edge and serves_routes(node, settings):
            yield Undecided(node.id, Condition.ROUTES_FAILING)


def upgrade_issues(observed: Observations) -> Iterator[Finding]:
    upgrade = observed.view.get(UPGRADES, UPGRADE_ID)
    if upgrade is None or not upgrade.is_paused:
        return
    summary = f"has paused the upgrade to {upgrade.release_version}"
    for failed in upgrade.nodes_at(UpgradeStep.FAILED):
        node = observed.view.get(NODES, failed.node_id) or Owner("node", failed.node_id, failed.name)
        found = advice.for_paused_upgrade(failed)
        yield new_issue(Condition.UPGRADE_PAUSED, node, summary, found, since=upgrade.updated_at)


def control_loop_issues(observed: Observations) -> Iterator[Finding]:
    yield from loop_issues(observed.view, observed.loop_failures)
    for loop, failure in observed.loop_failures.items():
        if failure is None:
            yield Undecided(loop.key_id, Condition.CONTROL_LOOP_FAILED)


def _check_node(view: StoreView, node: Node, report: StatsReport | None, now: float) -> Iterator[Finding]:
    if (reboot := node.reboot) is not None and not reboot.is_canceled:
        is_overdue = reboot.is_overdue(now)
        if reboot.step is RebootStep.FAILED or (reboot.message and is_overdue):
            summary, found = "holds up the reboots", advice.for_stuck_reboot(view, node, reboot)
            yield new_issue(Condition.REBOOT_STUCK, node, summary, found, since=reboot.since)
        elif node.is_away_for_reboot and not is_overdue:
            yield Undecided(node.id, Condition.NODE_DOWN, *_UNKNOWN_WHILE_AWAY)
            return
    if node.is_down:
        yield Undecided(node.id, *_UNKNOWN_WHILE_AWAY)
        if node.boot_id or not 0 <= now - node.created_at < JOIN_GRACE_S:
            yield _down_node_issue(view, node)
        return
    if node.manager is not None and not node.manager.reachable and not node.manager.learner:
        summary, found = "is unreachable as a manager", advice.for_unreachable_manager(node)
        yield new_issue(Condition.MANAGER_UNREACHABLE, node, summary, found, Severity.CRITICAL)
    if node.description.is_outdated:
        summary = "runs a release that is too old"
        yield new_issue(Condition.NODE_OUTDATED, node, summary, old_nodes.for_outdated_node(view, node))
    if node.manager is not None and node.user_port_problem:
        summary = "does not serve the user port"
        yield new_issue(Condition.USER_PORT_FAILED, node, summary, advice.for_user_port(node))
    if node.description.firewall_problems:
        summary, found = "has a firewall that blocks task traffic", advice.for_firewall(node)
        yield new_issue(Condition.FIREWALL_BLOCKS_TASK_TRAFFIC, node, summary, found, Severity.CRITICAL)
    if node.description.ufw_problem and (cluster := find_cluster(view)) and cluster.spec.firewall:
        summary = "does not have the swarm's firewall in force"
        yield new_issue(Condition.FIREWALL_NOT_IN_FORCE, node, summary, advice.for_ufw(node))
    yield from programs.find_program_issues(view, node)
    if node.unserved_ports:
        summary = "cannot serve a published port"
        yield new_issue(Condition.PORT_UNSERVED, node, summary, advice.for_unserved_ports(node))
    yield from shortages.find_shortages(view, node, report)


def _down_node_issue(view: StoreView, node: Node) -> ClusterIssue:
    has_data = any(claim.has_data for claim in claims_by(view, "node_id", node.id))
    if not has_data and has_joined_again(view, node):
        summary, found = "has joined again, and is listed twice", advice.for_rejoined_node(node)
        return new_issue(Condition.NODE_REJOINED, node, summary, found, since=node.updated_at)
    if node.is_drained and node.manager is None and not may_run_tasks(node):
        summary, found = "is drained, and has left or is off", advice.for_left_node(view, node, has_data=has_data)
        return new_issue(Condition.NODE_LEFT, node, summary, found, since=node.updated_at)
    severity = Severity.WARNING if node.is_drained and node.manager is None else Severity.CRITICAL
    found = advice.for_down_node(view, node, has_data=has_data, may_run_only_copy=bool(unconfirmed_tasks(view, node)))
    return new_issue(Condition.NODE_DOWN, node, "is down", found, severity, since=node.updated_at)


def _check_stats(observed: Observations, node: Node) -> Iterator[Finding]:
    silent_s = None if programs.has_fault(node, ProgramUse.DISK) else observed.silent_nodes.get(node.id)
    if silent_s is not None and silent_s >= STATS_GRACE_S:
        found = advice.for_missing_stats(node)
        yield new_issue(Condition.STATS_MISSING, node, "sends no stats", found, since=observed.now - silent_s)
    elif silent_s is not None or node.id not in observed.reports:
        yield Undecided(node.id, Condition.STATS_MISSING)
