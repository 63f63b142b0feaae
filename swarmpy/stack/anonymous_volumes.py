"""Anonymous volumes that outlive their task, as they outlive a container that Compose recreates. No I/O.

Docker Swarm gives each task new anonymous volumes, so `image: postgres` starts empty after every restart. A deploy
therefore mounts a named volume in their place. Its name follows from the service and the path, by which the next
deploy recognizes it.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterable
from hashlib import sha256
from typing import Final

import msgspec

from swarmpy.model.mounts import normalize_path
from swarmpy.model.payloads import archives
from swarmpy.model.spec import STACK_LABEL, Mount, ServiceSpec
from swarmpy.model.states import ModeKind, MountType, Runtime, VolumeAffinity
from swarmpy.model.swarm_image import is_swarm_image

_MAX_WORD_LENGTH: Final = 32
_HASH_LENGTH: Final = 8


def can_keep_volumes(spec: ServiceSpec) -> bool:
    """Return whether a service's anonymous volumes may get names.

    Several replicas would share the volume. In an image that the stack builds, it would hide the files of later builds.
    """
    task = spec.task
    return (
        task.runtime is Runtime.CONTAINER
        and spec.mode.kind is ModeKind.REPLICATED
        and spec.mode.replicas <= 1
        and spec.autoscaling is None
        and task.placement.volume_affinity is not VolumeAffinity.NONE
        and not is_swarm_image(task.container.image)
    )


def anonymous_paths(spec: ServiceSpec, image_volumes: Iterable[str]) -> set[str]:
    """Return the paths of a task's writable anonymous volumes: the spec's, and the image's without another mount."""
    mounts = {normalize_path(mount.target): mount for mount in spec.task.container.mounts}
    own = {path for path, mount in mounts.items() if _is_anonymous(mount)}
    return own | (set(map(normalize_path, image_volumes)) - mounts.keys() - archives(spec.task.container).keys())


def discarded_paths(spec: ServiceSpec, image_volumes: Iterable[str]) -> list[str]:
    """Return the anonymous volumes of a built image that may hold data.

    One inside the project's mounted files only uncovers the image's own files, as `/app/node_modules` does.
    """
    container = spec.task.container
    if spec.mode.kind.is_job or spec.task.placement.volume_affinity is VolumeAffinity.NONE:
        return []
    covers = [
        *archives(container),
        *(normalize_path(one.target) for one in container.mounts if one.type is MountType.BIND),
    ]
    paths = anonymous_paths(spec, image_volumes)
    return sorted(path for path in paths if not any(path.startswith(f"{cover}/") for cover in covers))


def kept_paths(spec: ServiceSpec) -> set[str]:
    """Return the paths at which `keep_volumes` has mounted a volume."""
    paths = ((normalize_path(mount.target), mount.source) for mount in spec.task.container.mounts)
    return {path for path, source in paths if source == _volume_name(spec, path)}


def keep_volumes(spec: ServiceSpec, paths: Collection[str]) -> ServiceSpec:
    """Return the spec with a named volume at each of `paths` that has no mount, or an anonymous volume."""
    mounts = {normalize_path(mount.target): mount for mount in spec.task.container.mounts}
    labels = {STACK_LABEL: spec.labels[STACK_LABEL]}
    for path in sorted(anonymous_paths(spec, paths).intersection(paths)):
        mount = mounts.get(path, Mount(type=MountType.VOLUME, target=path))
        mounts[path] = msgspec.structs.replace(mount, source=_volume_name(spec, path), labels=labels)
    container = msgspec.structs.replace(spec.task.container, mounts=tuple(mounts.values()))
    return msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, container=container))


def _volume_name(spec: ServiceSpec, path: str) -> str:
    """Return a name such as `shop_db-data-5e0c41a7`. The hash tells `/a/data` from `/b/data`."""
    word = re.sub(r"[^A-Za-z0-9]", "", posixpath.basename(path))[:_MAX_WORD_LENGTH]
    owner = f"{spec.labels.get(STACK_LABEL)}\0{spec.name}\0{path}"
    return f"{spec.name}-{word}-{sha256(owner.encode()).hexdigest()[:_HASH_LENGTH]}"


def _is_anonymous(mount: Mount) -> bool:
    return mount.type is MountType.VOLUME and not mount.source and not mount.read_only
