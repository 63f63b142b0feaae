"""Jobs that run one command with a service's image, secrets, networks and volumes: hooks and `service run`. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from swarmpy.model.spec.service_spec import (
    EndpointSpec,
    Healthcheck,
    Mount,
    Placement,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
)
from swarmpy.model.states import EndpointMode, ModeKind, RestartCondition, Runtime
from swarmpy.model.storage.image_volumes import for_one_replica
from swarmpy.model.workload.service import Service
from swarmpy.util.template.scan import substitute


def command_job(
    service: Service, name: str, command: Sequence[str], placement: Placement, *, slot: int = 0
) -> ServiceSpec:
    """Return the spec of a job that runs `command` with the service's task template, but no ports, routes or aliases.

    Args:
        slot: the replica whose per-slot volumes the job mounts; with 0, the job's own slot number selects them.
    """
    task = for_one_replica(service.effective_spec.task, slot) if service.image_volumes else service.spec.task
    container = replace(
        task.container,
        command=task.container.command if task.runtime is Runtime.CONTAINER else (),  # the entrypoint
        args=tuple(command),
        healthcheck=Healthcheck(test=("NONE",)),
        primary=None,
        readiness=None,
        mounts=tuple(_with_source_of(service, slot, mount) for mount in task.container.mounts),
    )
    task = replace(
        task,
        container=container,
        placement=placement,
        networks=tuple(replace(attachment, aliases=()) for attachment in task.networks),
        restart=RestartPolicy(condition=RestartCondition.NONE),
    )
    return ServiceSpec(
        name=name,
        labels=service.spec.labels,
        task=task,
        mode=ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1),
        endpoint=EndpointSpec(mode=EndpointMode.DNSRR),
    )


def _with_source_of(service: Service, slot: int, mount: Mount) -> Mount:
    """Return a mount with the service's id, name and slot filled into the placeholders of its source.

    The worker would fill in the job's values instead, and so mount an empty volume.
    """
    values = {".Service.ID": service.id, ".Service.Name": service.name} | ({".Task.Slot": str(slot)} if slot else {})
    return replace(mount, source=substitute(mount.source, lambda text: values.get(text[2:-2].strip(), text)))
