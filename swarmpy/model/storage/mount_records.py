"""The description of each mount: where it comes from and lives, who shares it, and its effect on placement and backups.

Placement, moves, backups, updates, alerts and the deploy's table all read the records from `mounts_of`. For a service
with one replica and no volume affinity:

    mount                     origin     locality     sharing  holds the replica             is backed up
    db:/data                  VOLUME     STATE        ALL      yes                           yes
    db:/data:ro               VOLUME     STATE        ALL      no: READ_ONLY                 by its writer
    the image's VOLUME /data  IMAGE      STATE        REPLICA  yes                           yes
    ./site:/site              PROJECT    STATE        ALL      yes                           yes
    /srv/db:/data             NODE       NODE_PATH    ALL      once a node finds it local    yes
    a volume on NFS           VOLUME     FILE_SERVER  ALL      no: REMOTE                    no: FILE_SERVER
    /scratch                  ANONYMOUS  STATE        TASK     no: ENDS_WITH_TASK            no

A record follows from the task template alone. Only a node can tell whether a path is on its own disk, so the functions
that depend on that take the paths that are known to be local as `directories`.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

import msgspec

from swarmpy.model.spec.service_spec import Mount, ServiceSpec, TaskSpec
from swarmpy.model.states import MountType, VolumeAffinity
from swarmpy.model.storage.backup import Omission
from swarmpy.model.storage.engines import DATABASE_PATHS, SETTINGS_PATHS, is_disposable_directory, is_scratch
from swarmpy.model.storage.image_volumes import is_image_volume, is_sent_volume
from swarmpy.model.storage.mounts import (
    is_host_setting,
    is_local_device,
    is_single_replica,
    is_system_path,
    normalize_path,
    normalize_source,
)
from swarmpy.model.storage.volume import LOCAL


class Origin(enum.Enum):
    VOLUME = enum.auto()  # a volume that the spec names
    IMAGE = enum.auto()  # see `image_volumes.py`
    PROJECT = enum.auto()  # see `sent_directories.py`
    NODE = enum.auto()  # a bind mount
    ANONYMOUS = enum.auto()  # a volume without a name
    TMPFS = enum.auto()


class Locality(enum.Enum):
    STATE = enum.auto()  # the node's state directory
    NODE_PATH = enum.auto()  # any other path of the node, which may turn out to be on a file server
    DEVICE = enum.auto()
    MEMORY = enum.auto()
    FILE_SERVER = enum.auto()
    PLUGIN = enum.auto()


class Sharing(enum.Enum):
    """Which tasks on a node see the same files."""

    TASK = enum.auto()  # no other task, not even its replacement
    SLOT = enum.auto()  # the source contains `.Task.Slot`
    REPLICA = enum.auto()  # each replica has its own, without having asked for that
    TEMPLATE = enum.auto()  # the source has another placeholder, such as the service's name
    ALL = enum.auto()


class Exemption(enum.StrEnum):
    """Why a mount does not hold a replica to its node. With the last three, the replica still prefers that node."""

    ENDS_WITH_TASK = "its files end with the task"
    REMOTE = "its files are on a file server or with a plugin"
    IGNORED = "the volume affinity is none"
    READ_ONLY = "it is read-only"
    NO_DATA = "it has no lasting files"
    PREFERRED = "the volume affinity is prefer"
    REPLICATED = "the service has several replicas"
    UNCONFIRMED = "no node has found it on its own disk"


_REMOTE: Final = (Locality.FILE_SERVER, Locality.PLUGIN)
_SHAREABLE: Final = (None, Exemption.READ_ONLY, Exemption.NO_DATA)
"""A mount with one of these exemptions still runs beside the other users of its files."""
_MAX_CACHED_TEMPLATES: Final = 8192


@dataclass(frozen=True, slots=True)
class MountRecord:
    """The description of one mount.

    Attributes:
        source, target: normalized, as in claims. They may have placeholders.
        volume: the name of a named volume; otherwise empty.
        path: the node's path behind a bind mount, or behind a volume with the option `bind`; otherwise empty.
        is_written: the task can write data there. Anonymous volumes, sockets and the node's settings do not count.
        is_disposable: it has logs, caches or a system path, which lets one service's replicas spread.
        exemption: why no replica returns to its node for this mount; None if replicas do.
        omission: why no backup policy covers what the task writes there; None if one can.
    """

    mount: Mount
    source: str
    target: str
    volume: str
    path: str
    origin: Origin
    locality: Locality
    sharing: Sharing
    is_written: bool
    is_disposable: bool
    affinity: VolumeAffinity
    exemption: Exemption | None
    omission: Omission | None

    @property
    def is_on_disk(self) -> bool:
        return self.locality in (Locality.STATE, Locality.NODE_PATH, Locality.DEVICE)

    @property
    def is_remote(self) -> bool:
        return self.locality in _REMOTE

    @property
    def is_node_volume(self) -> bool:
        """Whether this is a named volume whose files are visible on only one node."""
        return bool(self.volume) and not self.is_remote

    @property
    def is_plain_volume(self) -> bool:
        """Whether this is a named volume in the node's state directory."""
        return bool(self.volume) and self.locality is Locality.STATE

    @property
    def is_slot_volume(self) -> bool:
        return bool(self.volume) and self.sharing is Sharing.SLOT

    @property
    def fixed_labels(self) -> dict[str, str]:
        """The labels that a restore gives the volume. Those with placeholders are left out, since they need a task."""
        return {key: value for key, value in self.mount.labels.items() if "{{" not in value}

    def exemption_for(self, service: ServiceSpec | None, directories: Collection[str] = ()) -> Exemption | None:
        """Return why a replica may start without this mount's data if its node fails; None if it waits for the node.

        By default, a single replica waits, since it has the only copy. With more replicas, the data is assumed to be a
        cache. Replicas and services that share a mount may also hold each other; see `services/shared_volumes.py`.

        Args:
            service: the service's current spec; None if it has none.
        """
        if self.exemption is not None or self.affinity is VolumeAffinity.REQUIRE:
            return self.exemption
        if self.affinity is VolumeAffinity.PREFER:
            return Exemption.PREFERRED
        if self.is_slot_volume or (service is not None and service.backup is not None):
            return None
        if service is None or has_disposable_data(service):  # an update is replacing this template
            return Exemption.PREFERRED
        if not is_single_replica(service):
            return Exemption.REPLICATED
        return None if self.volume or self.source in directories else Exemption.UNCONFIRMED

    def holds(self, service: ServiceSpec | None, directories: Collection[str] = ()) -> bool:
        """Return whether a replica waits for the node that has this mount's data, instead of starting elsewhere."""
        return self.exemption_for(service, directories) is None


@dataclass(frozen=True, slots=True)
class TaskMounts:
    """The records of a task template's mounts in their order, and the selections that several rules need.

    Attributes:
        written: those that the task can write data to, wherever that data is.
        local: the written ones whose data stays behind when the task changes nodes.
        followed: the local ones to whose node a replica returns.
        backed_up: the written ones that a backup policy covers, unless it excludes them.
        volumes: the named volumes by name, read-only ones too.
        shareable: by source, those that keep the task with the other users of their files, read-only ones too.
        binds: the sources of the bind mounts.

    If a source is mounted twice, `volumes` and `shareable` have its writable mount.
    """

    all: tuple[MountRecord, ...]
    written: tuple[MountRecord, ...]
    local: tuple[MountRecord, ...]
    followed: tuple[MountRecord, ...]
    backed_up: tuple[MountRecord, ...]
    volumes: Mapping[str, MountRecord]
    shareable: Mapping[str, MountRecord]
    binds: frozenset[str]

    def shareable_with(self, directories: Collection[str] = ()) -> dict[str, MountRecord]:
        """Return `shareable` without the bind mounts that are not among the local `directories`."""
        return {source: record for source, record in self.shareable.items() if record.volume or source in directories}


_cache: Final[dict[bytes, TaskMounts]] = {}


def mounts_of(task: TaskSpec) -> TaskMounts:
    """Describe the mounts of a task template. The result is cached, since the scheduler needs it for every task."""
    mounts, affinity = task.container.mounts, task.placement.volume_affinity
    key = msgspec.msgpack.encode((mounts, affinity)) if mounts else b""  # a mount is not hashable
    if (found := _cache.get(key)) is None:
        if len(_cache) >= _MAX_CACHED_TEMPLATES:
            _cache.clear()
        found = _cache[key] = _select(tuple(describe_mount(mount, affinity) for mount in mounts))
    return found


def describe_mount(mount: Mount, affinity: VolumeAffinity = VolumeAffinity.DEFAULT) -> MountRecord:
    """Return the record of one mount, in a task template with the given volume affinity."""
    source, target = normalize_source(mount.source), normalize_path(mount.target)
    origin, path = _origin(mount), _node_path(mount)
    locality, sharing = _locality(mount, path), _sharing(source, origin)
    is_bind, volume = origin is Origin.NODE, mount.source if mount.type is MountType.VOLUME else ""
    is_node_interface = is_host_setting(source) or (is_bind and source.endswith(".sock"))
    is_written = (is_bind or bool(volume)) and not mount.read_only and not is_node_interface
    is_system = is_bind and is_system_path(source)
    exemptions = {
        Exemption.ENDS_WITH_TASK: sharing is Sharing.TASK,
        Exemption.REMOTE: locality in _REMOTE,
        Exemption.IGNORED: affinity is VolumeAffinity.NONE,
        Exemption.READ_ONLY: mount.read_only,
        Exemption.NO_DATA: is_node_interface or locality is Locality.MEMORY,
    }
    return MountRecord(
        mount=mount,
        source=source,
        target=target,
        volume=volume,
        path=path,
        origin=origin,
        locality=locality,
        sharing=sharing,
        is_written=is_written,
        is_disposable=is_system or is_scratch(target) or is_disposable_directory(f"{target}/"),
        affinity=affinity,
        exemption=next((exemption for exemption, applies in exemptions.items() if applies), None),
        omission=_omission(locality, path),
    )


def database_mounts(records: Iterable[MountRecord]) -> list[MountRecord]:
    """Return the mounts that probably have a database server's data, rather than its settings or its dumps."""
    candidates = [
        record
        for record in records
        if not (is_system_path(record.source) or is_scratch(record.target) or record.target.startswith(SETTINGS_PATHS))
    ]
    return [record for record in candidates if f"{record.target}/".startswith(DATABASE_PATHS)] or candidates


def has_disposable_data(spec: ServiceSpec) -> bool:
    """Return whether a service declares that its replicas may start without their data."""
    return spec.task.placement.volume_affinity in (VolumeAffinity.PREFER, VolumeAffinity.NONE)


def _select(records: tuple[MountRecord, ...]) -> TaskMounts:
    written = tuple(record for record in records if record.is_written)
    writable_last = sorted(records, key=lambda record: not record.mount.read_only)
    shared = (record for record in writable_last if record.sharing is Sharing.ALL)
    return TaskMounts(
        all=records,
        written=written,
        local=tuple(record for record in written if record.is_on_disk),
        followed=tuple(record for record in records if record.exemption is None),
        backed_up=tuple(record for record in written if record.omission is None),
        volumes={record.volume: record for record in writable_last if record.volume},
        shareable={record.source: record for record in shared if record.exemption in _SHAREABLE},
        binds=frozenset(record.source for record in records if record.origin is Origin.NODE),
    )


def _origin(mount: Mount) -> Origin:
    if mount.type is not MountType.VOLUME:
        return Origin.NODE if mount.type is MountType.BIND else Origin.TMPFS
    if is_image_volume(mount):
        return Origin.PROJECT if is_sent_volume(mount) else Origin.IMAGE
    return Origin.VOLUME if mount.source else Origin.ANONYMOUS


def _node_path(mount: Mount) -> str:
    if mount.type is MountType.BIND:
        return normalize_path(mount.source)
    options, device = mount.driver_options.get("o", "").split(","), mount.driver_options.get("device", "")
    is_bound = mount.driver in ("", LOCAL) and device.startswith("/") and ("bind" in options or "rbind" in options)
    return normalize_path(device) if is_bound else ""


def _locality(mount: Mount, path: str) -> Locality:
    if mount.driver not in ("", LOCAL):
        return Locality.PLUGIN
    if mount.type is MountType.TMPFS:
        return Locality.MEMORY
    file_system = mount.driver_options.get("type", "")
    if not is_local_device(file_system, mount.driver_options.get("device", "/")):
        return Locality.MEMORY if file_system == "tmpfs" else Locality.FILE_SERVER
    return Locality.NODE_PATH if path else Locality.DEVICE if mount.driver_options else Locality.STATE


def _sharing(source: str, origin: Origin) -> Sharing:
    if not source or ".Task.ID" in source or ".Task.Name" in source:
        return Sharing.TASK
    if origin is Origin.IMAGE:
        return Sharing.REPLICA
    return Sharing.SLOT if ".Task.Slot" in source else Sharing.TEMPLATE if "{{" in source else Sharing.ALL


def _omission(locality: Locality, path: str) -> Omission | None:
    if locality is Locality.NODE_PATH:
        return Omission.SYSTEM_PATH if is_system_path(path) else None
    if locality is Locality.FILE_SERVER:
        return Omission.FILE_SERVER
    return None if locality is Locality.STATE else Omission.DRIVER
