"""The leader's verdicts on whether a service version works, and on whether a node can take a task.

A `Baseline` records what worked before an update, such as open ports, so that the new version can be compared with it.
"""

from __future__ import annotations

import enum
from typing import Final

from swarmpy.model.base import Model
from swarmpy.reasons import Reason

RECOVERY_WAIT_S: Final = 60.0
"""How long a deploy waits for an already failing version to recover: the longest restart delay plus start-up time."""


class VerdictState(enum.IntEnum):
    PENDING = 0
    GOOD = 1
    BAD = 2


class Baseline(Model, frozen=True):
    """What worked before a service's current version, and must keep working. See `manager/policy/baseline.py`.

    A new service also has a baseline if a deploy created it to replace another service.

    Attributes:
        was_running: a task was running steadily, and no earlier one had finished by itself.
        has_listened: a task listened beyond loopback.
        ports: the TCP ports on which that task listened, as far as they are known.
        http_status: for a new service, its predecessor's response to the smoke test.
        allows_regressions: the user has deployed the version with `--allow-regressions`, so nothing is required.
    """

    was_running: bool = False
    has_listened: bool = False
    ports: tuple[int, ...] = ()
    http_status: int = 0
    allows_regressions: bool = False


class Symptom(Model, frozen=True):
    """A problem that marks a service version as failed if it lasts.

    `since` is the Unix time at which the leader first saw the problem.

    `slot` and `node_id` are those of a `SlotId`. `task_id` is empty if the problem spans the slot's tasks.
    """

    reason: str
    since: float
    task_id: str = ""
    slot: int = 0
    node_id: str = ""


class VersionVerdict(Model, frozen=True):
    """Whether version `spec_version` of a service works. Read it through `Service.current_verdict`.

    Attributes:
        reason: the `Reason` value of a bad verdict. A good verdict has NO_TASKS if there was nothing to judge. A
            pending verdict has AWAITS_LISTENER, and a message, while a dependency's start excuses its failures.
        message: the cause of a bad verdict, and the command that the user should run next.
        decided_at: the Unix time since which the verdict has had this state.
        updated_at: the service's `updated_at` when it was judged. Any later change, such as scaling, is judged again.
        symptoms: for each reason, the oldest symptom that the leader is timing.
        cause: `message` without the suggested command, for a deploy's result. It is empty if it would equal `message`.
    """

    spec_version: int
    state: VerdictState = VerdictState.PENDING
    reason: str = ""
    message: str = ""
    decided_at: float = 0.0
    updated_at: float = 0.0
    symptoms: tuple[Symptom, ...] = ()
    cause: str = ""

    @property
    def is_proven(self) -> bool:
        """Whether tasks of the version have been seen to work."""
        return self.state is VerdictState.GOOD and not self.reason

    @property
    def may_recover(self) -> bool:
        """Whether the version is bad for a reason that fixing another service or a node could remove."""
        reasons = (Reason.KEEPS_FAILING, Reason.NOT_READY_IN_TIME, Reason.SMOKE_TEST_FAILED)
        return self.state is VerdictState.BAD and self.reason in reasons


class NodeVerdict(Model, frozen=True):
    """Whether a node can take a task. `obstacles` has a reason for each scheduler filter that rejects the node.

    `is_next` marks the eligible node that would be chosen. The scheduler ranks nodes by the three counts: the service's
    tasks on the node, all tasks on the node, and this service version's recent failures there.
    """

    node_id: str = ""
    node_name: str = ""
    obstacles: tuple[str, ...] = ()
    is_next: bool = False
    tasks_of_service: int = 0
    tasks: int = 0
    failures: int = 0
