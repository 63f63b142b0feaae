"""Docker's rules for the volumes that a standalone container inherits, and that are removed with it. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.docker_json.shared_memory import SHM
from swarmpy.errors import invalid
from swarmpy.model.spec.container import Container, ContainerConfig
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import MountType
from swarmpy.worker.executor.container.mounts import named_mounts, with_image_volumes
from swarmpy.worker.standalone.record import ContainerRecord


class VolumeSource(NamedTuple):
    """A container named by `--volumes-from`, and the anonymous volumes that it inherited from other containers."""

    container: Container
    inherited: Collection[str]
    read_only: bool


def parse_volumes_from(text: str) -> tuple[str, bool]:
    """Return the container of `CONTAINER[:ro|:rw]`, and whether its mounts become read-only."""
    ref, _, mode = text.partition(":")
    flags = set(mode.split(",")) - {""}
    if not ref or not flags <= {"ro", "rw", "z", "Z"} or {"ro", "rw"} <= flags:
        raise invalid(f'invalid argument "{text}" for "--volumes-from": use CONTAINER, CONTAINER:ro or CONTAINER:rw')
    return ref, "ro" in flags


def with_volumes(
    config: ContainerConfig, sources: Sequence[VolumeSource], image_volumes: Sequence[str]
) -> tuple[ContainerConfig, tuple[str, ...]]:
    """Return a new container's config with all its mounts, and the names of the anonymous volumes that it inherits.

    If several mounts have the same target, the container's own mount wins. Next comes the mount of the last
    `--volumes-from` container, and then a volume in `declared_volumes`.
    """
    container = config.task.container
    own = [mount for mount in container.mounts if mount.target not in config.declared_volumes]
    declared = [mount for mount in container.mounts if mount.target in config.declared_volumes]
    inherited = [_inherit_mount(mount, source) for source in sources for mount in source.container.mounts]
    inherited = [mount for mount in inherited if mount.type is not MountType.TMPFS]
    mounts = container.mounts
    if inherited:
        mounts = with_image_volumes((*declared, *inherited, *own), ())
    if config.volume_driver or config.volume_labels:
        image_mounts = with_image_volumes(mounts, image_volumes)[len(mounts) :]
        mounts = (*mounts, *(replace(mount, driver=config.volume_driver) for mount in image_mounts))
        mounts = tuple(
            replace(mount, labels={**mount.labels, **config.volume_labels}) if _is_anonymous(mount) else mount
            for mount in mounts
        )
    anonymous = {name for source in sources for name in _anonymous_volume_names(source)}
    names = tuple(mount.source for mount in mounts if mount in inherited and mount.source in anonymous)
    return replace(config, task=replace(config.task, container=replace(container, mounts=mounts))), names


def volumes_to_remove(record: ContainerRecord, image_volumes: Sequence[str]) -> list[str]:
    """Return the names of the volumes to delete with a container, unless another container uses them."""
    config = record.config
    requested = with_image_volumes(config.task.container.mounts, image_volumes)
    automatic = config.auto_remove or record.is_incomplete
    with_data = automatic if record.remove_volumes is None else record.remove_volumes
    names = [*record.inherited_volumes] if with_data else []
    for mount, named in zip(requested, named_mounts(record.id, requested, ()), strict=True):
        # `--ipc shareable` keeps /dev/shm in a tmpfs volume. Users do not know of that volume, so remove it even
        # without `rm -v`.
        is_shm = mount.target == SHM and mount.driver_options.get("type") == "tmpfs"
        if (_is_anonymous(mount) and (with_data or is_shm)) or (is_shm and config.host_config.ipc_of):
            names.append(named.source)
    return names


def _inherit_mount(mount: Mount, source: VolumeSource) -> Mount:
    options = {**mount.options, "nocopy": "true"} if mount.type is MountType.VOLUME else mount.options
    return replace(mount, read_only=mount.read_only or source.read_only, options=options)


def _anonymous_volume_names(source: VolumeSource) -> Iterable[str]:
    container = source.container
    requested = with_image_volumes(container.config.task.container.mounts, container.inherited.volumes)
    own = named_mounts(container.id, filter(_is_anonymous, requested), ())
    return (*source.inherited, *(mount.source for mount in own))


def _is_anonymous(mount: Mount) -> bool:
    return mount.type is MountType.VOLUME and not mount.source
