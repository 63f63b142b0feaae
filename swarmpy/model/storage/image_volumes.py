"""Image volumes: the `VOLUME` paths of a service's image, and its anonymous volumes, where they hold data. Pure.

Docker Swarm gives each task new anonymous volumes, so `image: postgres` starts empty after every restart. Here,
each replica of a service gets a named volume there instead:

    the node      has the image, and reports its task's `unnamed_data_paths`; the task waits
    the leader    adds them to `Service.image_volumes`, and their mounts to the task's version
    the node      gets the version again, and starts the task

From then on they are ordinary local volumes, with claims, moves and backups. The user's spec never has these mounts,
and they do not count when templates are compared.

Outside a stack, their names depend on the service's id, so a service that is removed and created again starts empty,
as with `docker rm` and `docker run`. Functions that return names therefore take `service_id`, which a stack's service
does not need.

The Redis 8 image saves data but has no `VOLUME`. The leader therefore adds its data path (`engine_volumes`) itself,
when a service is created or changed.
"""

import posixpath
import re
from collections.abc import Collection, Iterable
from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from swarmpy.model.spec.payloads import archives
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount, ServiceSpec, TaskSpec
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.model.states import MountType, Runtime, UpdateOrder, VolumeAffinity
from swarmpy.model.storage.engines import is_temporary, undeclared_data_paths
from swarmpy.model.storage.mounts import is_single_replica, normalize_path

MAX_IMAGE_VOLUMES: Final = 64

_OPTION: Final = "image-volume"
"""The mount option that marks a volume which swarmpy has added for an image's `VOLUME`. Users may not set it."""
_MERGE: Final = "merge"
SENT_VOLUME_OPTION: Final = {_OPTION: "sent"}
"""The options that mark the volume of a sent directory. It is added likewise, but all replicas share it."""
_SLOT_SUFFIX: Final = '{{if ne .Task.Slot "1"}}-{{.Task.Slot}}{{end}}'
_MAX_WORD_LENGTH: Final = 32
_HASH_LENGTH: Final = 8


def can_keep_volumes(spec: ServiceSpec) -> bool:
    """Return whether a service qualifies for image volumes: named volumes that are added for its image's `VOLUME`s.

    A task that overlaps with its predecessor would be a second writer to the volume, and could not get a new image's
    files. So a service with start-first updates or canaries gets no image volumes, unless it looks like a database: a
    single replica of an image that the stack does not build.
    """
    overlaps = spec.update.order is UpdateOrder.START_FIRST or spec.release.has_canary
    return (
        spec.task.runtime is Runtime.CONTAINER
        and not spec.mode.kind.is_job
        and spec.task.placement.volume_affinity is not VolumeAffinity.NONE
        and (not overlaps or _is_ready_made_replica(spec))
    )


def unnamed_data_paths(task: TaskSpec, image_volumes: Iterable[str], empty: Collection[str] = ()) -> list[str]:
    """Return the paths at which a task would write data to an anonymous volume.

    Args:
        empty: the paths from `uncovering_paths` at which the image has no files. An anonymous volume there cannot be
            meant to expose the image's files, so it counts as data.
    """
    mounts = {normalize_path(mount.target): mount for mount in task.container.mounts}
    declared = set(map(normalize_path, image_volumes))
    paths = {path for path, mount in mounts.items() if _is_anonymous(mount)}
    paths -= uncovering_paths(task).difference(empty, declared)
    paths |= declared.difference(mounts, archives(task.container))
    return sorted(path for path in paths if not is_temporary(path) and "{{" not in path)


def uncovering_paths(task: TaskSpec) -> set[str]:
    """Return the paths of the anonymous volumes that lie inside a bind mount or an uploaded directory.

    Such a volume exposes the image's own files again, as `/app/node_modules` does inside `.:/app`.
    """
    container = task.container
    binds = (normalize_path(mount.target) for mount in container.mounts if mount.type is MountType.BIND)
    covers = tuple(f"{cover}/" for cover in (*archives(container), *binds))
    paths = (normalize_path(mount.target) for mount in container.mounts if _is_anonymous(mount))
    return {path for path in paths if path.startswith(covers)}


def engine_volumes(spec: ServiceSpec) -> list[str]:
    """Return the paths that get an automatic volume because a known database saves data there without a `VOLUME`."""
    paths = undeclared_data_paths(spec) if can_keep_volumes(spec) else []
    return [path for path in unnamed_data_paths(spec.task, paths) if path in paths] if paths else []


def inherited_paths(spec: ServiceSpec, paths: Iterable[str], service_id: str = "") -> tuple[str, ...]:
    """Return the `VOLUME` paths in `paths` whose automatic volumes (image volumes) carry over to a new spec.

    A volume that the spec mounts by name is left out, because it is now an ordinary volume.
    """
    sources = {mount.source for mount in spec.task.container.mounts}
    return tuple(path for path in paths if image_volume_name(spec, path, service_id) not in sources)


def with_image_volumes(spec: ServiceSpec, paths: Iterable[str], service_id: str = "") -> ServiceSpec:
    """Return the spec with an automatic named volume at each of `paths` that has no mount or only an anonymous one."""
    task = add_image_volumes(spec.task, spec, paths, service_id)
    return spec if task is spec.task else replace(spec, task=task)


def add_image_volumes(task: TaskSpec, owner: ServiceSpec, paths: Iterable[str], service_id: str = "") -> TaskSpec:
    """Return a task template with a named volume (an image volume) for each of the image's `VOLUME` paths in `paths`.

    An anonymous volume at the same path stays in the list. The new mount follows it and takes its place.
    """
    if not paths or owner.task.placement.volume_affinity is VolumeAffinity.NONE:
        return task
    stack_label = {STACK_LABEL: owner.labels[STACK_LABEL]} if STACK_LABEL in owner.labels else {}
    mounts = {normalize_path(mount.target): mount for mount in task.container.mounts}
    option = {_OPTION: "true" if _is_ready_made_replica(owner) else _MERGE}
    added = []
    for path in sorted(set(paths).difference(archives(task.container))):
        mount = mounts.get(path, Mount(type=MountType.VOLUME, target=path))
        if _is_anonymous(mount):
            source, labels = image_volume_name(owner, path, service_id), mount.labels | stack_label
            added.append(replace(mount, source=source, labels=labels, options=mount.options | option))
    return _with_mounts(task, (*task.container.mounts, *added)) if added else task


def without_image_volumes(task: TaskSpec) -> TaskSpec:
    """Return a task template as the user declared it, without the volumes added for its image's `VOLUME` paths."""
    declared = tuple(mount for mount in task.container.mounts if not is_image_volume(mount))
    return task if len(declared) == len(task.container.mounts) else _with_mounts(task, declared)


def is_image_volume(mount: Mount) -> bool:
    return _OPTION in mount.options


def is_sent_volume(mount: Mount) -> bool:
    return mount.options.get(_OPTION) == SENT_VOLUME_OPTION[_OPTION]


def is_replica_volume(mount: Mount) -> bool:
    """Return whether a mount is an image volume of which each replica has its own."""
    return is_image_volume(mount) and not is_sent_volume(mount)


def merges_new_files(mount: Mount) -> bool:
    """Return whether the volume for a `VOLUME` path gets a new image's files even if a task has written to it.

    That is the case for an image that was built for the swarm, and for any service that is not a single replica. Such
    volumes may hold code, which must be updated even though the application writes logs and caches next to it.
    """
    return mount.options.get(_OPTION) == _MERGE


def replica_source(mount: Mount, slot: int) -> str:
    """Return a mount's source for one replica.

    Each replica has its own volumes for the image's `VOLUME` paths. From slot 2 on, the slot is added to the name.
    """
    return f"{mount.source}-{slot}" if slot > 1 and is_replica_volume(mount) else mount.source


def for_worker(task: TaskSpec, *, has_slots: bool) -> TaskSpec:
    """Return a task template with a slot placeholder in the names of the volumes for the image's `VOLUME` paths.

    Workers of every release expand that placeholder.
    """
    suffix = _SLOT_SUFFIX if has_slots else ""
    mounts = {
        normalize_path(mount.target): replace(mount, source=mount.source + suffix)
        if is_replica_volume(mount)
        else mount
        for mount in task.container.mounts
    }
    return _with_mounts(task, tuple(mounts.values()))


def for_one_replica(task: TaskSpec, slot: int) -> TaskSpec:
    """Return a task template that mounts one replica's automatic `VOLUME` volumes as ordinary named volumes."""

    def named(mount: Mount) -> Mount:
        options = {key: value for key, value in mount.options.items() if key != _OPTION}
        return replace(mount, source=replica_source(mount, slot), options=options)

    mounts = {
        normalize_path(mount.target): named(mount) for mount in task.container.mounts if not is_sent_volume(mount)
    }
    return _with_mounts(task, tuple(mounts.values()))


def image_volume_name(spec: ServiceSpec, path: str, service_id: str) -> str:
    """Return the name of the first replica's image volume at a path."""
    return volume_name(spec.labels.get(STACK_LABEL, service_id), spec.name, path)


def volume_name(stack: str, service: str, path: str) -> str:
    """Return the name of the volume for one of an image's `VOLUME` paths, such as `shop_db-data-5e0c41a7`.

    The hash distinguishes `/a/data` from `/b/data`.
    """
    word = re.sub(r"[^A-Za-z0-9]", "", posixpath.basename(path))[:_MAX_WORD_LENGTH]
    owner = f"{stack}\0{service}\0{path}"
    return f"{service}-{word}-{sha256(owner.encode()).hexdigest()[:_HASH_LENGTH]}"


def _is_ready_made_replica(spec: ServiceSpec) -> bool:
    return is_single_replica(spec) and not is_swarm_image(spec.task.container.image)


def _is_anonymous(mount: Mount) -> bool:
    return mount.type is MountType.VOLUME and not mount.source and not mount.read_only


def _with_mounts(task: TaskSpec, mounts: tuple[Mount, ...]) -> TaskSpec:
    return replace(task, container=replace(task.container, mounts=mounts))
