"""The replica count of autoscaled services for Docker's clients, which know only `Spec.Mode.Replicated.Replicas`.

They wait until that many tasks run, so it must show the count in force. They also send it back with every update.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.manual_scaling import manual_scaling_problem
from swarmpy.model.service import Service
from swarmpy.model.spec import ServiceSpec


def with_replicas_in_force(service: Service) -> Service:
    """Return the service with the autoscaler's count in its spec, for display."""
    if service.spec.autoscaling is None:
        return service
    return replace(service, spec=_with_replicas(service.spec, service.desired_replicas))


def keep_autoscaled_replicas(service: Service, spec: ServiceSpec, read_version: int) -> tuple[ServiceSpec, list[str]]:
    """Return a requested spec without a count that only echoes the autoscaler's, and a warning if one is ignored.

    Args:
        read_version: the version of the service that the client read.
    """
    if service.spec.autoscaling is None or spec.autoscaling is None:
        return spec, []
    kept, replicas = _with_replicas(spec, service.spec.mode.replicas), spec.mode.replicas
    may_have_been_idle = service.scales_to_zero and read_version < service.version
    if replicas == service.desired_replicas or (may_have_been_idle and not replicas):
        return kept, []
    problem = manual_scaling_problem(service.spec, spec)
    return (kept, [f"the replica count {replicas} was ignored: {problem}"]) if problem else (spec, [])


def _with_replicas(spec: ServiceSpec, replicas: int) -> ServiceSpec:
    return replace(spec, mode=replace(spec.mode, replicas=replicas))
