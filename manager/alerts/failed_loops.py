"""The control loops, and the issue that reports one that fails or hangs. Pure."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, TypeAlias

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import Owner, new_issue
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity


class Loop(enum.Enum):
    """A control loop. The value is the effect of its failure on users."""

    @property
    def label(self) -> str:
        return self.name.lower().replace("_", " ")

    @property
    def key_id(self) -> str:
        """The id in the key of the loop's issue. It names no node, so that an alert lasts across leaders."""
        return self.name.lower()


class EssentialLoop(Loop):
    """A loop whose failure ends the leader's term. It therefore has an issue only while it hangs."""

    ALLOCATOR = "new networks, services and tasks get no addresses"
    DISPATCHER = "nodes do not hear of changes"
    MEMBERS = "managers are not promoted or demoted"
    ORCHESTRATOR = "tasks are not created, updated or replaced"
    SCHEDULER = "new tasks get no node"


class AuxiliaryLoop(Loop):
    """A loop without which tasks are still scheduled. The value is the effect of its failure on users."""

    ADOPTIONS = "a Compose project stays stopped, unreported, if the command that adopts it has gone"
    ALERT_DELIVERY = "alerts are not sent"
    ALERTS = "other issues may be missing, and cause no alerts"
    AUTOSCALER = "replica counts do not change, and idle services do not start for their clients"
    BACKUPS = "no backups are made"
    CERTIFICATES = "certificates of routes are not issued or renewed"
    DEPLOYS = "stack deploys do not continue"
    ENFORCER = "tasks stay on nodes that no longer meet their constraints"
    EVENT_HISTORY = "the event history has gaps"
    FULL_LOG = "a leader with a full disk may stay the leader, and refuse changes"
    HOOKS = "updates with a before-update command wait"
    MANAGER_LINKS = "a manager that loses its link to the leader stays without a leader"
    MESH = "new nodes are not admitted to the mesh, and get no tasks"
    MESH_CONVERSION = "a conversion to the mesh does not continue"
    MOVE_NOTICES = "nodes may not find the leader after its address has changed"
    NETWORK_KEYS = "keys of encrypted networks are not created or rotated"
    PAYLOAD_REAPER = "old versions of secrets and configs are not deleted"
    REAPER = "stopped tasks are not deleted"
    REBALANCER = "tasks are not moved to new nodes"
    REGISTRY_LOGINS = "expired registry logins and vanished images of services are not reported"
    # The rollout analysis. The name is part of the issue's key, which alerts and mutes refer to.
    RELEASE_ANALYSIS = "updates with limits are not judged, and timed promotions wait"
    ROTATIONS = "rotations of the root certificate and the unlock key do not complete"
    REBOOTS = "reboots do not continue"
    SCHEDULES = "scheduled jobs do not start"
    STATS = "stats have gaps, which keeps services from scaling down"
    SWARM_IMAGES = "lost copies of swarm images are not replaced, and unused images are not removed"
    TOKEN_REAPER = "expired tokens are not deleted"
    TOKEN_USES = "the last use of tokens is not recorded"
    TRANSFERS = "moves, imports and restores of volumes do not continue, and their tasks may stay stopped"
    UPGRADES = "an upgrade does not continue"
    USER_PORT = "failures of the user port are not reported"


RUN_WHILE_HALTED: Final = frozenset(
    {
        *(AuxiliaryLoop.ALERT_DELIVERY, AuxiliaryLoop.ALERTS, AuxiliaryLoop.STATS),
        *(AuxiliaryLoop.FULL_LOG, AuxiliaryLoop.MANAGER_LINKS, AuxiliaryLoop.MOVE_NOTICES),
        *(AuxiliaryLoop.TOKEN_REAPER, AuxiliaryLoop.USER_PORT),
    }
)
"""The leader's loops that continue while a node has seen newer state than the managers have. They change no node."""

_CRITICAL: Final = frozenset(
    {
        *EssentialLoop,
        AuxiliaryLoop.ALERT_DELIVERY,
        AuxiliaryLoop.ALERTS,
        AuxiliaryLoop.AUTOSCALER,
        AuxiliaryLoop.SCHEDULES,
    }
)


@dataclass(frozen=True, slots=True)
class LoopFailure:
    """A series of consecutive failures of a control loop.

    `since` is the Unix time of the first failure, and `error` describes the latest failure.
    """

    node_id: str
    since: float
    count: int
    error: str


LoopFailures: TypeAlias = Mapping[Loop, LoopFailure | None]
"""The control loops that are not known to be healthy. None marks a loop that has not failed, but has only just
started."""


def loop_issues(view: StoreView, failures: LoopFailures) -> list[ClusterIssue]:
    """Return an issue for each failing control loop. The issue belongs to the node that runs the loop."""
    return [_loop_issue(view, loop, failure) for loop, failure in failures.items() if failure is not None]


def _loop_issue(view: StoreView, loop: Loop, failure: LoopFailure) -> ClusterIssue:
    node = view.get(NODES, failure.node_id)
    name = (node.name if node is not None else "") or failure.node_id
    times = "once," if failure.count == 1 else f"{failure.count} times, most recently"
    action = (
        f"run `systemctl restart swarmpyd` on {name}"
        if isinstance(loop, EssentialLoop)
        else "it is restarted automatically"
    )
    found = IssueAdvice(
        f"it failed {times} with {failure.error}; while it is down, {loop.value}",
        f"{action}; find `loop_failed` in `journalctl -u swarmpyd` on {name}, and report it",
    )
    owner, summary = Owner("node", failure.node_id, name), f"has a failing control loop: {loop.label}"
    severity = Severity.CRITICAL if loop in _CRITICAL else Severity.WARNING
    return new_issue(
        Condition.CONTROL_LOOP_FAILED, owner, summary, found, severity, since=failure.since, key_id=loop.key_id
    )
