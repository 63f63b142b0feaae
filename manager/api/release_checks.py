"""Refusals and warnings for a change to a service with a release policy, given the service before the change."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.errors import precondition
from swarmpy.manager.policy.update_policy import rollback_target
from swarmpy.model.mounts import local_mounts, writable_mounts
from swarmpy.model.release import DEFAULT_RELEASE
from swarmpy.model.service import Service
from swarmpy.model.spec import ServiceSpec, cluster_network_ids
from swarmpy.model.states import MountType, UpdateOrder
from swarmpy.model.template import target_ports


def check_canary_endpoints(service: Service, spec: ServiceSpec) -> None:
    """Raise FAILED_PRECONDITION if an update with a canary would take the traffic from the stable tasks at once."""
    if spec.release.has_canary and (move := _endpoint_move(service, spec)):
        raise precondition(
            f"service {service.name}: a canary cannot move {move}, because the old tasks would lose their traffic "
            "before the promotion: add the new one in an update of its own, or use `--update-canary none`"
        )


def update_warnings(service: Service | None, spec: ServiceSpec) -> list[str]:
    """Return warnings for creating a service, or updating `service`, with this spec. Each is given only once."""
    known = () if service is None else set(_volume_warnings(service.spec))
    warnings = [warning for warning in _volume_warnings(spec) if warning not in known]
    if service is not None and spec.release.before_update is not None and (move := _endpoint_move(service, spec)):
        warnings.append(f"the service moves {move} at once: requests will fail while the before-update command runs")
    return warnings


def rollback_warnings(service: Service, spec: ServiceSpec) -> list[str]:
    """Return a warning if restoring `spec` changes the release policy, on which the user may rely."""
    if service.spec.release in (spec.release, DEFAULT_RELEASE):
        return []
    return ["the canary, error limits and before-update command are rolled back too: set them again if you need them"]


def promotion_warnings(service: Service) -> list[str]:
    """Return a warning if a restart or a rotation, for which no one chose a canary, will wait for the user."""
    policy = service.spec.release
    if not policy.has_canary or policy.promote_after_s:
        return []
    return [f"service {service.name} has a canary: its old tasks run until `swarmpy service promote {service.name}`"]


def _endpoint_move(service: Service, spec: ServiceSpec) -> str:
    """Describe how the spec sends clients to a port or network that the stable tasks lack; empty if it does not.

    Ports, routes and DNS names change at once: only the task template waits for a hook or a promotion.
    """
    if (spec.effective_endpoint, spec.routes, spec.task.networks) == (
        service.spec.effective_endpoint,
        service.spec.routes,
        service.spec.task.networks,
    ):
        return ""
    stable = rollback_target(service, spec)
    old, new = ({port.target for port in target_ports(one)} for one in (stable, spec))
    if old - new and new - old:
        return f"from port {min(old - new)} to port {min(new - old)}"
    targets = _entry_targets(stable)
    for entry, target in _entry_targets(spec).items():
        if entry in targets and target not in old:
            return f"from port {targets[entry]} to port {target}"
    left, joined = (set(cluster_network_ids(one.task.networks)) for one in (stable, spec))
    return "from one network to another" if left - joined and joined - left else ""


def _entry_targets(spec: ServiceSpec) -> dict[object, int]:
    """Return the target port of each route and each fixed published port."""
    targets: dict[object, int] = {route.address: route.port for route in spec.routes}
    return targets | {(port.published, port.transport): port.target for port in spec.endpoint.ports if port.published}


def _volume_warnings(spec: ServiceSpec) -> Iterator[str]:
    is_single = spec.mode.replicas <= 1 and not spec.mode.kind.is_global
    volumes = [mount.source for mount in local_mounts(spec.task) if mount.type is MountType.VOLUME]
    if spec.release.before_update is not None and volumes and not is_single:
        yield f"the before-update command runs on one node, so it sees only that node's copy of volume {volumes[0]}"
    shared = writable_mounts(spec.task)
    if spec.release.has_canary and shared and is_single and spec.update.order is UpdateOrder.STOP_FIRST:
        yield (
            f"a canary and the old task will write to volume {shared[0].source} at the same time: remove the canary "
            "if the application, such as a database, needs the volume to itself"
        )
