"""Public names kept for compatibility; see `swarmpy.model.rollout_status`."""

from swarmpy.model.rollout_status import RolloutAction, RolloutRequest, RolloutStage, RolloutStatus

__all__ = ["ReleaseAction", "ReleaseRequest", "ReleaseStage", "ReleaseStatus"]

ReleaseAction = RolloutAction
ReleaseRequest = RolloutRequest
ReleaseStage = RolloutStage
ReleaseStatus = RolloutStatus
