"""Detection of the cluster's current issues. Pure.

A detector is a function that takes the `Observations` and yields findings: issues, which it builds with `new_issue`,
and the conditions that it cannot decide yet. To add a kind of issue, add its `Condition`, yield it from a detector, and
give it a delay in `ALERT_AFTER_S` if it should cause an alert.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.alerts.activities import activity_issues
from swarmpy.manager.alerts.backups import backup_issues
from swarmpy.manager.alerts.clocks import clock_issues
from swarmpy.manager.alerts.clones import clone_issues
from swarmpy.manager.alerts.deploys import adoption_issues, deploy_issues
from swarmpy.manager.alerts.dns_zones import zone_issues
from swarmpy.manager.alerts.findings import CausedByNode, Finding, Undecided
from swarmpy.manager.alerts.halt import halt_issue
from swarmpy.manager.alerts.mesh import mesh_issues
from swarmpy.manager.alerts.nodes import control_loop_issues, edge_issues, node_issues, upgrade_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.open_ports import open_port_issues
from swarmpy.manager.alerts.operations import operation_issues
from swarmpy.manager.alerts.outages import OUTAGE_CONDITIONS, services_on, with_services
from swarmpy.manager.alerts.pairs import pair_issues
from swarmpy.manager.alerts.server_errors import server_error_issues
from swarmpy.manager.alerts.services import service_issues
from swarmpy.manager.alerts.subnets import subnet_issues
from swarmpy.manager.alerts.swarm_images import image_issues
from swarmpy.manager.alerts.tokens import token_issues
from swarmpy.manager.alerts.undelivered import undelivered_issues
from swarmpy.manager.alerts.unsaved_files import unsaved_file_issues
from swarmpy.manager.store.tables import SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import ClusterIssue, Severity
from swarmpy.model.cluster.node import Node
from swarmpy.model.workload.service import Service

_DETECTORS: Final[Sequence[Callable[[Observations], Iterable[Finding]]]] = (
    activity_issues,
    adoption_issues,
    backup_issues,
    clock_issues,
    clone_issues,
    control_loop_issues,
    deploy_issues,
    edge_issues,
    image_issues,
    mesh_issues,
    node_issues,
    open_port_issues,
    pair_issues,
    service_issues,
    subnet_issues,
    token_issues,
    undelivered_issues,
    unsaved_file_issues,
    upgrade_issues,
    zone_issues,
)
_SYMPTOM_DETECTORS: Final = (server_error_issues, operation_issues)
"""These detectors also get the issues found so far, and report only what no other issue explains."""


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

    def add(self, findings: Iterable[Finding]) -> None:
        for finding in findings:
            if isinstance(finding, Undecided):
                self.undecided.update(finding.keys)
            elif isinstance(finding, CausedByNode):
                self.issues.append(finding.issue)
                self.awaited_nodes[finding.issue.key] = finding.node
            else:
                self.issues.append(finding)


def find_issues(observed: Observations) -> DetectedIssues:
    view, findings = observed.view, DetectedIssues()
    for detect in _DETECTORS:
        findings.add(detect(observed))
    for detect_symptoms in _SYMPTOM_DETECTORS:
        findings.add(detect_symptoms(observed, tuple(findings.issues)))
    keys = {issue.key for issue in findings.issues}
    if (halt := halt_issue(view)) is not None:  # the other findings come from outdated state
        return DetectedIssues([halt], findings.undecided | keys)
    findings.undecided -= keys
    findings.issues = [_with_stack(view, issue) for issue in findings.issues]
    _record_outages(findings, view, observed.down)
    findings.issues.sort(key=lambda issue: (issue.severity != Severity.CRITICAL, issue.kind, issue.name, issue.key))
    return findings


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
