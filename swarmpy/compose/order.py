"""Dependency ordering of a stack's services."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter
from heapq import heappop, heappush
from typing import TYPE_CHECKING, TypeVar

from msgspec.structs import replace

from swarmpy.compose.pull_policy import PullPolicy
from swarmpy.errors import invalid
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.storage.sent_directories import SentDirectory, with_sent_volumes
from swarmpy.model.workload.service import SourceRevision

if TYPE_CHECKING:  # the managers import this module too, and should not load the YAML parser
    from swarmpy.compose.files.tree import YamlNode

T = TypeVar("T")


@dataclass(frozen=True)
class StackService:
    """A service of a stack: its name in the Compose file, its spec and its dependencies.

    Attributes:
        after: the services to create before this one, by their names in the file.
        after_healthy: the services in `after` that the deploy must wait for.
        after_completed: the services in `after_healthy` that must complete successfully.
        volumes_from: the services whose mounts it has too, by their names in the file.
        is_awaited: whether another service waits for this one to complete.
        docker_env: for environment variables that the Docker CLI parses differently, the values that it would produce.
        blank_in_shell: for environment variables that the files leave blank, their values in the deployer's shell.
        node: the service's YAML node, for error locations.
        source_keys: by spec field, the Compose key that it came from, where several keys are possible.
        source: the Git commit to record with a new version of the service.
        if_too_few_nodes: the remedy with which to refuse the service if its replicas cannot all get a node.
        sent_directories, data_image: from the managers' plan; see `PlannedService`.
    """

    short: str
    spec: ServiceSpec
    after: tuple[str, ...] = ()
    after_healthy: tuple[str, ...] = ()
    after_completed: tuple[str, ...] = ()
    docker_env: Mapping[str, str] = field(default_factory=dict)
    node: YamlNode | None = field(default=None, compare=False, repr=False)
    source_keys: Mapping[str, str] = field(default_factory=dict, compare=False, repr=False)
    source: SourceRevision | None = None
    pull_policy: PullPolicy = PullPolicy.DEFAULT
    is_awaited: bool = False
    blank_in_shell: Mapping[str, str] = field(default_factory=dict, compare=False, repr=False)
    sent_directories: tuple[SentDirectory, ...] = ()
    data_image: str = ""
    volumes_from: tuple[str, ...] = ()
    if_too_few_nodes: str = ""

    @property
    def mounted_spec(self) -> ServiceSpec:
        """The spec with the volumes of its writable project directories. It is never sent."""
        task = with_sent_volumes(self.spec.task, self.spec.labels.get(STACK_LABEL, ""), self.sent_directories)
        return self.spec if task is self.spec.task else replace(self.spec, task=task)


def find_cycle(after: Mapping[T, Iterable[T]]) -> tuple[T, ...]:
    """Return the names in a dependency cycle, each depending on the next, or () if there is no cycle."""
    try:
        TopologicalSorter(after).prepare()
    except CycleError as error:
        names: list[T] = error.args[1][:0:-1]
        members = set(names)
        first = names.index(next(name for name in after if name in members))
        return (*names[first:], *names[:first])
    return ()


def all_dependencies(services: Sequence[StackService]) -> dict[str, tuple[str, ...]]:
    """Map each service's short name to its direct and indirect dependencies."""
    found: dict[str, tuple[str, ...]] = {}
    for service in sort_by_dependencies(services):
        found[service.short] = tuple(
            dict.fromkeys(name for direct in service.after for name in (*found[direct], direct))
        )
    return found


def sort_by_dependencies(services: Sequence[StackService]) -> list[StackService]:
    """Sort services so that dependencies come first, otherwise keeping the file's order."""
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
        raise invalid(f"depends_on: dependency cycle between services: {', '.join(waiting)}")
    return ordered
