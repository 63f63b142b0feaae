"""Adjustments to the service updates of Docker's clients, which always send the whole spec back.

These clients know only `Spec.Mode.Replicated.Replicas` and wait until that many tasks run, so an autoscaled service
must show the autoscaler's current count in that field. On a socket with the `services` access profile, an update may
change only the image, replicas and `ForceUpdate`.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from swarmpy.docker_json.extension_fields import preserve_extension_fields
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.service import spec_document
from swarmpy.docker_json.service_request import parse_service_request
from swarmpy.engine_api.redaction import SERVICE_SPEC_VIEW
from swarmpy.model.allowlist.changes import with_fields
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.manual_scaling import manual_scaling_problem
from swarmpy.model.workload.service import Service

_ALLOWED_CHANGES: Final = ("task.container.image", "task.force_update", "mode.replicas")


def with_replicas_in_force(service: Service) -> Service:
    """Return the service with the autoscaler's count in its spec, for display."""
    if service.spec.autoscaling is None:
        return service
    return replace(service, spec=_with_replicas(service.spec, service.desired_replicas))


def keep_autoscaled_replicas(service: Service, spec: ServiceSpec, read_version: int) -> tuple[ServiceSpec, list[str]]:
    """Return the spec to store for an update of an autoscaled service, and a warning if its replica count is ignored.

    Clients send back the count that they were shown, which is the autoscaler's. That must not replace the stored count.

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


def restricted_update(body: JsonObject, before: ServiceSpec) -> ServiceSpec | None:
    """Return the updated spec, or None if the request changes more than the image, replicas and `ForceUpdate`.

    Clients send back what they were shown, so masked values and fields that Docker's API types omit count as unchanged.
    """
    rest = {key: value for key, value in spec_document(before).items() if not body.has(key)}
    merged = JsonObject({**rest, **body.document})
    requested = preserve_extension_fields(parse_service_request(merged), before, merged)
    allowed = with_allowed_changes(before, requested)
    real = spec_document(allowed)
    return allowed if _is_unchanged(spec_document(requested), real, SERVICE_SPEC_VIEW(real)) else None


def with_allowed_changes(before: ServiceSpec, requested: ServiceSpec) -> ServiceSpec:
    """Return `before` with the image, the replicas and `ForceUpdate` of `requested`."""
    return with_fields(before, requested, _ALLOWED_CHANGES)


def _is_unchanged(requested: Any, real: Any, shown: Any) -> bool:
    """Return whether each part of `requested` equals the stored value (`real`) or its redacted form (`shown`)."""
    if isinstance(requested, dict) and isinstance(real, dict) and isinstance(shown, dict):
        return requested.keys() == real.keys() and all(
            _is_unchanged(requested[k], real[k], shown.get(k, real[k])) for k in real
        )
    if isinstance(requested, list) and isinstance(real, list) and isinstance(shown, list):
        return len(requested) == len(real) and all(map(_is_unchanged, requested, real, shown))
    return requested in (real, shown)
