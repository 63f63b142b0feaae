"""Resolution of references to other containers in a create request: shared namespaces, links and `VolumesFrom`."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.docker.shared_memory import SHM
from swarmpy.engine_api.call import Call
from swarmpy.engine_api.errors import ApiError
from swarmpy.model.container import ContainerConfig
from swarmpy.model.network import BRIDGE


async def with_neighbours(call: Call, config: ContainerConfig) -> ContainerConfig:
    """Return the config with its references to other containers resolved to the node's IDs."""
    config = await _with_links(call, config)
    if config.task.neighbour:
        config = config.beside(await call.find(config.task.neighbour))
    fitting = config.fitting
    if fitting.pid_of:
        fitting = replace(fitting, pid_of=await call.find(fitting.pid_of))
    if fitting.ipc_of:
        fitting = replace(fitting, ipc_of=await call.find(fitting.ipc_of))
        config = await _with_memory_of(call, config, fitting.ipc_of)
    sources = (text.partition(":") for text in config.volumes_from)
    volumes_from = [f"{await call.find(ref)}{colon}{mode}" for ref, colon, mode in sources]
    return replace(config, fitting=fitting, volumes_from=tuple(volumes_from))


async def _with_memory_of(call: Call, config: ContainerConfig, other: str) -> ContainerConfig:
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


async def _with_links(call: Call, config: ContainerConfig) -> ContainerConfig:
    """Return the config with its links on the default bridge resolved to container names."""
    networks = []
    for joined in config.task.networks:
        if joined.target == BRIDGE and joined.links:
            links = []
            for other, _, name in (link.partition(":") for link in joined.links):
                container = await call.client.containers.get(await call.find(other))
                links.append(f"{container.name}:{name}")
            joined = replace(joined, links=tuple(links))
        networks.append(joined)
    return replace(config, task=replace(config.task, networks=tuple(networks)))
