"""Service history: earlier versions with their whole specs, and what the latest stack deploy replaced."""

import enum
from typing import Final

from swarmpy.model.base import Model
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import RegistryAuth, SourceRevision
from swarmpy.model.workload.verdict import VersionVerdict

MAX_VERSIONS: Final = 10
"""The number of versions in a service's history, including the current one."""

MAX_HISTORY_BYTES: Final = 256 * 1024
"""The limit on the specs of one service's earlier versions, in total."""

MAX_KEPT_SPEC_BYTES: Final = 100_000
"""The size limit for a spec in the history. The copies of a larger spec would not fit in an update's transaction."""


class VersionOutcome(enum.IntEnum):
    """How a version's rollout ended.

    ROLLED_BACK means that it failed or was aborted, and the managers restored the version before it. SUPERSEDED means
    that another version replaced it first. Only the current version can be IN_PROGRESS.
    """

    COMPLETED = 0
    IN_PROGRESS = 1
    PAUSED = 2
    ROLLED_BACK = 3
    SUPERSEDED = 4
    FAILED = 5


class HistoryEntry(Model, frozen=True):
    """One version of a service. `number` is its `spec_version`, and `spec` the last spec that it had.

    A row is written when the version is replaced; the entry of the current version is derived from the service.
    `message` explains an outcome other than COMPLETED. For `user`, `restored_from` and `source`, see `VersionOrigin`.
    `pull_auth` is never returned to users. `verdict` is the leader's last decision on whether the version works.
    """

    id: str
    service_id: str
    number: int
    spec: ServiceSpec
    created_at: float = 0.0
    user: str = ""
    restored_from: int = 0
    outcome: VersionOutcome = VersionOutcome.COMPLETED
    message: str = ""
    pull_auth: RegistryAuth | None = None
    version: int = 0
    source: SourceRevision | None = None
    verdict: VersionVerdict | None = None


class DeployChange(enum.IntEnum):
    UPDATED = 0
    CREATED = 1
    REMOVED = 2


class DeployRecord(Model, frozen=True):
    """What a stack's latest deploy did to the service `id`. The API writes this record with that change.

    Attributes:
        deploy_id: the client's name for the deploy, which a retry of it shares.
        revision: the store revision of the deploy's first change, which groups and orders records.
        before: the spec to restore, or that of a removed service. It is None for a new service, for a removed one
            that had run once, and if it was too large to keep.
        before_auth: the registry credentials of a removed service (feature level 14).
        digest, replicas: identify the deployed spec, so that later changes are noticed.
    """

    id: str
    name: str
    stack: str
    deploy_id: str
    revision: int = 0
    started_at: float = 0.0
    change: DeployChange = DeployChange.UPDATED
    before: ServiceSpec | None = None
    digest: bytes = b""
    replicas: int = 0
    is_undone: bool = False
    version: int = 0
    before_auth: RegistryAuth | None = None


class StackRollbackStep(Model, frozen=True):
    """The result of a stack rollback for one service. The service was restored unless `skip_reason` is set."""

    service_id: str
    name: str
    skip_reason: str = ""
    warnings: tuple[str, ...] = ()
    is_recreated: bool = False

    @property
    def notes(self) -> list[str]:
        """The reason for skipping the service, or else the warnings. Each starts with the service's name."""
        texts = (f"skipped, because {self.skip_reason}",) if self.skip_reason else self.warnings
        return [f"{self.name}: {text}" for text in texts]
