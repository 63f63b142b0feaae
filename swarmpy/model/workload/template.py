"""Task template comparison, which decides whether an update must replace a service's tasks."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from swarmpy.model.cluster.constraints import SERVICE, parse, spread_key
from swarmpy.model.networking.endpoints import PublishMode, ServicePort, Transport
from swarmpy.model.spec.payloads import READ_ONLY_ARCHIVE
from swarmpy.model.spec.service_spec import FileReference, Mount, Placement, ServiceSpec, TaskSpec
from swarmpy.model.storage.image_volumes import without_image_volumes
from swarmpy.model.storage.volume import OWNER_LABEL

Template = tuple[TaskSpec, set[tuple[object, ...]]]


def task_template(task: TaskSpec, ports: Iterable[ServicePort]) -> Template:
    """Return the parts of a service whose change replaces all its tasks.

    Placement rules about a task's own node are left out, because a task can stay if its node meets them. Rules about
    how tasks are spread are included, as in Docker, because they take effect only when tasks are placed.

    Args:
        ports: as `target_ports` returns them.
    """
    port_keys = {
        (port.target, port.transport, *((port.published, port.address) if port.mode is PublishMode.HOST else ()))
        for port in ports
    }
    distribution = Placement(
        constraints=tuple(sorted(text for text in task.placement.constraints if parse(text).key == SERVICE)),
        preferences=tuple(filter(spread_key, task.placement.preferences)),
        max_replicas=task.placement.max_replicas,
        strategy=task.placement.strategy,
    )
    mounts = map(without_owner, without_image_volumes(task).container.mounts)
    secrets = map(_as_read_only, task.container.secrets)
    container = msgspec.structs.replace(task.container, mounts=tuple(mounts), secrets=tuple(secrets))
    return msgspec.structs.replace(task, placement=distribution, container=container), port_keys


def lasting_template(spec: ServiceSpec) -> Template:
    """Return the task template without the fields that a forced restart or a new secret or config version changes.

    Such a change continues an update that is in progress, and does not count as a different update.
    """
    replace, container = msgspec.structs.replace, spec.task.container
    secrets, configs = (
        tuple(replace(reference, payload="") for reference in references)
        for references in (container.secrets, container.configs)
    )
    task = replace(spec.task, force_update=0, container=replace(container, secrets=secrets, configs=configs))
    return task_template(task, target_ports(spec))


def _as_read_only(reference: FileReference) -> FileReference:
    """Return the reference with its mode set to read-only, if it refers to an archive of uploaded project files.

    Releases of swarmpy differ in the mode that they store for the same archive. If that counted as a change of the
    task template, the first deploy after an upgrade would restart the service, which may be a database.

    A user who adds or removes `:ro` on the bind mount still gets new tasks, because the secrets that hold the archive
    then have other names.
    """
    return msgspec.structs.replace(reference, mode=READ_ONLY_ARCHIVE) if reference.archive_part else reference


def without_owner(mount: Mount) -> Mount:
    """Return a mount without `OWNER_LABEL`.

    The label is added when a user with the deployer role deploys a stack file, but not when an admin does, so it must
    not count as a change.
    """
    if OWNER_LABEL not in mount.labels:
        return mount
    return msgspec.structs.replace(
        mount, labels={key: value for key, value in mount.labels.items() if key != OWNER_LABEL}
    )


def target_ports(spec: ServiceSpec, more_tcp_ports: Iterable[int] = ()) -> tuple[ServicePort, ...]:
    """Return the host ports that each task needs: all host-mode ports, and one for each remaining target port.

    A target published in host mode needs no second port, because the load balancers use that one too.
    """
    on_host = {
        ServicePort(
            target=port.target,
            transport=port.transport,
            published=port.published,
            mode=PublishMode.HOST,
            address=port.address,
        )
        for port in spec.endpoint.ports
        if port.publish and port.mode is PublishMode.HOST
    }
    served = {(port.target, port.transport) for port in on_host}
    targets = {(port.target, port.transport) for port in spec.effective_endpoint.ports}
    targets.update((port, Transport.TCP) for port in more_tcp_ports)
    others = (ServicePort(target=target, transport=transport) for target, transport in targets - served)
    return tuple(sorted((*on_host, *others), key=_port_sort_key))


def _port_sort_key(port: ServicePort) -> tuple[int, Transport, int, str]:
    return port.target, port.transport, port.published, port.address
