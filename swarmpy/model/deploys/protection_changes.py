"""The services that behave differently once the rules for data and health begin, and their opt-outs. Pure.

COMPAT(0.10.0): in a swarm with Docker's defaults, the rules begin when the upgrade from 0.8.0 is finalized.
`swarm upgrade` prints this list before that, and the issue `rules_changed` shows it afterwards.
"""

from __future__ import annotations

import enum
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.model.deploys.replaced_mounts import is_read_only_by_default
from swarmpy.model.placement.shared_volumes import SharingServices, shareable_mounts, sharing_services, stays_spread
from swarmpy.model.spec.payloads import archives
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import VolumeAffinity
from swarmpy.model.storage.image_volumes import can_keep_volumes, is_image_volume, unnamed_data_paths
from swarmpy.model.storage.mounts import local_mounts, normalize_source, requires_its_node
from swarmpy.model.storage.volume_claim import source_label
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


class OptOut(enum.StrEnum):
    """How a service keeps its old behavior."""

    FAILOVER = (
        "To let a service move without its data, set `x-swarmpy.volume_affinity: prefer` (`--volume-affinity prefer`) "
        "on each service that writes the data; that restarts no task."
    )
    HEALTH = (
        "To have every failed check kill its task, set `x-swarmpy.kill_unhealthy: true` (`--kill-unhealthy`); that "
        "restarts no task."
    )
    SENT_FILES = (
        "To keep the project's files read-only, add `:ro` to the mount; that replaces the service's tasks once."
    )


class ProtectionChange(NamedTuple):
    """One change of one service. `effect` is a sentence without its subject, which is the service."""

    service: Service
    effect: str
    opt_out: OptOut

    def __str__(self) -> str:
        return f"{self.service.name} {self.effect}"


def protection_changes(
    services: Collection[Service],
    tasks_of: Callable[[Service], Collection[Task]],
    directories_of: Callable[[Service], Collection[str]],
    sent_paths: Mapping[str, str],
) -> list[ProtectionChange]:
    """Return how the rules change the failover, health restarts and sent files of services, by service name.

    Args:
        directories_of: returns the sources of a service's bind mounts that are directories on a node's own disk.
        sent_paths: the path in its project of each file or directory that a deploy has sent, by the secret's name.
    """
    services = sorted((service for service in services if not is_helper(service.name)), key=lambda row: row.name)
    mounting = [service for service in services if service.spec.task.container.mounts]
    shared = {
        spec.name: group.volumes[0]
        for group in _groups(mounting, tasks_of, directories_of)
        if _is_tied(group)
        for spec in group.specs
    }
    changes = []
    for service in services:
        spec = service.spec
        if data := _awaited_data(service, directories_of(service), shared.get(service.name, "")):
            changes.append(ProtectionChange(service, f"waits for the node that has {data}", OptOut.FAILOVER))
        if _has_health_policy(spec):
            effect = "is restarted for a failed health check only where that can help"
            changes.append(ProtectionChange(service, effect, OptOut.HEALTH))
        if paths := ", ".join(_newly_writable_paths(service, sent_paths)):
            effect = f"gets a writable copy of the files at {paths} when a deploy next updates it"
            changes.append(ProtectionChange(service, effect, OptOut.SENT_FILES))
    return changes


def opt_outs(changes: Sequence[ProtectionChange]) -> list[OptOut]:
    return [opt_out for opt_out in OptOut if any(change.opt_out is opt_out for change in changes)]


def _awaited_data(service: Service, directories: Collection[str], shared: str) -> str:
    """Return the data whose node a service waits for; empty if there is none, or if it waits by its own settings."""
    if can_keep_volumes(service.spec):  # its anonymous volumes become named, even if no node has reported them yet
        service = replace(service, image_volumes=(*service.image_volumes, *unnamed_data_paths(service.spec.task, ())))
    spec = service.effective_spec
    mounts = [] if spec.mode.kind.is_global else local_mounts(spec.task)
    own = local_mounts(service.spec.task)
    if any(requires_its_node(spec.task, mount, has_backups=spec.backup is not None) for mount in own):
        return ""
    if mount := next((mount for mount in mounts if service.waits_for(mount, directories)), None):
        return f"its data at {mount.target}" if is_image_volume(mount) else source_label(normalize_source(mount.source))
    return shared and f"the shared {source_label(shared)}"


def _groups(
    services: Sequence[Service],
    tasks_of: Callable[[Service], Collection[Task]],
    directories_of: Callable[[Service], Collection[str]],
) -> Iterator[SharingServices]:
    """Yield the groups that share local volumes, and within each stack those that share volumes or directories."""
    yield from sharing_services([service.spec for service in services])
    stacks: defaultdict[str, list[Service]] = defaultdict(list)
    for service in (service for service in services if service.stack):
        stacks[service.stack].append(service)
    for stack in stacks.values():
        local = {path for service in stack for path in directories_of(service)}
        shared = {path for path in local if not any(stays_spread(user.spec, tasks_of(user), path) for user in stack)}
        yield from sharing_services([service.spec for service in stack], shared)


def _is_tied(group: SharingServices) -> bool:
    """Return whether a service that writes to a shared volume may not leave it behind, which holds the whole group."""
    return any(
        source in group.volumes and not mount.read_only
        for spec in group.specs
        if spec.task.placement.volume_affinity is not VolumeAffinity.PREFER
        for source, mount in shareable_mounts(spec.task, group.volumes).items()
    )


def _has_health_policy(spec: ServiceSpec) -> bool:
    """A check that only the image declares is not found, since only the nodes know about it."""
    check = spec.task.container.healthcheck
    has_check = check is not None and check.test[:1] != ("NONE",)
    return has_check and not spec.kill_unhealthy and not spec.mode.kind.is_job


def _newly_writable_paths(service: Service, sent_paths: Mapping[str, str]) -> Iterator[str]:
    """Yield the targets of the sent files that are stored as read-only, although their mount has no `:ro`."""
    for target, (part, *_) in archives(service.spec.task.container).items():
        if part.source in sent_paths and is_read_only_by_default(service.spec, target, sent_paths[part.source]):
            yield target
