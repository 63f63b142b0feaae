"""Service history: earlier versions with their whole specs, and what the latest stack deploy replaced."""

import enum
from typing import Final

from swarmpy.model.base import Model
from swarmpy.model.service import RegistryAuth
from swarmpy.model.spec import ServiceSpec

MAX_VERSIONS: Final = 10
"""The number of versions in a service's history, including the current one."""

MAX_HISTORY_BYTES: Final = 256 * 1024
"""The limit on the specs of one service's earlier versions, in total."""

MAX_KEPT_SPEC_BYTES: Final = 100_000
"""A larger spec is not kept, because its copies would not fit in the transaction of an update."""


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
    `message` explains an outcome other than COMPLETED. For `user` and `restored_from`, see `VersionOrigin`. `pull_auth`
    is never returned to users.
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


class DeployRecord(Model, frozen=True):
    """The latest change that a stack deploy made to the service `id`.

    `deploy_id` is shared by the services of one deploy, and `revision` orders deploys. `before` is the replaced spec,
    or None if the deploy created the service, the spec was too large to keep, or the change `is_undone`. `digest` and
    `replicas` identify the deployed spec, so that later changes are noticed.
    """

    id: str
    deploy_id: str
    revision: int = 0
    before: ServiceSpec | None = None
    is_creation: bool = False
    is_undone: bool = False
    digest: bytes = b""
    replicas: int = 0
    version: int = 0


class StackRollbackAction(enum.IntEnum):
    RESTORED = 0
    REMOVED = 1
    KEPT = 2


class StackRollbackStep(Model, frozen=True):
    """What a stack rollback did with a service that the deploy had changed. `reason` explains KEPT."""

    service_id: str
    name: str
    action: StackRollbackAction = StackRollbackAction.RESTORED
    reason: str = ""
    warnings: tuple[str, ...] = ()
