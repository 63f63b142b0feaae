"""Semantic comparison of service specs, to avoid updates that would replace tasks for no reason.

The Docker CLI sorts environment variables and ports, normalizes image and capability names, and adds its own labels. A
service that it deployed, or one adopted from Docker, must not count as changed because of that.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.model.cluster.constraints import normalize_constraint
from swarmpy.model.deploys.port_rules import ADOPTED_PORTS_LABEL
from swarmpy.model.spec.kernel import capability_name
from swarmpy.model.spec.service_spec import (
    IMAGE_LABEL,
    STACK_LABEL,
    ContainerSpec,
    FileDefaults,
    FileReference,
    NetworkAttachment,
    ServiceMode,
    ServiceSpec,
)
from swarmpy.model.storage.engines import DATABASE_LABEL
from swarmpy.model.storage.services.shared_volumes import GROUP_LABEL, LOCAL_PATHS_LABEL, START_NODES_LABEL
from swarmpy.registry.reference import parse_reference

_HINT_LABELS: Final = (
    IMAGE_LABEL,
    DATABASE_LABEL,
    GROUP_LABEL,
    LOCAL_PATHS_LABEL,
    START_NODES_LABEL,
    ADOPTED_PORTS_LABEL,
)


def are_equivalent(spec: ServiceSpec, other: ServiceSpec) -> bool:
    """Return whether two specs are equal after normalization.

    The `omitted` field is ignored if either spec lacks it. Such a spec comes from an older client or swarm, which is no
    reason to update the service.
    """
    if spec.omitted is None or other.omitted is None:
        spec, other = replace(spec, omitted=None), replace(other, omitted=None)
    return spec == other or normalize_spec(spec) == normalize_spec(other)


def normalize_spec(spec: ServiceSpec) -> ServiceSpec:
    """Return the canonical form of a spec, in which equivalent specs compare equal."""
    task = spec.task
    placement = replace(task.placement, constraints=tuple(map(normalize_constraint, task.placement.constraints)))
    networks = tuple(sorted(map(_normalize_attachment, task.networks), key=lambda attachment: attachment.target))
    # What a deploy merely records is no reason for an update, and none of it is a reason to run a job again.
    defaults = replace(spec.file_defaults, replicas=None, is_image_held=False)
    return replace(
        spec.with_file_defaults(FileDefaults() if spec.mode.is_one_off else defaults),
        labels={name: value for name, value in spec.labels.items() if name not in _HINT_LABELS},
        task=replace(task, container=_normalize_container(task.container), placement=placement, networks=networks),
        mode=_normalize_mode(spec.mode),
        update=replace(spec.update, is_said=False),
        rollback=replace(spec.rollback, is_said=False),
        endpoint=replace(spec.endpoint, ports=tuple(sorted(spec.endpoint.ports, key=repr))),
        routes=tuple(sorted(spec.routes, key=lambda route: route.address)),
    )


def _normalize_container(container: ContainerSpec) -> ContainerSpec:
    return replace(
        container,
        image=normalize_image(container.image),
        env=tuple(sorted(container.env)),
        labels={name: value for name, value in container.labels.items() if name != STACK_LABEL},
        cap_add=_normalize_capabilities(container.cap_add),
        cap_drop=_normalize_capabilities(container.cap_drop),
        ulimits=tuple(sorted(container.ulimits, key=lambda limit: limit.name)),
        secrets=_normalize_files(container.secrets),
        configs=_normalize_files(container.configs),
    )


def normalize_image(name: str) -> str:
    with contextlib.suppress(SwarmError):
        return str(parse_reference(name))
    return name


def _normalize_capabilities(names: Iterable[str]) -> tuple[str, ...]:
    return tuple(sorted({capability_name(name) or name for name in names}))


def _normalize_files(references: Iterable[FileReference]) -> tuple[FileReference, ...]:
    named = (replace(reference, target=reference.target or reference.source) for reference in references)
    return tuple(sorted(named, key=lambda reference: (reference.source, reference.target)))


def _normalize_attachment(attachment: NetworkAttachment) -> NetworkAttachment:
    return replace(attachment, aliases=tuple(sorted(set(attachment.aliases))))


def _normalize_mode(mode: ServiceMode) -> ServiceMode:
    """Normalize a job mode: a concurrency limit equal to the total completions means no limit."""
    return replace(mode, max_concurrent=0) if mode.max_concurrent == mode.total_completions else mode
