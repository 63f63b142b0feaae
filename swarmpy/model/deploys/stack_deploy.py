"""The deploys of a stack: their order, their authors and their results."""

import enum
from typing import Final, Self

from swarmpy.model.base import Model
from swarmpy.model.deploys.deploy_run import DeployPhase, DeployRun
from swarmpy.model.storage.restore_point import DataRestore
from swarmpy.model.workload.service import SourceRevision
from swarmpy.util.units import format_utc

MAX_DEPLOYS: Final = 20
"""The number of deploys in a stack's history."""


class DeployResult(enum.IntEnum):
    """The result of a deploy.

    INTERRUPTED means that the client stopped before it had submitted everything, without reporting an error.
    """

    IN_PROGRESS = 0
    SUCCEEDED = 1
    FAILED = 2
    ROLLED_BACK = 3
    SUPERSEDED = 4
    INTERRUPTED = 5

    @property
    def label(self) -> str:
        return self.name.lower().replace("_", " ")


class DeployTicket(Model, frozen=True, order=True):
    """When a deploy command started. Deploys are ordered by the store's revision, then by the leader's Unix time."""

    revision: int = 0
    issued_at: float = 0.0


class DeployedService(Model, frozen=True):
    """A service as a deploy has left it. `spec_version` is 0 until it exists."""

    name: str
    spec_version: int = 0
    spec_revision: int = 0
    is_changed: bool = False


class StackDeploy(Model, frozen=True):
    """One `stack deploy` that has passed its checks and its build. `number` counts a stack's deploys from 1.

    Attributes:
        subject, author: the subject line and author of the commit `source`, as the client reports them.
        services: all services in the deploy, including the unchanged ones.
        data: the names of the secrets and configs that it deploys.
        is_partial: it deploys only chosen services.
        is_submitted: it has made all its changes.
        is_undone: a user has rolled it back, so it makes none of its remaining changes.
        updated_at: the time of its latest change.
        result, message, urls: stored once `ended_at` is set, and until then derived for each read.
        run: None if the client makes the changes.
    """

    id: str
    stack: str
    number: int = 0
    ticket: DeployTicket = DeployTicket()
    user: str = ""
    source: SourceRevision | None = None
    subject: str = ""
    author: str = ""
    services: tuple[DeployedService, ...] = ()
    data: tuple[str, ...] = ()
    is_partial: bool = False
    is_submitted: bool = False
    created_at: float = 0.0
    updated_at: float = 0.0
    ended_at: float = 0.0
    result: DeployResult = DeployResult.IN_PROGRESS
    message: str = ""
    urls: tuple[str, ...] = ()
    is_undone: bool = False
    version: int = 0
    run: DeployRun | None = None

    @property
    def is_staging(self) -> bool:
        return self.run is not None and self.run.phase is DeployPhase.STAGING and not self.ended_at

    @property
    def is_active(self) -> bool:
        """Whether the leader is running this deploy now."""
        return self.run is not None and DeployPhase.STAGING < self.run.phase < DeployPhase.DONE and not self.ended_at

    @property
    def restore(self) -> DataRestore | None:
        """The progress of the data restore, if this deploy is a rollback with data."""
        return None if self.run is None else self.run.restore

    @property
    def copied_stack(self) -> str:
        """The stack whose data this deploy copies; empty if it is no such copy."""
        return "" if self.restore is None else self.restore.source

    @property
    def summary(self) -> str:
        """Who deployed what and when, such as `ann deployed 3f2a1c9 "Fix the cart" at 2026-03-01 12:00:05 UTC`."""
        what = f"stack {self.stack}" if self.source is None else self.source.short
        subject = f' "{self.subject}"' if self.subject else ""
        return f"{self.user} deployed {what}{subject} at {format_utc(self.created_at)}"

    def follows(self, other: Self) -> bool:
        """Return whether this deploy is later than `other` and has a service in common with it."""
        return self.number > other.number and self.overlaps(other)

    def overlaps(self, other: Self) -> bool:
        """Return whether two deploys of a stack have a service in common.

        A deploy that is not partial covers all services.
        """
        names = {service.name for service in self.services}
        return not (self.is_partial and other.is_partial) or any(service.name in names for service in other.services)


def superseded_message(later: StackDeploy) -> str:
    """Return the error message for a deploy that `later` has superseded."""
    return (
        f"a deploy that started later has superseded this one: {later.summary}. To replace it with your version, "
        "deploy again"
    )
