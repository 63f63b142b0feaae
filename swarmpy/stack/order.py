"""In which order the services of a stack come up: after those that they depend on. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter
from heapq import heappop, heappush

from swarmpy.errors import invalid
from swarmpy.model.spec import ServiceSpec


@dataclass(frozen=True)
class StackService:
    """A service of a stack: its short name and its spec.

    `after` are the short names of services to create before, `after_healthy` those of them that it waits for, and
    `after_completed` those of these that are to have ended well. `docker_env` has the environment variables that
    Docker's client reads differently, with its values.
    """

    short: str
    spec: ServiceSpec
    after: tuple[str, ...] = ()
    after_healthy: tuple[str, ...] = ()
    after_completed: tuple[str, ...] = ()
    docker_env: Mapping[str, str] = field(default_factory=dict)


def circle(after: Mapping[str, Iterable[str]]) -> tuple[str, ...]:
    """Return a chain of names each of which comes after the next, and the last after the first; () if none."""
    try:
        TopologicalSorter(after).prepare()
    except CycleError as error:
        names: list[str] = error.args[1][:0:-1]
        members = set(names)
        first = names.index(next(name for name in after if name in members))
        return (*names[first:], *names[:first])
    return ()


def in_order(services: Sequence[StackService]) -> list[StackService]:
    """Return services after those that they depend on, otherwise in the order of the file."""
    missing = [set(service.after) for service in services]
    dependents: defaultdict[str, list[int]] = defaultdict(list)
    for number, names in enumerate(missing):
        for name in names:
            dependents[name].append(number)
    ready = [number for number, names in enumerate(missing) if not names]
    ordered = []
    while ready:
        service = services[heappop(ready)]
        ordered.append(service)
        for number in dependents[service.short]:
            missing[number].remove(service.short)
            if not missing[number]:
                heappush(ready, number)
    if waiting := [service.short for service, names in zip(services, missing, strict=True) if names]:
        raise invalid(f"depends_on: these services wait for each other: {', '.join(waiting)}")
    return ordered
