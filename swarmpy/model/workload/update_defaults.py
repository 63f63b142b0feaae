"""Safe defaults for the update settings that a user has left out. Pure.

A spec always holds Docker's default for such a setting, and names the setting in `omitted`. The safe value is never
stored, but derived whenever it is needed. So a service that later gets a volume automatically stops using the
start-first order. And if a client drops `omitted`, the service gets Docker's defaults instead of a stale copy of ours.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.networking.network import HOST
from swarmpy.model.spec.service_spec import ServiceSpec, UpdateConfig
from swarmpy.model.states import FailureAction, UpdateOrder
from swarmpy.model.storage.backup_scope import moves_as_dump
from swarmpy.model.storage.engines import DATABASE_LABEL, database_versions, is_scratch, server_engine
from swarmpy.model.storage.image_volumes import uncovering_paths
from swarmpy.model.storage.mount_records import MountRecord, Origin, mounts_of
from swarmpy.model.storage.mounts import is_host_setting


def with_safe_defaults(spec: ServiceSpec, *, has_clients: bool) -> ServiceSpec:
    """Return the spec with the safe value of each omitted setting.

    Args:
        has_clients: the service gets requests even if the spec has no route or published port.
    """
    if spec.omitted is None or spec.mode.kind.is_job:
        return spec
    update, rollback = spec.update, spec.rollback
    omitted = omitted_paths(spec)
    if "update.failure_action" in omitted:  # `safe_update_policy` may override this
        update = replace(update, failure_action=FailureAction.ROLLBACK)
    # Use start-first only for a service with a route or a published port. Any other service may be a job scheduler, of
    # which two copies must not run at once.
    if (
        _is_stateless(spec)
        and (has_clients or _has_entry_point(spec))
        and not (spec.at_most_one or occupies_node_ports(spec))
    ):
        if "update.order" in omitted:
            update = replace(update, order=UpdateOrder.START_FIRST)
        # Copy the update's order: if tasks must not overlap in an update, they must not in a rollback either.
        if "rollback.order" in omitted:
            rollback = replace(rollback, order=update.order)
    return replace(spec, update=update, rollback=rollback)


def safe_update_policy(previous: ServiceSpec | None, spec: ServiceSpec, *, has_clients: bool) -> UpdateConfig:
    """Return the safe settings for the update from `previous` to `spec`."""
    update = with_safe_defaults(spec, has_clients=has_clients).update
    if previous is not None and moves_as_dump(previous, spec):  # no member of a new cluster is ready without the others
        update = replace(update, parallelism=0, order=UpdateOrder.STOP_FIRST)
    if previous is not None and has_new_image_for_data(previous, spec) and _has_default_for_data(spec):
        return replace(update, failure_action=FailureAction.PAUSE)
    return update


def pauses_for_new_image(spec: ServiceSpec) -> bool:
    """Return whether a failed update to a new image pauses by default, since the image may have migrated the data."""
    return _has_default_for_data(spec) and (not _is_built(spec) or DATABASE_LABEL in spec.labels)


def has_new_image_for_data(old_spec: ServiceSpec, new_spec: ServiceSpec) -> bool:
    """Return whether an update changes third-party software: a pulled image, or the database in a locally built image.

    The new software may migrate the data that it can access, which the old software would then misread.
    """
    if old_spec.task.container.image == new_spec.task.container.image:
        return False
    return not _is_built(new_spec) or database_versions(old_spec) != database_versions(new_spec)


def is_database(spec: ServiceSpec) -> bool:
    """Return whether a service probably runs a well-known database server. It may still write to other services."""
    container = spec.task.container
    # A service with its own command and no volume may be running the client, which a database image also contains.
    return server_engine(spec) is not None and (not _is_stateless(spec) or not (container.command or container.args))


def omitted_paths(spec: ServiceSpec) -> list[str]:
    """Return the dotted paths of the settings that the user left out, for which the swarm chooses a default.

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


def _has_default_for_data(spec: ServiceSpec) -> bool:
    return "update.failure_action" in omitted_paths(spec) and not _is_stateless(spec)


def _is_built(spec: ServiceSpec) -> bool:
    return spec.omitted is not None and spec.omitted.is_image_built


def _is_stateless(spec: ServiceSpec) -> bool:
    """Return whether the tasks have no writable bind mount (not even a socket) and no writable volume for data."""
    return not any(_has_state(spec, record) for record in mounts_of(spec.task).all if not record.mount.read_only)


def _has_state(spec: ServiceSpec, record: MountRecord) -> bool:
    if record.origin is Origin.ANONYMOUS:
        return not (is_scratch(record.target) or record.target in uncovering_paths(spec.task))
    if record.origin is Origin.IMAGE:
        # Tasks that overlap can append to the same logs, whereas BIND, for example, keeps its zones in /var/cache.
        return not f"{record.target}/".startswith("/var/log/")
    return record.origin is not Origin.TMPFS and not is_host_setting(record.source)


def _has_entry_point(spec: ServiceSpec) -> bool:
    return bool(spec.routes) or any(port.publish and port.mode is PublishMode.INGRESS for port in spec.endpoint.ports)


def occupies_node_ports(spec: ServiceSpec) -> bool:
    """Return whether a task uses fixed ports of its node, so that its successor cannot start next to it."""
    is_fixed = any(port.mode is PublishMode.HOST and port.published for port in spec.endpoint.ports)
    return is_fixed or any(joined.target == HOST for joined in spec.task.networks)
