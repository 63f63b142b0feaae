"""Service updates under the `services` profile, which may change only the image, replicas and `ForceUpdate`."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from swarmpy.docker.fields import Fields
from swarmpy.docker.own_fields import with_own_fields
from swarmpy.docker.service import spec_document
from swarmpy.docker.service_request import asked_service
from swarmpy.engine_api.visible import SERVICE_SPEC
from swarmpy.model.spec import ServiceSpec


def narrow_update(body: Fields, before: ServiceSpec) -> ServiceSpec | None:
    """Return the updated spec, or None if the request changes anything that the profile does not allow.

    Clients send back what they were shown, so masked values and fields that Docker's API types omit count as unchanged.
    """
    rest = {key: value for key, value in spec_document(before).items() if not body.has(key)}
    whole = Fields({**rest, **body.document})
    asked = with_own_fields(asked_service(whole), before, whole)
    allowed = with_allowed_changes(before, asked)
    real = spec_document(allowed)
    return allowed if _is_unchanged(spec_document(asked), real, SERVICE_SPEC(real)) else None


def with_allowed_changes(before: ServiceSpec, asked: ServiceSpec) -> ServiceSpec:
    """Return `before` with the image, the replicas and `ForceUpdate` of `asked`."""
    container = replace(before.task.container, image=asked.task.container.image)
    return replace(
        before,
        task=replace(before.task, container=container, force_update=asked.task.force_update),
        mode=replace(before.mode, replicas=asked.mode.replicas),
    )


def _is_unchanged(asked: Any, real: Any, shown: Any) -> bool:
    """Return whether every part of a document is either what is stored or what the socket shows for it."""
    if isinstance(asked, dict) and isinstance(real, dict) and isinstance(shown, dict):
        return asked.keys() == real.keys() and all(
            _is_unchanged(asked[k], real[k], shown.get(k, real[k])) for k in real
        )
    if isinstance(asked, list) and isinstance(real, list) and isinstance(shown, list):
        return len(asked) == len(real) and all(map(_is_unchanged, asked, real, shown))
    return asked in (real, shown)
