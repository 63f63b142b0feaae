"""`ReleaseStatus` and `AutoscalingStatus`, swarmpy's own fields in a service document."""

from __future__ import annotations

from swarmpy.docker_json.fragments import Document
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.model.release_progress import promotion_time, release_stage, stable_version
from swarmpy.model.release_status import ReleaseStage
from swarmpy.model.service import Service
from swarmpy.model.states import enum_name
from swarmpy.template.optional_fields import OmitEmptyDocument


def release_status_document(service: Service) -> Document | None:
    """Return the stage of the release in progress, and the latest verdict and hook run, which may be older."""
    stage, analysis, hook = release_stage(service), service.analysis, service.hook_run
    if stage is ReleaseStage.NONE and analysis is None and hook is None:
        return None
    return OmitEmptyDocument(
        {"Stage": enum_name(stage), "StableVersion": stable_version(service)},
        PromoteAt=format_timestamp(promotion_time(service) or 0.0),
        RollbackReason=service.release.rollback_reason,
        Analysis=analysis
        and {"SpecVersion": analysis.spec_version, "Verdict": enum_name(analysis.verdict), "Message": analysis.message},
        BeforeUpdate=hook
        and OmitEmptyDocument(
            {"SpecVersion": hook.spec_version, "State": enum_name(hook.state)},
            Message=hook.message,
            LastLines=list(hook.last_lines),
        ),
    )


def autoscaling_status_document(service: Service) -> Document | None:
    """Return the replica count in force, and the autoscaler's latest decision."""
    if service.spec.autoscaling is None:
        return None
    decision = service.autoscaled
    return OmitEmptyDocument(
        {"Replicas": service.desired_replicas, "Idle": service.is_idle},
        DecidedAt=decision and format_timestamp(decision.at),
        Reason=decision and decision.reason,
    )
