"""Service updates under the `services` profile, which may change only the image, replicas and `ForceUpdate`."""

from __future__ import annotations

from typing import Any, Final

from swarmpy.docker_json.extension_fields import preserve_extension_fields
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.service import spec_document
from swarmpy.docker_json.service_request import parse_service_request
from swarmpy.engine_api.redaction import SERVICE_SPEC_VIEW
from swarmpy.model.allowlist.changes import with_fields
from swarmpy.model.spec import ServiceSpec

_ALLOWED_CHANGES: Final = ("task.container.image", "task.force_update", "mode.replicas")


def restricted_update(body: JsonObject, before: ServiceSpec) -> ServiceSpec | None:
    """Return the updated spec, or None if the request changes anything that the profile does not allow.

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
    """Return whether every part of a document is either what is stored or what the socket shows for it."""
    if isinstance(requested, dict) and isinstance(real, dict) and isinstance(shown, dict):
        return requested.keys() == real.keys() and all(
            _is_unchanged(requested[k], real[k], shown.get(k, real[k])) for k in real
        )
    if isinstance(requested, list) and isinstance(real, list) and isinstance(shown, list):
        return len(requested) == len(real) and all(map(_is_unchanged, requested, real, shown))
    return requested in (real, shown)
