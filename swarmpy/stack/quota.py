"""A deploy's steps checked against a quota, in the order in which the managers would check them. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from swarmpy.model.access import Quota
from swarmpy.model.node import Node
from swarmpy.model.quota import CountedService, QuotaViolation, check_quota, counted
from swarmpy.model.service import Service
from swarmpy.stack.plan import DeployAction, DeployStep


def check_steps(
    quota: Quota, steps: Sequence[DeployStep], existing: Sequence[Service], nodes: Sequence[Node]
) -> Iterator[QuotaViolation]:
    """Yield the violations of each step, as if those before it had been accepted."""
    services = {service.name: counted(service) for service in existing}
    for step in steps:
        after = dict(services)
        if step.action is DeployAction.REMOVE:
            del after[step.name]
        elif step.spec is not None and step.action is not DeployAction.KEEP:
            current = services.get(step.name)
            after[step.name] = CountedService(step.spec) if current is None else current.updated(step.spec)
            yield from check_quota(quota, services, after, nodes)
        services = after
