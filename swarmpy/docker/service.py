"""Docker's JSON documents for services and their task templates."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from swarmpy.docker.optional_fields import MarkerObject, Sparse, in_order
from swarmpy.docker.parts import (
    Document,
    healthcheck_document,
    isolation_document,
    mount_document,
    nanos,
    port_document,
    resources,
    ulimits_document,
    with_mask,
)
from swarmpy.docker.text import moment, timestamp
from swarmpy.model.job import Run
from swarmpy.model.service import Service
from swarmpy.model.spec import (
    DEFAULT_ISOLATION,
    ContainerSpec,
    FileReference,
    RestartPolicy,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import ModeKind, Runtime, UpdateState, word

_NONE: Final[Mapping[str, str]] = MappingProxyType({})


def service_document(service: Service, subnets: Mapping[str, str] = _NONE) -> Document:
    """Return the service as `service inspect` shows it.

    Args:
        subnets: the subnet of each swarm network by ID, for the prefix lengths of virtual IPs.
    """
    return Sparse(
        {
            "ID": service.id,
            "Version": {"Index": service.version},
            "CreatedAt": timestamp(service.created_at),
            "UpdatedAt": timestamp(service.updated_at),
            "SpecVersion": service.spec_version,
            "Spec": spec_document(service.spec),
            "Endpoint": Sparse(
                {
                    "Spec": _endpoint_spec(service.spec),
                    "Ports": [port_document(port) for port in service.endpoint.ports],
                    "VirtualIPIndex": service.endpoint.vip_index,
                },
                VirtualIPs=[
                    {
                        "NetworkID": vip.network_id,
                        "Addr": with_mask(vip.address, subnets.get(vip.network_id, "")),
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
    )


def _job_status(service: Service) -> Document | None:
    if not service.spec.mode.kind.is_job:
        return None
    table = service.timetable
    return Sparse(
        {
            "JobIteration": {"Index": service.iteration},
            "LastExecution": moment(service.runs[-1].started_at if service.runs else 0.0),
            "Runs": [_run(run) for run in service.runs],
        },
        NextExecution=timestamp(table.next_at),
        Missed=table.missed,
        Message=table.message,
    )


def _run(run: Run) -> Document:
    return Sparse(
        {
            "Iteration": run.iteration,
            "SpecVersion": run.spec_version,
            "StartedAt": timestamp(run.started_at),
            "State": word(run.state),
        },
        DueAt=timestamp(run.due_at),
        EndedAt=timestamp(run.ended_at),
        Message=run.message,
    )


def _update_status(service: Service) -> Document | None:
    """Return `UpdateStatus`, but only if it belongs to the latest change; an older one would
    mislead waiting clients.
    """
    status = service.update_status
    if status.state is UpdateState.NONE or status.started_at != service.updated_at:
        return None
    return Sparse(
        {
            "State": word(status.state).replace("-", "_"),
            "StartedAt": timestamp(status.started_at),
            "Message": status.message,
        },
        CompletedAt=timestamp(status.ended_at),
    )


def spec_document(spec: ServiceSpec) -> Document:
    return {
        "Name": spec.name,
        "Labels": in_order(spec.labels),
        "TaskTemplate": task_template(spec.task),
        "Mode": _mode(spec),
        "UpdateConfig": _rollout(spec.update),
        "RollbackConfig": _rollout(spec.rollback),
        "EndpointSpec": _endpoint_spec(spec),
    }


def _endpoint_spec(spec: ServiceSpec) -> Document:
    return {"Mode": word(spec.endpoint.mode), "Ports": [port_document(port) for port in spec.endpoint.ports]}


def task_template(task: TaskSpec) -> Document:
    return Sparse(
        {
            "Runtime": word(task.runtime),
            "ContainerSpec": _container(task.container, task.runtime),
            "Resources": {"Limits": resources(task.limits), "Reservations": resources(task.reservations)},
            "RestartPolicy": _restart(task.restart),
            "Placement": Sparse(
                Constraints=list(task.placement.constraints),
                Preferences=[
                    {"Spread": {"SpreadDescriptor": one.removeprefix("spread=")}} for one in task.placement.preferences
                ],
                MaxReplicas=task.placement.max_replicas,
                Platforms=[_platform(one) for one in task.placement.platforms],
                Strategy=word(task.placement.strategy) if task.placement.strategy else "",
                VolumeAffinity=word(task.placement.volume_affinity) if task.placement.volume_affinity else "",
            ),
            "ForceUpdate": task.force_update,
        },
        Networks=[
            Sparse({"Target": one.target}, Aliases=list(one.aliases), DriverOpts=in_order(one.driver_options))
            for one in task.networks
        ],
        LogDriver={"Name": task.log_driver.name, "Options": in_order(task.log_driver.options)}
        if task.log_driver.name or task.log_driver.options
        else None,
    )


def _platform(text: str) -> Document:
    system, _, arch = text.partition("/")
    return Sparse({"OS": system}, Architecture=arch)


def _container(container: ContainerSpec, runtime: Runtime) -> Document:
    return Sparse(
        {
            **({"Image": container.image} if runtime is Runtime.CONTAINER else {}),
            "StopGracePeriod": nanos(container.stop_grace_period_s),
            "DrainTimeout": nanos(container.drain_timeout_s),
        },
        Labels=in_order(container.labels),
        Command=list(container.command),
        Args=list(container.args),
        Env=list(container.env),
        Dir=container.workdir,
        User=container.user,
        Groups=list(container.groups),
        Hostname=container.hostname,
        TTY=container.tty,
        OpenStdin=container.open_stdin,
        Init=container.init,
        ReadOnly=container.read_only,
        Hosts=[_host_line(entry) for entry in container.hosts],
        DNSConfig=Sparse(
            Nameservers=list(container.dns),
            Search=list(container.dns_search),
            Options=list(container.dns_options),
        ),
        Mounts=[mount_document(mount) for mount in container.mounts],
        Secrets=[_file(secret, "Secret") for secret in container.secrets],
        Configs=[_file(config, "Config") for config in container.configs],
        CapabilityAdd=list(container.cap_add),
        CapabilityDrop=list(container.cap_drop),
        Sysctls=in_order(container.sysctls),
        StopSignal=container.stop_signal,
        Healthcheck=healthcheck_document(container.healthcheck),
        Readiness=healthcheck_document(container.readiness),
        Ulimits=ulimits_document(container.ulimits),
        OomScoreAdj=container.oom_score_adj,
        Isolation=None if container.isolation == DEFAULT_ISOLATION else isolation_document(container.isolation),
    )


def _host_line(entry: str) -> str:
    """Return `NAME:ADDRESS` as a line of a hosts file: `ADDRESS NAME`."""
    name, _, address = entry.partition(":")
    return f"{address} {name}"


def _file(reference: FileReference, kind: str) -> Document:
    """Return a secret or config reference; `kind` is "Secret" or "Config"."""
    file = {"Name": reference.target or reference.source, "UID": reference.uid, "GID": reference.gid}
    object_id, _, number = reference.payload.rpartition(".")
    return {
        "File": {**file, "Mode": reference.mode},
        f"{kind}ID": object_id,
        f"{kind}Name": reference.source,
        f"{kind}Version": int(number or 0),
    }


def _restart(policy: RestartPolicy) -> Document:
    return Sparse(
        {
            "Condition": word(policy.condition),
            **({} if policy.delay_s is None else {"Delay": nanos(policy.delay_s)}),
            "MaxAttempts": policy.max_attempts,
        },
        {"Delay": None},
        Window=nanos(policy.window_s),
    )


def _mode(spec: ServiceSpec) -> Document:
    """Return `Mode`. The other modes read as null in templates, which test them to find the active one."""
    schedule = spec.mode.schedule
    timed = schedule and {
        "Cron": schedule.cron,
        "Timezone": schedule.timezone or "UTC",
        "Concurrency": word(schedule.concurrency),
        "HistoryLimit": schedule.history,
    }
    return Sparse({_MODES[spec.mode.kind]: _counts(spec)}, dict.fromkeys(_MODES.values()), Schedule=timed)


_MODES: Final = {
    ModeKind.REPLICATED: "Replicated",
    ModeKind.GLOBAL: "Global",
    ModeKind.REPLICATED_JOB: "ReplicatedJob",
    ModeKind.GLOBAL_JOB: "GlobalJob",
}


def _counts(spec: ServiceSpec) -> Document:
    match spec.mode.kind:
        case ModeKind.REPLICATED:
            return {"Replicas": spec.mode.replicas}
        case ModeKind.REPLICATED_JOB:
            total = spec.mode.total_completions
            return {"MaxConcurrent": spec.mode.max_concurrent or total, "TotalCompletions": total}
    return MarkerObject()


def _rollout(config: UpdateConfig) -> Document:
    return {
        "Parallelism": config.parallelism,
        "Delay": nanos(config.delay_s),
        "FailureAction": word(config.failure_action),
        "Monitor": nanos(config.monitor_s),
        "MaxFailureRatio": config.max_failure_ratio or 0,
        "Order": word(config.order),
    }
