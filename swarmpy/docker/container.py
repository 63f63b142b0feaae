"""The container document returned by `GET /containers/{id}/json`."""

from __future__ import annotations

from collections.abc import Mapping

from swarmpy.docker.container_config import config_document, host_config
from swarmpy.docker.container_network import (
    network_settings,
)
from swarmpy.docker.container_summary import mount_documents, size_document
from swarmpy.docker.optional_fields import Sparse, UserKeyedDict
from swarmpy.docker.parts import Document
from swarmpy.docker.text import moment
from swarmpy.model.container import GOES_ON, Container, ContainerState, ContainerStatus, HealthState
from swarmpy.model.states import word


def container_document(one: Container, mountpoints: Mapping[str, str], driver: str = "") -> Document:
    """Return a container as `inspect` shows it.

    Args:
        mountpoints: the host path of each volume, by name.
        driver: the name of the node's storage driver.
    """
    return Sparse(
        {
            "Id": one.id,
            "Created": moment(one.created_at),
            "Path": one.command[0] if one.command else "",
            "Args": list(one.command[1:]),
            "State": _state(one.state),
            "Image": one.image_id,
            "ResolvConfPath": "",
            "HostnamePath": "",
            "HostsPath": "",
            "LogPath": one.log_path,
            "Name": f"/{one.name}",
            "RestartCount": one.restart_count,
            "Driver": driver,
            "Platform": "linux",
            "MountLabel": "",
            "ProcessLabel": "",
            "AppArmorProfile": one.config.task.container.isolation.apparmor,
            "ExecIDs": None,
            "HostConfig": host_config(one),
            "GraphDriver": {"Name": driver, "Data": UserKeyedDict()},
            "Mounts": mount_documents(one, mountpoints),
            "Config": config_document(one),
            "NetworkSettings": network_settings(one),
            **size_document(one),
        },
        {"SizeRw": None, "SizeRootFs": None, "ExecIDs": []},
        Service={"ID": one.service_id, "Name": one.service} if one.service_id else None,
    )


def _state(state: ContainerState) -> Document:
    is_up = state.status in (ContainerStatus.RUNNING, ContainerStatus.PAUSED)
    return Sparse(
        {
            "Status": word(state.status),
            "Running": state.status in GOES_ON,
            "Paused": state.status is ContainerStatus.PAUSED,
            "Restarting": state.status is ContainerStatus.RESTARTING,
            "OOMKilled": state.oom_killed,
            "Dead": False,
            "Pid": state.pid,
            # While the container is up, the stored exit code belongs to the previous run.
            "ExitCode": 0 if is_up else state.exit_code or 0,
            "Error": state.error,
            "StartedAt": moment(state.started_at),
            "FinishedAt": moment(state.finished_at),
        },
        Health=_health(state),
    )


def _health(state: ContainerState) -> Document | None:
    if state.health is HealthState.NONE:
        return None
    log = [
        {"Start": moment(one.started_at), "End": moment(one.ended_at), "ExitCode": one.exit_code, "Output": one.output}
        for one in state.checks
    ]
    return {
        "Status": word(state.health),
        "FailingStreak": state.failed_checks,
        "Log": log,
        "Output": state.health_output,
    }
