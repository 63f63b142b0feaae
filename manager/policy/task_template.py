"""Comparison of service versions by the tasks they produce, regardless of placement. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import cache
from hashlib import sha256
from typing import Final

import msgspec

from swarmpy.manager.store.tables import SERVICE_VERSIONS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.storage.image_volumes import without_image_volumes
from swarmpy.model.workload.service import Service, ServiceVersion, version_id
from swarmpy.model.workload.template import target_ports, task_template

_ENCODER: Final = msgspec.msgpack.Encoder(order="deterministic")


def find_matching_version(spec: ServiceSpec, versions: Iterable[ServiceVersion]) -> ServiceVersion | None:
    """Return the newest service version with the same task template and ports as `spec`, if any."""
    wanted = (spec.task, target_ports(spec))
    found = (version for version in versions if (without_image_volumes(version.task), version.ports) == wanted)
    return max(found, key=lambda version: version.number, default=None)


def find_rollback_version(service: Service, versions: Collection[ServiceVersion]) -> ServiceVersion | None:
    """Return the version that matches the service's `previous_spec`, which a rollback restores.

    No version may match exactly, because the target ports in `previous_spec` can change after it has been stored. In
    that case, return the earlier version with the same task and the most similar ports.
    """
    spec = service.previous_spec
    if spec is None:
        return None
    ports = set(target_ports(spec))
    earlier = (
        version
        for version in versions
        if without_image_volumes(version.task) == spec.task and version.number < service.spec_version
    )
    return find_matching_version(spec, versions) or min(
        earlier, key=lambda version: (len(ports.symmetric_difference(version.ports)), -version.number), default=None
    )


def template_key(version: ServiceVersion) -> bytes:
    """Return a digest of a service version that ignores the settings which select eligible nodes.

    An update between two versions with the same digest does not replace tasks whose nodes are still eligible.
    """
    return sha256(_ENCODER.encode((version.service_id, *task_template(version.task, version.ports)))).digest()


def template_matcher(
    view: StoreView, service_id: str, number: int, *, ignores_restarts: bool = False
) -> Callable[[int], bool]:
    """Return a function that tells whether a version of a service runs the same tasks as version `number`."""

    @cache
    def key(other: int) -> bytes | None:
        version = view.get(SERVICE_VERSIONS, version_id(service_id, other))
        if version is not None and ignores_restarts:
            task = msgspec.structs.replace(version.task, force_update=version.task.force_update - version.restarts)
            version = msgspec.structs.replace(version, task=task)
        return None if version is None else template_key(version)

    return lambda other: other == number or (key(other) is not None and key(other) == key(number))
