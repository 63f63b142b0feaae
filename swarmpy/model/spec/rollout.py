"""A service's rollout policy: canaries, error limits and the command to run before an update.

It is separate from `UpdateConfig`, which Docker's clients replace as a whole. The fields that hold a rollout's
policy, status and request are named `release` and `release_request`, because stored and public names cannot change.
"""

from typing import Final

from swarmpy.model.base import Model

DEFAULT_DEADLINE_S: Final = 600.0
DEFAULT_HOOK_TIMEOUT_S: Final = 300.0


class UpdateHook(Model, frozen=True):
    """A command, such as a migration, that runs once in the new version before any task is replaced."""

    command: tuple[str, ...] = ()
    timeout_s: float = DEFAULT_HOOK_TIMEOUT_S


class RolloutPolicy(Model, frozen=True):
    """How a new version is tried before it replaces the old one. Ratios are 0..1, and 0 turns a setting off.

    Attributes:
        deadline_s: how long an update may make no progress; 0 for `DEFAULT_DEADLINE_S`.
        canary_tasks: the number of canaries. It cannot be combined with `canary_ratio`.
        canary_ratio: the number of canaries as a share of the replicas. 1 is a blue-green rollout.
        canary_weight: the canaries' share of the traffic. With 0, their share follows from the number of tasks, except
            in a blue-green rollout, where they get no traffic.
        promote_after_s: how long the canaries run before they are promoted; 0 waits for `service promote`.
        max_error_ratio: the share of failed HTTP requests above which the new version is rolled back.
        max_latency_s: the response time above which the new version is rolled back.
    """

    deadline_s: float = 0.0
    canary_tasks: int = 0
    canary_ratio: float = 0.0
    canary_weight: float = 0.0
    promote_after_s: float = 0.0
    max_error_ratio: float = 0.0
    max_latency_s: float = 0.0
    before_update: UpdateHook | None = None

    @property
    def has_canary(self) -> bool:
        return bool(self.canary_tasks or self.canary_ratio)

    @property
    def is_blue_green(self) -> bool:
        return self.canary_ratio == 1

    @property
    def has_limits(self) -> bool:
        """Whether the policy limits the new version's error rate or latency."""
        return bool(self.max_error_ratio or self.max_latency_s)


DEFAULT_ROLLOUT_POLICY: Final = RolloutPolicy()
