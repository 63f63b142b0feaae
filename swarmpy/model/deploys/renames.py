"""Recognition of a renamed service by its spec. Pure.

A stack file has no way to say "this was called db". To a deploy, a rename is a new service beside an old one.
"""

from __future__ import annotations

from swarmpy.model.placement.shared_volumes import peak_tasks
from swarmpy.model.spec.secret_variables import secret_variables
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount, ServiceSpec
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.model.states import MountType, VolumeAffinity
from swarmpy.model.storage.image_volumes import is_replica_volume, is_sent_volume
from swarmpy.model.storage.mounts import is_per_slot, is_per_task, local_mounts, normalize_path, writable_mounts


def exclusive_mounts(spec: ServiceSpec) -> list[Mount]:
    """Return the mounts that only one of the service's tasks writes to, so that a second writer could corrupt them.

    Jobs and services with the volume affinity `none` have none.
    """
    if spec.mode.kind.is_job or spec.task.placement.volume_affinity is VolumeAffinity.NONE:
        return []
    is_alone = spec.mode.kind.is_global or peak_tasks(spec) <= 1
    return [
        mount
        for mount in writable_mounts(spec.task)
        if (is_alone or is_per_slot(mount) or is_replica_volume(mount))
        and not is_per_task(mount)
        and not is_sent_volume(mount)
    ]


def contested_mounts(old: ServiceSpec, new: ServiceSpec) -> list[Mount]:
    """Return the old service's single-writer mounts (`exclusive_mounts`) to which the new service writes as well."""
    written = () if new.mode.kind.is_job else [written.source for written in writable_mounts(new.task)]
    return [mount for mount in exclusive_mounts(old) if mount.source in written and not is_per_service(mount)]


def is_taken_over(mount: Mount, old: ServiceSpec, new: ServiceSpec, *, is_same_file: bool) -> bool:
    """Return whether `new` seems to be `old` under a new name, judging by `mount`, to which both services write.

    Unrelated services often share a host's directory, such as that of logs, so a bind mount needs more evidence.

    Args:
        is_same_file: the old service has disappeared from the stack file that declares the new service.
    """
    is_same_use = has_same_command(old, new) and any(
        other.source == mount.source and is_same_path(other, mount) for other in new.task.container.mounts
    )
    if mount.type is MountType.VOLUME:
        return is_same_file or is_same_use
    return is_same_use and has_same_image(old, new)


def twin_volume(old: ServiceSpec, new: ServiceSpec) -> str:
    """Return a volume that both services write to, if they also have the same image, command and environment."""
    if not has_same_image(old, new) or _environment(old) != _environment(new):
        return ""
    volumes = (mount for mount in contested_mounts(old, new) if mount.type is MountType.VOLUME)
    return next((mount.source for mount in volumes if is_taken_over(mount, old, new, is_same_file=False)), "")


def may_be_second_copy(old: ServiceSpec, new: ServiceSpec) -> bool:
    """Return whether a new service looks like a renamed copy of an `at_most_one` service."""
    if not old.at_most_one or not has_same_image(old, new):
        return False
    return new.at_most_one or has_same_command(old, new)


def has_same_settings(first: ServiceSpec, other: ServiceSpec) -> bool:
    """Return whether two services have the same image, command and environment.

    Secrets are not compared, because their names contain the stack's name.
    """
    has_same_environment = set(first.task.container.env) == set(other.task.container.env)
    return has_same_image(first, other) and has_same_command(first, other) and has_same_environment


def _environment(spec: ServiceSpec) -> tuple[set[str], dict[str, str]]:
    container = spec.task.container
    return set(container.env), {name: reference.source for name, reference in secret_variables(container).items()}


def stack_volumes(spec: ServiceSpec) -> list[Mount]:
    """Return the mounts of local volumes whose names start with the stack's name. Renaming the stack replaces them."""
    stack = spec.labels.get(STACK_LABEL)
    return [
        mount
        for mount in local_mounts(spec.task)
        if mount.source.startswith(f"{stack}_") and STACK_LABEL in mount.labels and not mount.driver_options
    ]


def kept_volumes(spec: ServiceSpec) -> list[Mount]:
    """Return the service's mounts of local volumes whose data must not be left behind without the user's consent."""
    if spec.task.placement.volume_affinity is VolumeAffinity.PREFER:
        return []
    exclusive = exclusive_mounts(spec)
    return [mount for mount in local_mounts(spec.task) if mount.type is MountType.VOLUME and mount in exclusive]


def is_per_service(mount: Mount) -> bool:
    """Return whether a mount's source has a placeholder that gives each service a separate source."""
    return ".Service." in mount.source


def is_same_path(first: Mount, other: Mount) -> bool:
    return normalize_path(first.target) == normalize_path(other.target)


def has_same_command(spec: ServiceSpec, other: ServiceSpec) -> bool:
    first, second = spec.task.container, other.task.container
    return (first.command, first.args) == (second.command, second.args)


def has_same_image(first: ServiceSpec, other: ServiceSpec) -> bool:
    """Return whether the images of two services differ at most in tag and digest.

    All built images count as the same, because each is named after its service.
    """
    return _repository(first.task.container.image) == _repository(other.task.container.image)


def _repository(image: str) -> str:
    directory, slash, name = image.partition("@")[0].rpartition("/")
    return "" if is_swarm_image(image) else f"{directory}{slash}{name.partition(':')[0]}"
