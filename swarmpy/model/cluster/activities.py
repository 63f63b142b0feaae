"""A node's background activities, and the faults that it reports about them."""

import enum
from typing import Annotated, Final

import msgspec

from swarmpy.model.base import Model

MAX_PROBLEM_LENGTH: Final = 400
MAX_FAULTS: Final = 64


class Activity(enum.Enum):
    """Work that a node retries without end. Its name is sent to the leader and is in an issue's key, so it must stay.

    Attributes:
        label: what the node cannot do, as the rest of a sentence that starts with "it cannot".
        effect: what that means for users.
        after_s: how long the work must have failed, or made no progress, to be a fault. An attempt that has failed
            must be repeated within half of this time.
    """

    CERTIFICATE = "renew its certificate", "once that expires, the node must join again", 300
    DATA_PLANE = "use its load balancer and DNS server", "its tasks may not reach or resolve other services", 300
    HOST_CHECKS = "check its programs, firewall, mesh or routes", "changes and faults of those go unnoticed", 600
    IMAGE_COPIES = "report its copies of swarm images", "the leader may count on lost copies", 900
    IMAGE_GC = "remove unused images", "they fill the disk", 1800
    LOG_CLEANUP = "delete old logs", "they are kept for too long, and fill the disk", 1800
    LOG_FORWARDING = "forward its tasks' logs", "lines are dropped once the buffer is full", 300
    MANAGER = "start or stop its manager", "the swarm may tolerate fewer failures than it seems to", 300
    NETWORK = "update its task networks", "its tasks may not reach new tasks on other nodes", 300
    PORT_GUARD = "install the nftables rules that guard its ports", "plain processes accept any client", 60
    RESERVE = "watch its reserve of memory or processes", "tasks may starve the node", 300
    SENT_DIRECTORIES = "check a project file", "a task's change of it may go unnoticed", 1800
    SNAPSHOTS = "compact its Raft log", "the log grows until the disk is full", 600
    SUPERVISOR = "reach swarmpyd", "a process that exits is not restarted", 300
    TASK_HOST = "use its task host", "tasks that are plain processes do not start or stop", 300
    UNSAVED_FILES = "search a task for data outside its volumes", "such data is not reported", 3600
    VOLUME_EXPIRY = "delete removed volumes", "they keep their disk space", 900
    VOLUME_REPORTS = "report its volumes", "the leader may not know where services have their data", 900
    WORKER = "keep its worker running", "each restart interrupts health checks, logs and stats", 0

    def __init__(self, label: str, effect: str, after_s: float) -> None:
        self.label, self.effect, self.after_s = label, effect, after_s

    @property
    def key(self) -> str:
        return self.name.lower()


class ActivityFault(Model, frozen=True, array_like=True):
    """An activity, by its `key`, that has failed or hung for `duration_s`. `problem` is the latest error."""

    activity: Annotated[str, msgspec.Meta(max_length=64)]
    problem: Annotated[str, msgspec.Meta(max_length=MAX_PROBLEM_LENGTH)]
    duration_s: Annotated[float, msgspec.Meta(ge=0, le=1e9)] = 0.0
