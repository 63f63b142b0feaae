"""The stored state of a rollout: the stage that the orchestrator has reached, and what the user has requested."""

import enum

from swarmpy.model.base import Model


class RolloutStage(enum.IntEnum):
    """A stage of an update under a `RolloutPolicy`. Stages only move forward; those not in the policy are skipped.

    NONE: no staged rollout is in progress. Rollbacks and updates without a policy have no stages.
    HOOK: the command that precedes the update has not succeeded yet.
    CANARY: the canaries are starting, next to the old tasks.
    AWAITING_PROMOTION: the canaries have become ready.
    STANDBY: blue-green has switched the traffic. The old tasks still run, so that a rollback is immediate.
    FIRST_BATCH: an update with limits but no canary replaces its first tasks, and waits for the verdict on them.
    ROLLING: the remaining tasks are replaced under the update policy.
    """

    NONE = 0
    HOOK = 1
    CANARY = 2
    AWAITING_PROMOTION = 3
    STANDBY = 4
    FIRST_BATCH = 5
    ROLLING = 6

    @property
    def has_canaries(self) -> bool:
        return self in (RolloutStage.CANARY, RolloutStage.AWAITING_PROMOTION)

    @property
    def is_gated(self) -> bool:
        """Whether the new version is not approved yet, so that every slot stays on the stable version."""
        return self is RolloutStage.HOOK or self.has_canaries


class RolloutStatus(Model, frozen=True):
    """The progress of the rollout of version `spec_version`. Read it through `swarmpy.model.workload.rollout_progress`.

    Attributes:
        stable_version: the version that the rollout replaces; 0 for a new service. Once the rollout has ended, the
            version that was kept or restored.
        since: the Unix time at which the stage began, moved forward by the length of each pause.
        paused_at: the Unix time at which the current pause began, or 0.
        unpromoted_versions: the latest versions that had canaries and were not promoted, including the current one.
        min_serving_version: the version of the last blue-green switch. Tasks of earlier versions get no traffic.
        rollback_reason: why the rollout was rolled back.
    """

    spec_version: int = 0
    stage: RolloutStage = RolloutStage.NONE
    stable_version: int = 0
    since: float = 0.0
    paused_at: float = 0.0
    unpromoted_versions: tuple[int, ...] = ()
    min_serving_version: int = 0
    rollback_reason: str = ""


class RolloutAction(enum.IntEnum):
    """A user's instruction for an update in progress."""

    NONE = 0
    PAUSE = 1
    RESUME = 2
    PROMOTE = 3
    ABORT = 4


class RolloutRequest(Model, frozen=True):
    """The user's latest instruction for the update to version `spec_version`. A later version makes it void."""

    spec_version: int = 0
    action: RolloutAction = RolloutAction.NONE
