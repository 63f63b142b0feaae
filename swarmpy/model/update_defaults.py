"""Safe defaults for the update settings that a user has left out. Pure.

A spec always holds Docker's default for such a setting, and names the setting in `omitted`. The safe value is derived
whenever it is needed. So adding a volume later ends start-first by itself, and a client that drops `omitted` gets
Docker's defaults instead of a frozen copy of ours.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.endpoints import PublishMode
from swarmpy.model.network import HOST
from swarmpy.model.spec import ServiceSpec
from swarmpy.model.states import FailureAction, MountType, UpdateOrder


def with_safe_defaults(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with the safe value of each omitted setting."""
    if spec.omitted is None or spec.mode.kind.is_job:
        return spec
    update, rollback = spec.update, spec.rollback
    omitted, is_stateless = omitted_paths(spec), _is_stateless(spec)
    # A third party's newer version may have migrated its files, which the older one would then misread.
    if "update.failure_action" in omitted and (is_stateless or spec.omitted.is_image_built):
        update = replace(update, failure_action=FailureAction.ROLLBACK)
    # A service without clients may be a scheduler, which must not run twice.
    if is_stateless and _has_entry_point(spec) and not _occupies_node_ports(spec):
        if "update.order" in omitted:
            update = replace(update, order=UpdateOrder.START_FIRST)
        if "rollback.order" in omitted:  # a service that must not overlap in an update must not in a rollback either
            rollback = replace(rollback, order=update.order)
    return replace(spec, update=update, rollback=rollback)


def omitted_paths(spec: ServiceSpec) -> list[str]:
    """Return the dotted paths of the settings that a spec leaves to the swarm.

    A setting that differs from Docker's default is explicit, even if `omitted` names it.
    """
    if (omitted := spec.omitted) is None:
        return []
    update, rollback = spec.update, spec.rollback
    is_omitted = {
        "update.order": omitted.update_order and update.order is UpdateOrder.STOP_FIRST,
        "update.failure_action": omitted.update_failure_action and update.failure_action is FailureAction.PAUSE,
        "rollback.order": omitted.rollback_order and rollback.order is UpdateOrder.STOP_FIRST,
    }
    return [path for path, found in is_omitted.items() if found]


def _is_stateless(spec: ServiceSpec) -> bool:
    """Return whether the tasks can write to no volume or bind mount, including anonymous volumes and sockets."""
    return all(mount.read_only or mount.type is MountType.TMPFS for mount in spec.task.container.mounts)


def _has_entry_point(spec: ServiceSpec) -> bool:
    return bool(spec.routes) or any(port.publish and port.mode is PublishMode.INGRESS for port in spec.endpoint.ports)


def _occupies_node_ports(spec: ServiceSpec) -> bool:
    """Return whether a task uses fixed ports of its node, so that its successor cannot start next to it."""
    is_fixed = any(port.mode is PublishMode.HOST and port.published for port in spec.endpoint.ports)
    return is_fixed or any(joined.target == HOST for joined in spec.task.networks)
