"""The state of a stack deploy that the leader runs: the services that the client stages, and a record of each step."""

import enum
from typing import Final

from swarmpy.model.base import Model
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.storage.restore_point import BackupRequest, DataRestore, RestorePoint, SavedService
from swarmpy.model.workload.service import RegistryAuth, SourceRevision
from swarmpy.model.workload.verdict import Baseline

MAX_STAGED_SERVICES: Final = 500
MAX_STAGED_BYTES: Final = 16 * 1024 * 1024
"""The limit on the total size of the specs in one deploy."""
MAX_SERVICES_PER_CALL: Final = 100
STAGING_TIMEOUT_S: Final = 30.0
"""The leader ends a deploy that is not committed once its client has sent no write or heartbeat for this long."""


class DeployPhase(enum.IntEnum):
    """The phase of a deploy, which only moves forward.

    No service is changed during STAGING or after DONE is reached.
    """

    STAGING = 0
    APPLYING = 1
    UNDOING = 2
    RESTORING = 3  # the only phase of a rollback with data
    DONE = 4


class RegressionTest(enum.IntEnum):
    """The progress of a deploy's test that its stack's routes and published ports still respond."""

    NOT_STARTED = 0
    RECORDED = 1  # the routes and ports that worked before the first change are recorded
    RUNNING = 2  # the changed services work, and the services to be pruned get no traffic
    PASSED = 3


class DeployEventKind(enum.IntEnum):
    """What a deploy has done to a service or, for PRUNED, to a network, secret or config."""

    KEPT = 0
    CREATED = 1
    UPDATED = 2
    RETRIED = 3  # the spec is unchanged, but an earlier deploy's unfinished work was resumed
    RELEASED = 4  # the service gave up a port or a route to `successor`
    REMOVED = 5
    PRUNED = 6
    SKIPPED = 7  # the deploy ended before it changed the service
    ROLLED_BACK = 8
    DISCARDED = 9  # the undo of CREATED
    RECREATED = 10  # the undo of REMOVED
    STAYED = 11  # the deploy's rollback left this service unchanged
    REAPPLIED = 12  # the new spec was applied again, because the restored spec failed too
    WARNING = 13
    REFUSED = 14
    BACKED_UP = 15  # the event's `name` is a volume, not a service
    PROTECTED = 16  # the backup settings were applied before the rest of the spec


_REMARKS: Final = frozenset(
    DeployEventKind[name] for name in ("PRUNED", "WARNING", "REFUSED", "BACKED_UP", "PROTECTED")
)


class DeployEvent(Model, frozen=True):
    """One step of a deploy. `note` is its reason. `successor` is the service that takes over from this one."""

    kind: DeployEventKind
    name: str
    service_id: str = ""
    note: str = ""
    successor: str = ""


class StackObject(Model, frozen=True):
    """A network, secret or config. `noun` is one of those three words."""

    noun: str
    name: str


class WorkingEntryPoint(Model, frozen=True):
    """A route or a published port that worked before a deploy.

    `http_status` is the status with which it responded, or 0 if the port is only known to have been listening.
    """

    name: str
    http_status: int = 0


class DeployRun(Model, frozen=True):
    """The state of a deploy that the leader carries out.

    Attributes:
        token_id, address: the token whose permissions the deploy uses, and the client's address; empty for a node's
            admin. No call returns them.
        digest: identifies its specs, so that `stack rollback` undoes a repeated deploy as one.
        pruned, unused: the services and the other objects that it removes once it has succeeded.
        events: every step that the deploy has taken, in order. Its progress is derived from these events.
        failed: the services whose failure has stopped it.
        waits_for: a phrase that starts with `waits`; empty while it is making changes.
        awaited: the services whose updates wait for the user, if the deploy waits for nothing else.
        blocks_detach: even a detached command must wait, as for a backup, a before-update command, or a stop.
        is_backed_up: it has made its backups, if any, and `restore_point` is final.
        restore: set if it is a rollback with data.
        complete_dumps: the ids of the dumps that have all writes from before their database got its new image.
        allows_regressions: it skips the regression test.
        regression_test, working: the progress of the final regression test, and the entry points that must work.
        testing_since: the Unix time at which that test began to run.
        failing_since: the Unix time since which the test has failed while no service was starting; otherwise 0.
        dependencies: only 0.9.0 uses it.
    """

    phase: DeployPhase = DeployPhase.STAGING
    token_id: str = ""
    address: str = ""
    staged_bytes: int = 0
    digest: str = ""
    pruned: tuple[str, ...] = ()
    unused: tuple[StackObject, ...] = ()
    events: tuple[DeployEvent, ...] = ()
    failed: tuple[str, ...] = ()
    waits_for: str = ""
    awaited: tuple[str, ...] = ()
    blocks_detach: bool = False
    skips_backup: bool = False
    backup_requests: tuple[BackupRequest, ...] = ()
    is_backed_up: bool = False
    restore_point: RestorePoint | None = None
    restore: DataRestore | None = None
    complete_dumps: tuple[str, ...] = ()
    allows_regressions: bool = False
    regression_test: RegressionTest = RegressionTest.NOT_STARTED
    working: tuple[WorkingEntryPoint, ...] = ()
    testing_since: float = 0.0
    failing_since: float = 0.0
    dependencies: tuple[SavedService, ...] = ()  # COMPAT(0.11.0)

    @property
    def is_update(self) -> bool:
        """Whether it stands for an update of one service, which a client has sent outside any deploy."""
        return self.phase is DeployPhase.APPLYING and not self.digest

    def latest_events(self) -> dict[str, DeployEvent]:
        """Return each service's latest event by service name, in the order in which the services first appear."""
        return {event.name: event for event in self.events if event.kind not in _REMARKS}


class DesiredService(Model, frozen=True):
    """A service as a deploy should leave it.

    Attributes:
        after: the full names of the services that it depends on.
        after_healthy: the dependencies that must be ready before this service is changed. Jobs must be complete.
        auth: the credentials for its image's registry.
        source: the Git commit to record with its new version.
    """

    spec: ServiceSpec
    after: tuple[str, ...] = ()
    after_healthy: tuple[str, ...] = ()
    auth: RegistryAuth | None = None
    source: SourceRevision | None = None


class StagedService(Model, frozen=True):
    """A running deploy's data for one service. The API never returns it, and it is deleted when the deploy is done.

    Attributes:
        desired: None for a service that the deploy prunes.
        before: the previous spec, which a rollback restores. It is stored when the deploy first changes the service.
        before_auth: the registry credentials of a service that the deploy has removed.
        digest, replicas: identify the spec that the deploy stored, so that later changes are noticed.
        baseline: the ports and routes that worked in a service that the deploy has removed. Its replacement is
            checked for regressions against this baseline.
    """

    id: str
    deploy_id: str
    stack: str
    name: str
    desired: DesiredService | None = None
    before: ServiceSpec | None = None
    before_auth: RegistryAuth | None = None
    digest: bytes = b""
    replicas: int = 0
    version: int = 0
    baseline: Baseline | None = None


def staged_id(deploy_id: str, name: str) -> str:
    return f"{deploy_id}.{name}"
