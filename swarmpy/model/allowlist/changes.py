"""Allow-lists for updates: the fields in which a new spec may differ from the stored one."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, TypeVar

import msgspec

from swarmpy.model.spec.payloads import unpinned
from swarmpy.model.spec.service_spec import ServiceSpec

S = TypeVar("S", bound=msgspec.Struct)

SCALING_FIELDS: Final = ("mode.replicas", "mode.total_completions", "autoscaling", "task.force_update")
"""The fields that scaling and restarting change. They do not affect what a task runs or what it can reach."""


def with_fields(before: S, requested: S, paths: Iterable[str]) -> S:
    """Return `before` with the values that `requested` has at the dotted field `paths`."""
    for path in paths:
        name, _, rest = path.partition(".")
        value = getattr(requested, name)
        if rest:
            value = with_fields(getattr(before, name), value, (rest,))
        before = msgspec.structs.replace(before, **{name: value})
    return before


def differs_only_in(before: ServiceSpec, after: ServiceSpec, paths: Iterable[str]) -> bool:
    """Return whether two specs are equal apart from the dotted field `paths`."""
    return with_fields(before, after, paths) == after


def is_scaling(before: ServiceSpec, after: ServiceSpec) -> bool:
    """Return whether an update at most scales or restarts a service.

    Every update of a job picks the latest versions of its secrets and configs, so those do not count as a change.
    """
    if before.mode.kind.is_job:
        before, after = _without_payloads(before), _without_payloads(after)
    return differs_only_in(before, after, SCALING_FIELDS)


def _without_payloads(spec: ServiceSpec) -> ServiceSpec:
    replace, container = msgspec.structs.replace, spec.task.container

    secrets, configs = (tuple(map(unpinned, references)) for references in (container.secrets, container.configs))
    container = replace(container, secrets=secrets, configs=configs)
    return replace(spec, task=replace(spec.task, container=container))
