"""The container list entry of `GET /containers/json`, which the CLI uses too."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from swarmpy import units
from swarmpy.docker.container_network import given_fields, network_documents, network_mode, port_rows
from swarmpy.docker.optional_fields import Sparse, UserKeyedDict
from swarmpy.docker.parts import Document
from swarmpy.docker.shared_memory import SHM, shares_memory
from swarmpy.docker.text import ago
from swarmpy.model.container import Container, ContainerState, ContainerStatus, HealthState
from swarmpy.model.spec import Mount
from swarmpy.model.states import MountType, word
from swarmpy.model.volume import LOCAL, LocalVolume


def container_summary(one: Container, now: float) -> Document:
    """Return a container's list entry; `now` is Unix time."""
    return {
        "Id": one.id,
        "Names": [f"/{one.name}"],
        "Image": one.config.task.container.image,
        "ImageID": one.image_id,
        "Command": " ".join(f"'{part}'" if " " in part else part for part in one.command),
        "Created": int(one.created_at),
        "Ports": port_rows(one),
        "Labels": labels_of(one),
        "State": word(one.state.status),
        "Status": status_text(one.state, now),
        "HostConfig": {"NetworkMode": network_mode(one)},
        "NetworkSettings": {"Networks": network_documents(one)},
        "Mounts": mount_documents(one, {}),
        **size_document(one),
    }


def labels_of(one: Container) -> dict[str, str]:
    """Return a container's labels, including those of its image."""
    return UserKeyedDict({**one.inherited.labels, **one.config.task.container.labels})


def status_text(state: ContainerState, now: float) -> str:
    """Return a container's status for display: `Up 5 seconds (healthy)`, `Exited (0) 2 minutes ago`."""
    up = f"Up {units.human_duration(max(0.0, now - state.started_at))}"
    match state.status:
        case ContainerStatus.RUNNING:
            if state.health is HealthState.NONE:
                return up
            starting = state.health is HealthState.STARTING
            return f"{up} ({'health: starting' if starting else word(state.health)})"
        case ContainerStatus.PAUSED:
            return f"{up} (Paused)"
        case ContainerStatus.RESTARTING:
            return f"Restarting ({state.exit_code or 0}) {ago(state.finished_at, now)}".rstrip()
        case ContainerStatus.EXITED:
            return f"Exited ({state.exit_code or 0}) {ago(state.finished_at, now)}".rstrip()
        case ContainerStatus.REMOVING:
            return "Removal In Progress"
    return "Created"


def mount_documents(one: Container, mountpoints: Mapping[str, str]) -> list[Document]:
    elsewhere = said_elsewhere(one)
    return [_mount(mount, mountpoints) for mount in one.mounts if mount.target not in elsewhere]


def with_drivers(one: Container, volumes: Iterable[LocalVolume]) -> Container:
    """Return the container with each volume mount's missing driver filled in from `volumes`."""
    drivers = {volume.name: volume.driver for volume in volumes}
    mounts = (replace(mount, driver=mount.driver or drivers.get(mount.source, "")) for mount in one.mounts)
    return replace(one, mounts=tuple(mounts))


def _mount(mount: Mount, mountpoints: Mapping[str, str]) -> Document:
    is_volume, is_bind = mount.type is MountType.VOLUME, mount.type is MountType.BIND
    return Sparse(
        {
            "Type": word(mount.type),
            "Source": mountpoints.get(mount.source, "") if is_volume else mount.source,
            "Destination": mount.target,
            "Mode": "",
            "RW": not mount.read_only,
            "Propagation": mount.options.get("propagation", "rprivate") if is_bind else "",
        },
        Name=mount.source if is_volume else "",
        Driver=(mount.driver or LOCAL) if is_volume else "",
    )


def said_elsewhere(one: Container) -> set[str]:
    """Return the mount targets that are omitted from mount lists: `Tmpfs` entries and a shared `/dev/shm`."""
    host = given_fields(one).fields("HostConfig")
    return {*host.pairs("Tmpfs"), *([SHM] if shares_memory(host) else [])}


def size_document(one: Container) -> Document:
    return {} if one.written_bytes is None else {"SizeRw": one.written_bytes}
