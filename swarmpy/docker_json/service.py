"""Docker's JSON documents for services and their task templates."""

from __future__ import annotations

import enum
from collections.abc import Container, Mapping
from types import MappingProxyType
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from swarmpy.docker_json.fragments import (
    Document,
    healthcheck_document,
    isolation_document,
    mount_document,
    port_document,
    resources_document,
    to_cidr,
    to_nanoseconds,
    ulimits_document,
)
from swarmpy.docker_json.service_extensions import (
    autoscaling_status_document,
    policy_documents,
    rollout_status_document,
    route_document,
)
from swarmpy.docker_json.timestamps import format_timestamp, format_timestamp_or_zero
from swarmpy.model.spec.fields import defaults, fields_of
from swarmpy.model.spec.payloads import split_payload_id
from swarmpy.model.spec.service_spec import (
    DEFAULT_ISOLATION,
    EXPLICIT_ROOT,
    ContainerSpec,
    FileReference,
    RestartPolicy,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import ModeKind, Runtime, UpdateState, enum_name
from swarmpy.model.workload.job import Run
from swarmpy.model.workload.members import describe_wait
from swarmpy.model.workload.rollout_progress import awaits_promotion, describe_rollout
from swarmpy.model.workload.service import Service
from swarmpy.util.template.optional_fields import OmitEmptyDocument, TruthyEmptyObject, sorted_by_key

_NO_SUBNETS: Final[Mapping[str, str]] = MappingProxyType({})


def service_document(service: Service, subnets: Mapping[str, str] = _NO_SUBNETS) -> Document:
    """Return the service as `service inspect` shows it.

    Args:
        subnets: the subnet of each swarm network by ID, for the prefix lengths of virtual IPs.
    """
    return OmitEmptyDocument(
        {
            "ID": service.id,
            "Version": {"Index": service.version},
            "CreatedAt": format_timestamp(service.created_at),
            "UpdatedAt": format_timestamp(service.updated_at),
            "SpecVersion": service.spec_version,
            "Spec": spec_document(service.editable_spec),
            "Endpoint": OmitEmptyDocument(
                {
                    "Spec": _endpoint_spec(service.spec),
                    "Ports": [port_document(port) for port in service.endpoint.ports],
                    "VirtualIPIndex": service.endpoint.vip_index,
                },
                VirtualIPs=[
                    {
                        "NetworkID": vip.network_id,
                        "Addr": to_cidr(vip.address, subnets.get(vip.network_id, "")),
                    }
                    for vip in service.endpoint.vips
                ],
                Problem=service.allocation_problem,
            ),
        },
        PreviousSpec=None if service.previous_spec is None else spec_document(service.previous_spec),
        UpdateStatus=_update_status(service),
        ServiceStatus=None,
        JobStatus=_job_status(service),
        ReleaseStatus=rollout_status_document(service),
        AutoscalingStatus=autoscaling_status_document(service),
    )


def _job_status(service: Service) -> Document | None:
    if not service.spec.mode.kind.is_job:
        return None
    table = service.timetable
    return OmitEmptyDocument(
        {
            "JobIteration": {"Index": service.iteration},
            "LastExecution": format_timestamp_or_zero(service.runs[-1].started_at if service.runs else 0.0),
            "Runs": [_job_run_document(run) for run in service.runs],
        },
        NextExecution=format_timestamp(table.next_at),
        LastSuccess=format_timestamp(service.run_summary.last_success_at),
        Missed=table.missed,
        Message=table.message,
    )


def _job_run_document(run: Run) -> Document:
    return OmitEmptyDocument(
        {
            "Iteration": run.iteration,
            "SpecVersion": run.spec_version,
            "StartedAt": format_timestamp(run.started_at),
            "State": enum_name(run.state),
        },
        DueAt=format_timestamp(run.due_at),
        EndedAt=format_timestamp(run.ended_at),
        Message=run.message,
    )


def _update_status(service: Service) -> Document | None:
    """Return `UpdateStatus` if it belongs to the latest change. An older status would mislead waiting clients.

    Docker has no state for a canary that waits for promotion. It is shown as paused, which ends a client's wait.
    """
    status = service.update_status
    if awaits_promotion(service):
        status = replace(status, state=UpdateState.PAUSED, message=describe_rollout(service))
    elif service.member_wait is not None and not status.ended_at:
        status = replace(status, message=f"{status.message}: {describe_wait(service)}")
    if status.state is UpdateState.NONE or status.started_at != service.updated_at:
        return None
    return OmitEmptyDocument(
        {
            "State": enum_name(status.state).replace("-", "_"),
            "StartedAt": format_timestamp(status.started_at),
            "Message": status.message,
        },
        CompletedAt=format_timestamp(status.ended_at),
    )


def spec_document(spec: ServiceSpec) -> Document:
    return {
        "Name": spec.name,
        "Labels": sorted_by_key(spec.labels),
        "TaskTemplate": task_template(spec.task),
        "Mode": _mode(spec),
        "UpdateConfig": _update_config_document(spec.update),
        "RollbackConfig": _update_config_document(spec.rollback),
        "EndpointSpec": _endpoint_spec(spec),
        **({"Routes": [route_document(route) for route in spec.routes]} if spec.routes else {}),
        **policy_documents(spec),
        **({"AtMostOne": True} if spec.at_most_one else {}),
        **({"KillUnhealthy": True} if spec.kill_unhealthy else {}),
    }


def _endpoint_spec(spec: ServiceSpec) -> Document:
    return {"Mode": enum_name(spec.endpoint.mode), "Ports": [port_document(port) for port in spec.endpoint.ports]}


def task_template(task: TaskSpec) -> Document:
    return OmitEmptyDocument(
        {
            "Runtime": enum_name(task.runtime),
            "ContainerSpec": _container(task.container, task.runtime),
            "Resources": {
                "Limits": resources_document(task.limits),
                "Reservations": resources_document(task.reservations),
            },
            "RestartPolicy": _restart_policy_document(task.restart),
            "Placement": _document(
                task.placement,
                Preferences=[
                    {"Spread": {"SpreadDescriptor": preference.removeprefix("spread=")}}
                    for preference in task.placement.preferences
                ],
                Platforms=[_platform(platform) for platform in task.placement.platforms],
            ),
            "ForceUpdate": task.force_update,
        },
        Networks=[_document(network) for network in task.networks],
        LogDriver={"Name": task.log_driver.name, "Options": sorted_by_key(task.log_driver.options)}
        if task.log_driver.name or task.log_driver.options
        else None,
    )


def _document(struct: msgspec.Struct, always: Container[str] = (), **converted: Any) -> Document:
    """Return a struct's fields under their JSON names in `spec_fields.py`, in the order of that table.

    An empty field is omitted, unless it is in `always` or a parser would then assume a default that is not empty.

    Args:
        converted: values that the caller has already converted to JSON, by JSON name.
    """
    required, optional = dict[str, Any](), dict[str, Any]()
    for field in fields_of(type(struct)):
        if name := field.json.partition(" ")[0].partition(".")[0]:
            value = converted[name] if name in converted else _plain_value(field.name, getattr(struct, field.name))
            default = defaults(type(struct))[field.name]
            has_default = bool(default) and not isinstance(default, msgspec.Struct)
            (required if has_default or name in always else optional)[name] = value
    return OmitEmptyDocument(required, **optional)


def _plain_value(field: str, value: Any) -> Any:
    match value:
        case enum.IntEnum():
            return enum_name(value) if value else ""
        case tuple():
            return list(value)
        case dict():
            return sorted_by_key(value)
    return to_nanoseconds(value) if field.endswith("_s") else value


def _platform(text: str) -> Document:
    system, _, arch = text.partition("/")
    return OmitEmptyDocument({"OS": system}, Architecture=arch)


def _container(container: ContainerSpec, runtime: Runtime) -> Document:
    return _document(
        container,
        always=("Image",) if runtime is Runtime.CONTAINER else (),
        Hosts=[_host_line(entry) for entry in container.hosts],
        DNSConfig=OmitEmptyDocument(
            Nameservers=list(container.dns),
            Search=list(container.dns_search),
            Options=list(container.dns_options),
        ),
        Mounts=[mount_document(mount) for mount in container.mounts],
        Secrets=[_file_reference_document(secret, "Secret") for secret in container.secrets],
        Configs=[_file_reference_document(config, "Config") for config in container.configs],
        Healthcheck=healthcheck_document(container.healthcheck),
        Readiness=healthcheck_document(container.readiness),
        Primary=healthcheck_document(container.primary),
        Ulimits=ulimits_document(container.ulimits),
        Isolation=None if container.isolation == DEFAULT_ISOLATION else isolation_document(container.isolation),
    )


def _host_line(entry: str) -> str:
    """Return `NAME:ADDRESS` as a line of a hosts file: `ADDRESS NAME`."""
    name, _, address = entry.partition(":")
    return f"{address} {name}"


def _file_reference_document(reference: FileReference, kind: str) -> Document:
    """Return a secret or config reference; `kind` is "Secret" or "Config"."""
    uid = "0" if reference.uid == EXPLICIT_ROOT else reference.uid
    file = {"Name": reference.target or reference.source, "UID": uid, "GID": reference.gid}
    object_id, number = split_payload_id(reference.payload)
    return {
        "File": {**file, "Mode": reference.mode},
        f"{kind}ID": object_id,
        f"{kind}Name": reference.source,
        f"{kind}Version": int(number or 0),
        **({"ArchivePart": reference.archive_part} if reference.archive_part else {}),
    }


def _restart_policy_document(policy: RestartPolicy) -> Document:
    return OmitEmptyDocument(
        {
            "Condition": enum_name(policy.condition),
            **({} if policy.delay_s is None else {"Delay": to_nanoseconds(policy.delay_s)}),
            "MaxAttempts": policy.max_attempts,
        },
        {"Delay": None},
        Window=to_nanoseconds(policy.window_s),
    )


def _mode(spec: ServiceSpec) -> Document:
    """Return `Mode`. In `--format` templates the inactive modes are null, so templates can test for the active mode."""
    schedule = spec.mode.schedule
    schedule_document = schedule and {
        "Cron": schedule.cron,
        "Timezone": schedule.timezone or "UTC",
        "Concurrency": enum_name(schedule.concurrency),
        "HistoryLimit": schedule.history,
    }
    return OmitEmptyDocument(
        {_MODES[spec.mode.kind]: _mode_settings(spec)},
        dict.fromkeys(_MODES.values()),
        Schedule=schedule_document,
        Timeout=to_nanoseconds(spec.mode.timeout_s),
    )


_MODES: Final = {
    ModeKind.REPLICATED: "Replicated",
    ModeKind.GLOBAL: "Global",
    ModeKind.REPLICATED_JOB: "ReplicatedJob",
    ModeKind.GLOBAL_JOB: "GlobalJob",
}


def _mode_settings(spec: ServiceSpec) -> Document:
    match spec.mode.kind:
        case ModeKind.REPLICATED:
            return {"Replicas": spec.mode.replicas}
        case ModeKind.REPLICATED_JOB:
            total = spec.mode.total_completions
            return {"MaxConcurrent": spec.mode.max_concurrent or total, "TotalCompletions": total}
    return TruthyEmptyObject()


def _update_config_document(config: UpdateConfig) -> Document:
    return {
        "Parallelism": config.parallelism,
        "Delay": to_nanoseconds(config.delay_s),
        "FailureAction": enum_name(config.failure_action),
        "Monitor": to_nanoseconds(config.monitor_s),
        "MaxFailureRatio": config.max_failure_ratio or 0,
        "Order": enum_name(config.order),
    }
