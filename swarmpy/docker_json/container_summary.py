"""The container list entry of `GET /containers/json`, which the CLI uses too."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from swarmpy.docker_json.container_network import network_documents, network_mode, original_request, port_rows
from swarmpy.docker_json.fragments import Document
from swarmpy.docker_json.shared_memory import SHM, shares_memory
from swarmpy.docker_json.timestamps import format_ago
from swarmpy.model.spec.container import Container, ContainerState, ContainerStatus, HealthState
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import MountType, enum_name
from swarmpy.model.storage.volume import LOCAL, LocalVolume
from swarmpy.util import units
from swarmpy.util.template.optional_fields import FreeFormMapping, OmitEmptyDocument


def container_summary(container: Container, now: float) -> Document:
    """Return a container's list entry; `now` is Unix time."""
    return {
        "Id": container.id,
        "Names": [f"/{container.name}"],
        "Image": container.config.task.container.image,
        "ImageID": container.image_id,
        "Command": " ".join(f"'{part}'" if " " in part else part for part in container.command),
        "Created": int(container.created_at),
        "Ports": port_rows(container),
        "Labels": container_labels(container),
        "State": enum_name(container.state.status),
        "Status": format_status(container.state, now),
        "HostConfig": {"NetworkMode": network_mode(container)},
        "NetworkSettings": {"Networks": network_documents(container)},
        "Mounts": mount_documents(container, {}),
        **size_document(container),
    }


def container_labels(container: Container) -> dict[str, str]:
    """Return a container's labels, including those of its image."""
    return FreeFormMapping({**container.inherited.labels, **container.config.task.container.labels})


def format_status(state: ContainerState, now: float) -> str:
    """Return a container's status for display: `Up 5 seconds (healthy)`, `Exited (0) 2 minutes ago`."""
    up = f"Up {units.human_duration(max(0.0, now - state.started_at))}"
    match state.status:
        case ContainerStatus.RUNNING:
            if state.health is HealthState.NONE:
                return up
            starting = state.health is HealthState.STARTING
            return f"{up} ({'health: starting' if starting else enum_name(state.health)})"
        case ContainerStatus.PAUSED:
            return f"{up} (Paused)"
        case ContainerStatus.RESTARTING:
            return f"Restarting ({state.exit_code or 0}) {format_ago(state.finished_at, now)}".rstrip()
        case ContainerStatus.EXITED:
            return f"Exited ({state.exit_code or 0}) {format_ago(state.finished_at, now)}".rstrip()
        case ContainerStatus.REMOVING:
            return "Removal In Progress"
    return "Created"


def mount_documents(container: Container, mountpoints: Mapping[str, str]) -> list[Document]:
    hidden = hidden_mount_targets(container)
    return [_mount_document(mount, mountpoints) for mount in container.mounts if mount.target not in hidden]


def with_drivers(container: Container, volumes: Iterable[LocalVolume]) -> Container:
    """Return the container with each volume mount's missing driver filled in from `volumes`."""
    drivers = {volume.name: volume.driver for volume in volumes}
    mounts = (replace(mount, driver=mount.driver or drivers.get(mount.source, "")) for mount in container.mounts)
    return replace(container, mounts=tuple(mounts))


def _mount_document(mount: Mount, mountpoints: Mapping[str, str]) -> Document:
    is_volume, is_bind = mount.type is MountType.VOLUME, mount.type is MountType.BIND
    return OmitEmptyDocument(
        {
            "Type": enum_name(mount.type),
            "Source": mountpoints.get(mount.source, "") if is_volume else mount.source,
            "Destination": mount.target,
            "Mode": "",
            "RW": not mount.read_only,
            "Propagation": mount.options.get("propagation", "rprivate") if is_bind else "",
        },
        Name=mount.source if is_volume else "",
        Driver=(mount.driver or LOCAL) if is_volume else "",
    )


def hidden_mount_targets(container: Container) -> set[str]:
    """Return the mount targets that are omitted from mount lists: `Tmpfs` entries and a shared `/dev/shm`."""
    host = original_request(container).get_object("HostConfig")
    return {*host.get_string_map("Tmpfs"), *([SHM] if shares_memory(host) else [])}


def size_document(container: Container) -> Document:
    return {} if container.written_bytes is None else {"SizeRw": container.written_bytes}
