"""The effect of a spec change on an autoscaled service's replica count. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.spec.autoscaling import ScalingDecision
from swarmpy.model.workload.service import Service


def carry_over_replicas(before: Service, after: Service) -> Service:
    """Return the updated service `after` with the replica count of `before`, clamped to the new autoscaling bounds.

    Turning autoscaling on therefore removes no tasks, even if the same change drops `replicas` from a stack file. An
    idle service stays idle unless its tasks or its `replicas` change.
    """
    policy, decision = after.spec.autoscaling, before.autoscaled
    is_unchanged = (after.spec_version, after.spec.mode) == (before.spec_version, before.spec.mode)
    if decision is not None and before.is_idle and after.scales_to_zero and is_unchanged:
        return replace(after, autoscaled=replace(decision, spec_revision=after.spec_revision))
    if policy is None or not policy.has_targets or not after.spec.mode.replicas:
        return replace(after, autoscaled=None)
    replicas = before.desired_replicas
    if not before.spec.follows_load or not before.spec.mode.replicas:
        replicas = max(replicas, after.spec.mode.replicas)
    replicas = policy.clamp(replicas)
    if decision is not None and decision.replicas == replicas:
        return after
    reason = f"the service was updated, and has {policy.clamp(1)} to {policy.max_replicas} replicas"
    return replace(
        after,
        autoscaled=ScalingDecision(
            replicas=replicas, at=after.updated_at, reason=reason, spec_revision=after.spec_revision
        ),
    )
