"""Resolution of references to other containers in a create request: shared namespaces, links and `VolumesFrom`."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.docker_json.shared_memory import SHM
from swarmpy.engine_api.call import ApiCall
from swarmpy.engine_api.errors import ApiError
from swarmpy.model.networking.network import BRIDGE
from swarmpy.model.spec.container import ContainerConfig


async def resolve_container_refs(call: ApiCall, config: ContainerConfig) -> ContainerConfig:
    """Return the config with its references to other containers resolved to the node's IDs."""
    config = await _with_links(call, config)
    if config.task.neighbour:
        config = config.beside(await call.resolve_container(config.task.neighbour))
    settings = config.host_config
    if settings.pid_of:
        settings = replace(settings, pid_of=await call.resolve_container(settings.pid_of))
    if settings.ipc_of:
        settings = replace(settings, ipc_of=await call.resolve_container(settings.ipc_of))
        config = await _with_shared_shm(call, config, settings.ipc_of)
    sources = (text.partition(":") for text in config.volumes_from)
    volumes_from = [f"{await call.resolve_container(ref)}{colon}{mode}" for ref, colon, mode in sources]
    return replace(config, fitting=settings, volumes_from=tuple(volumes_from))


async def _with_shared_shm(call: ApiCall, config: ContainerConfig, other: str) -> ContainerConfig:
    """Return the config with the `/dev/shm` mount of the container `other`."""
    donor = await call.client.containers.get(other)
    shared = next((mount for mount in donor.mounts if mount.target == SHM), None)
    if shared is None:
        raise ApiError(
            400, f"cannot join IPC of a non-shareable container: {donor.name} (hint: use --ipc shareable for it)"
        )
    container = config.task.container
    others = tuple(mount for mount in container.mounts if mount.target != SHM)
    container = replace(container, mounts=(*others, shared))
    return replace(config, task=replace(config.task, container=container))


async def _with_links(call: ApiCall, config: ContainerConfig) -> ContainerConfig:
    """Return the config with its links on the default bridge resolved to container names."""
    networks = []
    for attachment in config.task.networks:
        if attachment.target == BRIDGE and attachment.links:
            links = []
            for other, _, name in (link.partition(":") for link in attachment.links):
                container = await call.client.containers.get(await call.resolve_container(other))
                links.append(f"{container.name}:{name}")
            attachment = replace(attachment, links=tuple(links))
        networks.append(attachment)
    return replace(config, task=replace(config.task, networks=tuple(networks)))
