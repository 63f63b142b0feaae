"""The part that each task plays in the traffic of a rollout. Pure."""

from __future__ import annotations

from typing import Final

import msgspec

from swarmpy.model.networking.endpoints import Backend
from swarmpy.model.workload.rollout_progress import is_canary, is_retired, is_withheld, rollout_stage
from swarmpy.model.workload.rollout_status import RolloutStage
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

HANGING_AFTER_S: Final = 20.0
"""If the rollout sets no latency limit, a request counts as hanging once it is unanswered for this long. This is
shorter than the wait for the rollout's verdict."""


def is_under_analysis(service: Service) -> bool:
    """Return whether the requests to a service are counted by version."""
    return service.spec.release.has_limits and rollout_stage(service) not in (RolloutStage.NONE, RolloutStage.HOOK)


def traffic_settings(service: Service | None) -> tuple[object, ...] | None:
    """Return everything that `rollout_backend` depends on, or None if it would change none of the backends."""
    if service is None:
        return None
    rollout_status, is_analyzed = service.release, is_under_analysis(service)
    if not (
        rollout_status.unpromoted_versions
        or rollout_status.min_serving_version
        or is_analyzed
        or service.is_out_of_traffic
    ):
        return None
    versions = (service.spec_version, rollout_status.unpromoted_versions, rollout_status.min_serving_version)
    return versions, is_analyzed, service.spec.release, service.is_out_of_traffic


def rollout_backend(service: Service, task: Task, backend: Backend) -> Backend | None:
    """Return a task's load balancer backend with its canary or standby settings; None if the task gets no traffic."""
    if service.is_out_of_traffic or is_retired(service, task):
        return None
    policy = service.spec.release
    if is_canary(service, task):
        backend = msgspec.structs.replace(
            backend, canary=True, canary_weight=policy.canary_weight, standby=is_withheld(service, task)
        )
    if is_under_analysis(service):
        backend = msgspec.structs.replace(
            backend, analyzed_version=task.spec_version, max_latency_s=policy.max_latency_s or HANGING_AFTER_S
        )
    return backend
