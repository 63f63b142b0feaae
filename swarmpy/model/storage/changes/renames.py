"""Recognition of a renamed service by its spec. Pure.

A stack file has no way to say "this was called db". To a deploy, a rename is a new service beside an old one.
"""

from __future__ import annotations

from swarmpy.model.spec.secret_variables import secret_variables
from swarmpy.model.spec.service_spec import Mount, ServiceSpec
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.model.states import VolumeAffinity
from swarmpy.model.storage.mount_records import (
    MountRecord,
    Origin,
    Sharing,
    describe_mount,
    has_disposable_data,
    mounts_of,
)
from swarmpy.model.storage.services.shared_volumes import peak_tasks


def exclusive_mounts(spec: ServiceSpec) -> list[MountRecord]:
    """Return the mounts that only one of the service's tasks writes to, so that a second writer could corrupt them.

    Jobs and services with the volume affinity `none` have none.
    """
    if spec.mode.kind.is_job or spec.task.placement.volume_affinity is VolumeAffinity.NONE:
        return []
    is_alone = spec.mode.kind.is_global or peak_tasks(spec) <= 1
    return [
        record
        for record in mounts_of(spec.task).written
        if record.sharing is not Sharing.TASK and record.origin is not Origin.PROJECT
        if is_alone or record.is_slot_volume or record.sharing is Sharing.REPLICA
    ]


def contested_mounts(old: ServiceSpec, new: ServiceSpec) -> list[Mount]:
    """Return the old service's single-writer mounts (`exclusive_mounts`) to which the new service writes as well."""
    written = () if new.mode.kind.is_job else [record.source for record in mounts_of(new.task).written]
    contested = (record.mount for record in exclusive_mounts(old) if record.source in written)
    return [mount for mount in contested if not is_per_service(mount)]


def is_taken_over(mount: Mount, old: ServiceSpec, new: ServiceSpec, *, is_same_file: bool) -> bool:
    """Return whether `new` seems to be `old` under a new name, judging by `mount`, to which both services write.

    Unrelated services often share a host's directory, such as that of logs, so a bind mount needs more evidence.

    Args:
        is_same_file: the old service has disappeared from the stack file that declares the new service.
    """
    record, uses = describe_mount(mount), [(other.source, other.target) for other in mounts_of(new.task).all]
    is_same_use = has_same_command(old, new) and (record.source, record.target) in uses
    if record.volume:
        return is_same_file or is_same_use
    return is_same_use and has_same_image(old, new)


def twin_volume(old: ServiceSpec, new: ServiceSpec) -> str:
    """Return a volume that both services write to, if they also have the same image, command and environment."""
    if not has_same_image(old, new) or _environment(old) != _environment(new):
        return ""
    volumes = (mount for mount in contested_mounts(old, new) if describe_mount(mount).volume)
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


def kept_volumes(spec: ServiceSpec) -> list[MountRecord]:
    """Return the service's mounts of local volumes whose data must not be left behind without the user's consent."""
    exclusive = () if has_disposable_data(spec) else exclusive_mounts(spec)
    return [record for record in exclusive if record.volume and record.exemption is None]


def is_per_service(mount: Mount) -> bool:
    """Return whether a mount's source has a placeholder that gives each service a separate source."""
    return ".Service." in mount.source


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
