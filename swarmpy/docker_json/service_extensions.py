"""swarmpy's own fields in a service document: `Release`, `Autoscaling`, `Backup`, `Routes`, and their status."""

from __future__ import annotations

from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.fragments import Document, to_nanoseconds
from swarmpy.docker_json.plain_fields import with_plain_json
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.networking.route_options import DEFAULT_REDIRECT_STATUS, ForwardAuthSpec, RateLimitSpec, RedirectSpec
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.spec.rollout import DEFAULT_ROLLOUT_POLICY, RolloutPolicy, UpdateHook
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import enum_name
from swarmpy.model.workload.rollout_progress import promotion_time, rollout_stage, stable_version
from swarmpy.model.workload.rollout_status import RolloutStage
from swarmpy.model.workload.service import Service
from swarmpy.parsing.backup import parse_mode
from swarmpy.parsing.routes import normalize_host, normalize_network, normalize_path, parse_scheme, parse_tls
from swarmpy.util.template.optional_fields import OmitEmptyDocument


def policy_documents(spec: ServiceSpec) -> Document:
    """Return the `Release`, `Autoscaling` and `Backup` fields of a spec document, each only if the service uses it."""
    documents: Document = {}
    if spec.release != DEFAULT_ROLLOUT_POLICY:
        documents["Release"] = _rollout_document(spec.release)
    if spec.autoscaling is not None:
        documents["Autoscaling"] = _autoscaling_document(spec.autoscaling)
    if spec.backup is not None:
        documents["Backup"] = _backup_document(spec.backup)
    return documents


def _rollout_document(policy: RolloutPolicy) -> Document:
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


def parse_rollout_document(fields: JsonObject) -> RolloutPolicy:
    hook = fields.get_object("BeforeUpdate")
    return with_plain_json(RolloutPolicy(before_update=with_plain_json(UpdateHook(), hook) if hook else None), fields)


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
    return with_plain_json(AutoscalingPolicy(requests_per_s=fields.get_float("RequestsPerSecond")), fields)


def _backup_document(policy: BackupPolicy) -> Document:
    return OmitEmptyDocument(
        {
            "Schedule": policy.schedule,
            "Keep": to_nanoseconds(policy.keep_s),
            "Mode": policy.mode.value,
            "MaxPause": to_nanoseconds(policy.max_pause_s),
            **({} if policy.is_tested else {"Test": False}),
        },
        Target=policy.target,
        Dump=list(policy.dump_command),
        Restore=list(policy.restore_command),
        Exclude=list(policy.exclude),
        Include=list(policy.include),
    )


def parse_backup_document(fields: JsonObject) -> BackupPolicy | None:
    """Parse `Backup`. An empty object turns backups off."""
    if not fields:
        return None
    return with_plain_json(BackupPolicy(mode=parse_mode(fields.get_str("Mode", BackupPolicy().mode))), fields)


def route_document(route: RouteSpec) -> Document:
    limit, auth = route.rate_limit, route.forward_auth
    return OmitEmptyDocument(
        {"Host": route.host, "Path": route.path, "Port": route.port, "TLS": route.tls_setting},
        StripPrefix=route.strip_prefix,
        RedirectFrom=list(route.redirect_from),
        Allow=list(route.allow),
        BasicAuth=route.basic_auth,
        HSTS=to_nanoseconds(route.hsts_s),
        Timeout=to_nanoseconds(route.timeout_s),
        Maintenance=route.maintenance,
        Sticky=route.sticky,
        Scheme="https" if route.backend_tls else "",
        DisableHTTP2=not route.http2,
        PreferHTTP2=route.prefers_http2,
        KeepRedirects=route.keep_redirects,
        RequestHeaders=list(route.request_headers),
        ResponseHeaders=list(route.response_headers),
        Compress=route.compress,
        Redirects=[{"Source": item.source, "Target": item.target, "Status": item.status} for item in route.redirects],
        RateLimit=limit and {"Requests": limit.requests, "Period": to_nanoseconds(limit.period_s)},
        ErrorPage=route.error_page,
        MaintenancePage=route.maintenance_page,
        ForwardAuth=auth and {"Service": auth.service, "Port": auth.port, "Path": auth.path},
        AuthHeaders=list(route.auth_headers),
    )


def parse_route_document(row: JsonObject) -> RouteSpec:
    limit, auth = row.get_object("RateLimit"), row.get_object("ForwardAuth")
    route = RouteSpec(
        host=normalize_host(row.get_str("Host")),
        path=normalize_path(row.get_str("Path")),
        port=row.get_int("Port"),
        **parse_tls(row.get_str("TLS") or "acme"),
        redirect_from=tuple(map(normalize_host, row.get_strings("RedirectFrom"))),
        allow=tuple(map(normalize_network, row.get_strings("Allow"))),
        **parse_scheme(row.get_str("Scheme") or "http"),
        http2=not row.get_bool("DisableHTTP2"),
        redirects=tuple(
            RedirectSpec(
                item.get_str("Source"), item.get_str("Target"), item.get_int("Status", DEFAULT_REDIRECT_STATUS)
            )
            for item in row.get_objects("Redirects")
        ),
        rate_limit=RateLimitSpec(limit.get_int("Requests"), round(limit.get_seconds("Period", 1))) if limit else None,
        forward_auth=(
            ForwardAuthSpec(auth.get_str("Service"), auth.get_int("Port"), auth.get_str("Path") or "/")
            if auth
            else None
        ),
    )
    return with_plain_json(route, row)


def rollout_status_document(service: Service) -> Document | None:
    """Return the current rollout's stage, the latest analysis result and the latest run of the before-update command.

    The result and the run may belong to an earlier rollout.
    """
    stage, analysis, hook = rollout_stage(service), service.analysis, service.hook_run
    if stage is RolloutStage.NONE and analysis is None and hook is None:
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
    """Return the current desired replica count, and the autoscaler's latest decision."""
    if service.spec.autoscaling is None:
        return None
    decision = service.autoscaled
    return OmitEmptyDocument(
        {"Replicas": service.desired_replicas, "Idle": service.is_idle},
        DecidedAt=decision and format_timestamp(decision.at),
        Reason=decision and decision.reason,
    )
