"""Public names kept for compatibility; see `swarmpy.model.rollout`."""

from swarmpy.model.rollout import RolloutPolicy, UpdateHook

__all__ = ["ReleasePolicy", "UpdateHook"]

ReleasePolicy = RolloutPolicy
