"""Conversion of `Release` and `Autoscaling`, swarmpy's own fields in a service spec document."""

from __future__ import annotations

from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.fragments import Document, to_nanoseconds
from swarmpy.model.autoscaling import AutoscalingPolicy
from swarmpy.model.release import DEFAULT_HOOK_TIMEOUT_S, DEFAULT_RELEASE, ReleasePolicy, UpdateHook
from swarmpy.model.spec import ServiceSpec
from swarmpy.template.optional_fields import OmitEmptyDocument


def policy_documents(spec: ServiceSpec) -> Document:
    """Return the `Release` and `Autoscaling` fields of a spec document, each only if the service uses it."""
    documents: Document = {}
    if spec.release != DEFAULT_RELEASE:
        documents["Release"] = _release_document(spec.release)
    if spec.autoscaling is not None:
        documents["Autoscaling"] = _autoscaling_document(spec.autoscaling)
    return documents


def _release_document(policy: ReleasePolicy) -> Document:
    hook = policy.before_update
    return OmitEmptyDocument(
        Deadline=to_nanoseconds(policy.deadline_s),
        CanaryTasks=policy.canary_tasks,
        CanaryRatio=policy.canary_ratio,
        CanaryWeight=policy.canary_weight,
        PromoteAfter=to_nanoseconds(policy.promote_after_s),
        MaxErrorRatio=policy.max_error_ratio,
        MaxLatency=to_nanoseconds(policy.max_latency_s),
        BeforeUpdate=hook and {"Command": list(hook.command), "Timeout": to_nanoseconds(hook.timeout_s)},
    )


def parse_release_document(fields: JsonObject) -> ReleasePolicy:
    hook = fields.get_object("BeforeUpdate")
    timeout_s = hook.get_seconds("Timeout", DEFAULT_HOOK_TIMEOUT_S)
    return ReleasePolicy(
        deadline_s=fields.get_seconds("Deadline"),
        canary_tasks=fields.get_int("CanaryTasks"),
        canary_ratio=fields.get_float("CanaryRatio"),
        canary_weight=fields.get_float("CanaryWeight"),
        promote_after_s=fields.get_seconds("PromoteAfter"),
        max_error_ratio=fields.get_float("MaxErrorRatio"),
        max_latency_s=fields.get_seconds("MaxLatency"),
        before_update=UpdateHook(command=hook.get_strings("Command"), timeout_s=timeout_s) if hook else None,
    )


def _autoscaling_document(policy: AutoscalingPolicy) -> Document:
    return OmitEmptyDocument(
        {
            "MinReplicas": policy.min_replicas,
            "MaxReplicas": policy.max_replicas,
            "ScaleDownAfter": to_nanoseconds(policy.scale_down_after_s),
        },
        CPURatio=policy.cpu_ratio,
        RequestsPerSecond=policy.requests_per_s,
        Connections=policy.connections,
        IdleAfter=to_nanoseconds(policy.idle_after_s),
    )


def parse_autoscaling_document(fields: JsonObject) -> AutoscalingPolicy | None:
    """Parse `Autoscaling`. An empty object turns autoscaling off."""
    if not fields:
        return None
    defaults = AutoscalingPolicy()
    return AutoscalingPolicy(
        min_replicas=fields.get_int("MinReplicas", defaults.min_replicas),
        max_replicas=fields.get_int("MaxReplicas", defaults.max_replicas),
        cpu_ratio=fields.get_float("CPURatio"),
        requests_per_s=fields.get_float("RequestsPerSecond"),
        connections=fields.get_int("Connections"),
        idle_after_s=fields.get_seconds("IdleAfter"),
        scale_down_after_s=fields.get_seconds("ScaleDownAfter", defaults.scale_down_after_s),
    )
