"""A node's planned reboot. `manager/reboots/plan.py` explains the steps."""

import enum
from typing import Final

from swarmpy.model.base import Model

REBOOT_REQUIRED: Final = "reboot-required"
"""Listed among a node's capabilities while its system asks for a reboot.

It is reported as a capability because managers of every release store capabilities.
"""
REBOOT_STUCK_S: Final = 600.0
MAX_NODES: Final = 100
"""How many nodes one request may queue, so that it fits in a transaction."""


class RebootStep(enum.StrEnum):
    QUEUED = "queued"
    WAITING = "waiting"
    DRAINING = "draining"
    STOPPING = "stopping"
    REBOOTING = "rebooting"
    RECOVERING = "recovering"
    FAILED = "failed"


class NodeReboot(Model, frozen=True):
    """The progress of one node's reboot. The API queues and cancels it, and the leader's `reboots` loop advances it.

    Attributes:
        boot_id: the boot that is to end.
        revision: the store revision of the request.
        since: the Unix time at which the step began.
        message: what the step waits for, or why the reboot has failed.
        replicas: by service id, the number of ready replicas before the drain.
        is_forced: a replica with its own data is stopped even while other replicas of its service are down.
        is_canceled: the node is no longer told to reboot. This record stays only so that replicas with data on the node
            keep waiting for it.
    """

    step: RebootStep = RebootStep.QUEUED
    boot_id: str = ""
    revision: int = 0
    since: float = 0.0
    message: str = ""
    replicas: dict[str, int] = {}
    is_forced: bool = False
    is_canceled: bool = False

    def is_overdue(self, now_s: float) -> bool:
        return now_s - self.since >= REBOOT_STUCK_S

    @property
    def has_begun(self) -> bool:
        """Whether the reboot may have affected the node's tasks. If so, replicas with data there wait for the node."""
        return self.step not in (RebootStep.QUEUED, RebootStep.WAITING)

    @property
    def status_text(self) -> str:
        return f"{self.step} (canceled)" if self.is_canceled else self.step.value
