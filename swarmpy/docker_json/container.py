"""The container document returned by `GET /containers/{id}/json`."""

from __future__ import annotations

from collections.abc import Mapping

from swarmpy.docker_json.container_config import config_document, host_config
from swarmpy.docker_json.container_network import network_settings
from swarmpy.docker_json.container_summary import mount_documents, size_document
from swarmpy.docker_json.fragments import Document
from swarmpy.docker_json.timestamps import format_timestamp_or_zero
from swarmpy.model.spec.container import ACTIVE_STATUSES, Container, ContainerState, ContainerStatus, HealthState
from swarmpy.model.states import enum_name
from swarmpy.util.template.optional_fields import FreeFormMapping, OmitEmptyDocument


def container_document(container: Container, mountpoints: Mapping[str, str], driver: str = "") -> Document:
    """Return a container as `inspect` shows it.

    Args:
        mountpoints: the host path of each volume, by name.
        driver: the name of the node's storage driver.
    """
    return OmitEmptyDocument(
        {
            "Id": container.id,
            "Created": format_timestamp_or_zero(container.created_at),
            "Path": container.command[0] if container.command else "",
            "Args": list(container.command[1:]),
            "State": _state_document(container.state),
            "Image": container.image_id,
            "ResolvConfPath": "",
            "HostnamePath": "",
            "HostsPath": "",
            "LogPath": container.log_path,
            "Name": f"/{container.name}",
            "RestartCount": container.restart_count,
            "Driver": driver,
            "Platform": "linux",
            "MountLabel": "",
            "ProcessLabel": "",
            "AppArmorProfile": container.config.task.container.isolation.apparmor,
            "ExecIDs": None,
            "HostConfig": host_config(container),
            "GraphDriver": {"Name": driver, "Data": FreeFormMapping()},
            "Mounts": mount_documents(container, mountpoints),
            "Config": config_document(container),
            "NetworkSettings": network_settings(container),
            **size_document(container),
        },
        {"SizeRw": None, "SizeRootFs": None, "ExecIDs": []},
        Service={"ID": container.service_id, "Name": container.service} if container.service_id else None,
    )


def _state_document(state: ContainerState) -> Document:
    is_up = state.status in (ContainerStatus.RUNNING, ContainerStatus.PAUSED)
    return OmitEmptyDocument(
        {
            "Status": enum_name(state.status),
            "Running": state.status in ACTIVE_STATUSES,
            "Paused": state.status is ContainerStatus.PAUSED,
            "Restarting": state.status is ContainerStatus.RESTARTING,
            "OOMKilled": state.oom_killed,
            "Dead": False,
            "Pid": state.pid,
            # While the container is up, the stored exit code belongs to the previous run.
            "ExitCode": 0 if is_up else state.exit_code or 0,
            "Error": state.error,
            "StartedAt": format_timestamp_or_zero(state.started_at),
            "FinishedAt": format_timestamp_or_zero(state.finished_at),
        },
        Health=_health_document(state),
    )


def _health_document(state: ContainerState) -> Document | None:
    if state.health is HealthState.NONE:
        return None
    log = [
        {
            "Start": format_timestamp_or_zero(check.started_at),
            "End": format_timestamp_or_zero(check.ended_at),
            "ExitCode": check.exit_code,
            "Output": check.output,
        }
        for check in state.checks
    ]
    return {
        "Status": enum_name(state.health),
        "FailingStreak": state.failed_checks,
        "Log": log,
        "Output": state.health_output,
    }
