"""API views of containers, built from a standalone container's record or from a service task. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import asdict, dataclass

import msgspec

from swarmpy.docker_json.identifiers import to_docker_id
from swarmpy.errors import SwarmError, invalid, not_found
from swarmpy.model.cluster.node import CRUN
from swarmpy.model.networking.endpoints import host_mode_ports
from swarmpy.model.spec.container import (
    CheckResult,
    Container,
    ContainerConfig,
    ContainerNetwork,
    ContainerState,
    ContainerStatus,
    HealthState,
    InheritedConfig,
    PortBinding,
)
from swarmpy.model.spec.service_spec import Healthcheck, Mount, NetworkAttachment
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import TaskStatus
from swarmpy.reasons import UNHEALTHY_PREFIX, Reason
from swarmpy.worker.assignments import Assignment, TaskNetworkAttachment, swarm_labels
from swarmpy.worker.executor.container.mounts import named_mounts
from swarmpy.worker.health.checks import build_health_plan
from swarmpy.worker.image.config import ImageConfig
from swarmpy.worker.standalone.lifecycle import EXIT_UNKNOWN
from swarmpy.worker.standalone.record import ContainerRecord


@dataclass(frozen=True, slots=True)
class RuntimeDetails:
    """Container details that are read from the node on demand, such as address, gateway, image and log path.

    For a service container, `created_at` is when it was prepared (0 before that) and `command` is what it runs.
    """

    address: str = ""
    log_path: str = ""
    command: tuple[str, ...] = ()
    created_at: float = 0.0
    gateway: str = ""
    image: ImageConfig | None = None
    image_id: str = ""
    checks: tuple[CheckResult, ...] = ()
    failed_checks: int = 0
    hostname: str = ""
    has_crun: bool = False


def standalone_container_view(record: ContainerRecord, status: TaskStatus | None, details: RuntimeDetails) -> Container:
    """Build the API view of a standalone container.

    Args:
        status: the task runner's status for its current run.
    """
    config = _with_runtime(record.config, details)
    passes = status is not None and status.state is TaskState.RUNNING and status.ready
    has_check = record.has_check and (record.is_running or bool(record.started_run))
    health, output = container_health(status, has_check=has_check, passes=passes, ended=not record.is_running)
    return Container(
        id=record.id,
        name=record.name,
        config=config,
        created_at=record.created_at,
        image_id=record.image_id,
        command=record.command,
        state=ContainerState(
            status=container_status(record),
            pid=record.pid,
            exit_code=record.exit_code,
            error=record.error,
            oom_killed=record.oom_killed,
            started_at=record.started_at,
            finished_at=record.finished_at,
            health=health,
            health_output=output,
            failed_checks=details.failed_checks,
            checks=details.checks,
        ),
        restart_count=record.restarts,
        ports=record.ports,
        address=details.address if record.is_running else "",
        mounts=effective_mounts(record.id, config.task.container.mounts, details.image),
        log_path=details.log_path,
        networks=_network_views(record.networks, config.task.networks),
        inherited=inherited_settings(details.image),
        gateway=details.gateway if record.is_running else "",
        hostname=details.hostname,
    )


def _with_runtime(config: ContainerConfig, details: RuntimeDetails) -> ContainerConfig:
    """Return a config that names crun if the container has that runtime, which its node may have chosen."""
    if not details.has_crun:
        return config
    replace, container = msgspec.structs.replace, config.task.container
    container = replace(container, isolation=replace(container.isolation, runtime=CRUN))
    return replace(config, task=replace(config.task, container=container))


def effective_mounts(container_id: str, requested: Iterable[Mount], image: ImageConfig | None) -> tuple[Mount, ...]:
    """Return a container's mounts, including its image's `VOLUME` paths. Anonymous volumes get generated names."""
    return named_mounts(container_id, requested, image.volumes if image is not None else ())


def inherited_settings(image: ImageConfig | None) -> InheritedConfig:
    """Return the settings that a container inherits from its image; empty if it has no image yet."""
    if image is None:
        return InheritedConfig()
    check = image.healthcheck
    return InheritedConfig(
        entrypoint=image.entrypoint or (),
        args=image.cmd or (),
        env=image.env,
        labels=dict(image.labels),
        user=image.user,
        workdir=image.working_dir,
        stop_signal=image.stop_signal,
        ports=image.exposed_ports,
        volumes=image.volumes,
        healthcheck=Healthcheck(**asdict(check)) if check is not None else None,
    )


def _network_views(
    attachments: Iterable[TaskNetworkAttachment], configured: Iterable[NetworkAttachment]
) -> tuple[ContainerNetwork, ...]:
    aliases = {attachment.target: attachment.aliases for attachment in configured}
    return tuple(
        ContainerNetwork(
            id=attachment.row.id,
            name=attachment.row.name,
            address=attachment.address,
            aliases=aliases.get(attachment.row.id, ()),
            subnet=attachment.row.subnet,
            gateway=attachment.row.gateway,
        )
        for attachment in attachments
    )


def container_status(record: ContainerRecord) -> ContainerStatus:
    """Return the Docker status of a container."""
    if record.removing:
        return ContainerStatus.REMOVING
    if record.is_running:
        return ContainerStatus.PAUSED if record.paused else ContainerStatus.RUNNING
    if record.next_run_at or (record.is_live and record.restarts):
        return ContainerStatus.RESTARTING
    return ContainerStatus.EXITED if record.started_run else ContainerStatus.CREATED


def container_health(
    status: TaskStatus | None, *, has_check: bool, passes: bool, ended: bool = False
) -> tuple[HealthState, str]:
    """Return a container's health state and, if the check has marked it unhealthy, the check's last output.

    Args:
        passes: whether the check has passed and the container has not become unhealthy since.
        ended: whether the container has exited; Docker reports every such container as unhealthy.
    """
    if not has_check:
        return HealthState.NONE, ""
    if ended:
        return HealthState.UNHEALTHY, ""
    if status is not None and status.reason == Reason.UNHEALTHY:
        return HealthState.UNHEALTHY, status.not_ready_reason.removeprefix(UNHEALTHY_PREFIX)
    if status is not None and status.reason == Reason.CHECK_PROGRAM_MISSING:
        return HealthState.UNHEALTHY, status.message
    is_starting = not passes or (status is not None and status.reason == Reason.NOT_HEALTHY_YET)
    return HealthState.STARTING if is_starting else HealthState.HEALTHY, ""


def service_container_view(task: Assignment, status: TaskStatus, details: RuntimeDetails) -> Container:
    """Build the API view of a service task's container."""
    mode = _service_container_status(status)
    running, ended = mode is ContainerStatus.RUNNING, mode is ContainerStatus.EXITED
    labels = {**task.version.task.container.labels, **swarm_labels(task)}
    container = msgspec.structs.replace(task.version.task.container, labels=labels)
    spec = msgspec.structs.replace(task.version.task, container=container)
    image_check = details.image.healthcheck if details.image is not None else None
    has_check = (running or ended) and build_health_plan(
        container, (), image=image_check, any_port=True
    ).health is not None
    health, output = container_health(
        status, has_check=has_check, passes=status.state is TaskState.RUNNING, ended=ended
    )
    return Container(
        id=task.id,
        name=task.name,
        config=_with_runtime(ContainerConfig(task=spec), details),
        created_at=details.created_at or status.at,
        command=details.command or (*spec.container.command, *spec.container.args),
        state=ContainerState(
            status=mode,
            pid=status.pid if running else 0,
            exit_code=EXIT_UNKNOWN if ended and status.exit_code is None else status.exit_code,
            error=status.error,
            started_at=(status.ready_since or status.at) if status.pid else 0.0,
            finished_at=status.at if ended else 0.0,
            health=health,
            health_output=output,
            failed_checks=details.failed_checks,
            checks=details.checks,
        ),
        ports=_published_ports(task, status) if running else (),
        address=details.address if running else "",
        mounts=effective_mounts(task.id, spec.container.mounts, details.image),
        log_path=details.log_path,
        restart_count=status.local_restarts.count if status.local_restarts else 0,
        service_id=task.service_id,
        service=task.version.name,
        image_id=details.image_id,
        networks=_network_views(task.networks, spec.networks),
        inherited=inherited_settings(details.image),
        gateway=details.gateway if running else "",
        hostname=details.hostname,
    )


def _service_container_status(status: TaskStatus) -> ContainerStatus:
    if not status.pid and status.local_restarts is None:  # it has not run, and may have been rejected
        return ContainerStatus.CREATED
    if status.state.is_stopped:
        return ContainerStatus.EXITED
    return ContainerStatus.RUNNING if status.pid and status.exit_code is None else ContainerStatus.RESTARTING


def _published_ports(task: Assignment, status: TaskStatus) -> tuple[PortBinding, ...]:
    return tuple(
        PortBinding(target=port.target, port=port.port, transport=port.transport, address=port.address)
        for port in host_mode_ports(status.host_ports, task.version.ports)
    )


def resolve_container_ref(ref: str, names: Mapping[str, str], with_hostname: Collection[str] = ()) -> str:
    """Resolve a container's id, name or unique id prefix to its id. A prefix of the id in Docker's format also works.

    Args:
        names: the name of each container, by id.
        with_hostname: the ids of the containers that have `ref` as their hostname. Used only if nothing else matches.

    Raises:
        SwarmError: NOT_FOUND; INVALID_ARGUMENT if the prefix is ambiguous.
    """
    if ref in names:
        return ref
    wanted = ref.removeprefix("/")
    tests: tuple[Callable[[str, str], bool], ...] = (
        lambda _, name: name == wanted,
        lambda container_id, _: bool(ref) and container_id.startswith(ref),
        lambda container_id, _: bool(ref) and to_docker_id(container_id).startswith(ref),
        lambda container_id, _: container_id in with_hostname,
    )
    for test in tests:
        found = [container_id for container_id, name in names.items() if test(container_id, name)]
        if len(found) > 1:
            raise invalid(f"{ref!r} is ambiguous: it matches {len(found)} containers; use a longer id prefix")
        if found:
            return found[0]
    raise no_such_container(ref)


def no_such_container(ref: str) -> SwarmError:
    return not_found(f"No such container: {ref}")
