"""Errors and warnings for a change to a service with a rollout policy, given the service before the change."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.errors import precondition
from swarmpy.manager.policy.port_moves import entry_points, port_aliases, task_ports
from swarmpy.manager.policy.update_policy import rollback_target
from swarmpy.model.networking.endpoints import TargetPort
from swarmpy.model.spec.rollout import DEFAULT_ROLLOUT_POLICY
from swarmpy.model.spec.service_spec import ServiceSpec, cluster_network_ids
from swarmpy.model.states import UpdateOrder
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.services.shared_volumes import gathering_mounts
from swarmpy.model.workload.service import Service


def check_canary_endpoints(service: Service, spec: ServiceSpec) -> None:
    """Raise FAILED_PRECONDITION if an update with a canary would take the traffic from the stable tasks at once."""
    if spec.release.has_canary and (move := _endpoint_move(service, spec)):
        raise precondition(
            f"service {service.name}: a canary cannot move {move}, because the old tasks would lose their traffic "
            "before the promotion: add the new port or network in a separate update, or use `--update-canary none`"
        )


def update_warnings(service: Service | None, spec: ServiceSpec) -> list[str]:
    """Return warnings for creating a service, or updating `service`, with this spec.

    Volume warnings that already applied to the old spec are not repeated.
    """
    known = () if service is None else set(_volume_warnings(service.spec))
    warnings = [warning for warning in _volume_warnings(spec) if warning not in known]
    return warnings if service is None else [*warnings, *_traffic_warnings(service, spec)]


def rollback_warnings(service: Service, spec: ServiceSpec) -> list[str]:
    """Return a warning if restoring `spec` changes the rollout policy, on which the user may rely."""
    if service.spec.release in (spec.release, DEFAULT_ROLLOUT_POLICY):
        return []
    return ["the canary, error limits and before-update command are rolled back too: set them again if you need them"]


def promotion_warnings(service: Service) -> list[str]:
    """Return a warning if a restart or a secret rotation will wait for the user to promote a canary.

    The user may not expect a canary for such an update.
    """
    policy = service.spec.release
    if not policy.has_canary or policy.promote_after_s:
        return []
    return [f"service {service.name} has a canary: its old tasks run until `swarmpy service promote {service.name}`"]


def _endpoint_move(service: Service, spec: ServiceSpec) -> str:
    """Describe how `spec` would move clients to a port or network that the old tasks lack; "" if it would not.

    Changes to ports and DNS names apply at once, even while the new tasks wait for a hook or for a canary's promotion.
    Routes and fixed published ports are exempt, because they reach each task on the port that the task's own version
    defines.
    """
    if (spec.effective_endpoint, spec.routes, spec.task.networks) == (
        service.spec.effective_endpoint,
        service.spec.routes,
        service.spec.task.networks,
    ):
        return ""
    stable = _stable_spec(service, spec)
    old, new, aliases = task_ports(stable), task_ports(spec), port_aliases(stable, spec)
    dropped, added = old - new - set(aliases.values()), new - old - aliases.keys()
    if dropped and added:
        return f"from port {min(entry.port for entry in dropped)} to port {min(entry.port for entry in added)}"
    targets = dict(entry_points(stable))
    for name, target in _unserved_entry_points(service, spec):
        if name in targets:
            return f"from port {targets[name].port} to port {target.port}"
    left, joined = (set(cluster_network_ids(version.task.networks)) for version in (stable, spec))
    return "from one network to another" if left - joined and joined - left else ""


def _stable_spec(service: Service, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec of the old tasks, which keep serving while an update to `spec` waits for a hook or a canary."""
    if service.previous_spec is None or rollback_target(service, spec) == service.spec:
        return service.spec
    return service.previous_spec


def _unserved_entry_points(service: Service, spec: ServiceSpec) -> list[tuple[str, TargetPort]]:
    """Return the routes and published ports that the spec adds or moves, and for which no stable task has a port."""
    stable = _stable_spec(service, spec)
    served = task_ports(stable) | port_aliases(stable, spec).keys()
    return sorted(
        (
            entry_point
            for entry_point in entry_points(spec) - entry_points(service.spec)
            if entry_point[1] not in served
        ),
        key=str,
    )


def _traffic_warnings(service: Service, spec: ServiceSpec) -> Iterator[str]:
    policy, existing = spec.release, dict(entry_points(service.spec))
    if policy.before_update is not None and (move := _endpoint_move(service, spec)):
        yield f"the service moves {move} at once: requests will fail while the before-update command runs"
        return
    for name, target in _unserved_entry_points(service, spec):
        if name in existing:
            yield (
                f"{name} will fail until a new task is ready, because port {target.port} replaces several ports of "
                "the old tasks: to avoid that, first release a version that serves the new port too"
            )
        elif policy.is_blue_green and not policy.canary_weight:
            yield (
                f"{name} will fail until the promotion, because the old tasks do not have port {target.port} and "
                "the new ones get no traffic before it"
            )


def _volume_warnings(spec: ServiceSpec) -> Iterator[str]:
    is_single = spec.mode.replicas <= 1 and not spec.mode.kind.is_global
    volumes = [record.volume for record in mounts_of(spec.task).local if record.volume]
    if spec.release.before_update is not None and volumes and not is_single and not gathering_mounts(spec):
        yield f"the before-update command runs on one node, so it sees only that node's copy of volume {volumes[0]}"
    shared = mounts_of(spec.task).written
    if spec.release.has_canary and shared and is_single and spec.update.order is UpdateOrder.STOP_FIRST:
        yield (
            f"a canary and the old task will write to volume {shared[0].source} at the same time: remove the canary "
            "if the application, such as a database, needs the volume to itself"
        )
