"""Derivation of Docker-compatible events (same names and order) from container state changes. Pure.

A container that starts, exits or changes networks also causes network and volume events.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from swarmpy.linux.signals import parse_signal
from swarmpy.model.networking.network import BRIDGE, NONE, PREDEFINED
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.spec.container import Container, HealthState
from swarmpy.model.spec.service_spec import Mount, NetworkAttachment
from swarmpy.model.states import MountType, Runtime, enum_name
from swarmpy.model.storage.volume import LOCAL
from swarmpy.model.workload.task import TaskStatus
from swarmpy.registry.names import without_digest
from swarmpy.worker.assignments import Assignment, TaskNetworkAttachment, swarm_labels
from swarmpy.worker.standalone.lifecycle import EXIT_UNKNOWN
from swarmpy.worker.standalone.record import ContainerRecord

Networks = Mapping[str, Mapping[str, str]]
"""Name and type of each network a container is connected to, by network id."""
NO_NETWORKS: Final[Networks] = {}


@dataclass(frozen=True, slots=True)
class StopDetails:
    """Details of a container's stop that its events need, but that its stored record lacks.

    `signal` is the stop signal, empty for the container's default. `removes` and `restarts` say whether the stop is
    part of a removal or of a user-requested restart.
    """

    signal: str = ""
    removes: bool = False
    restarts: bool = False


DEFAULT_STOP_DETAILS: Final = StopDetails()


def record_change_events(
    before: ContainerRecord | None,
    after: ContainerRecord | None,
    at: float,
    stop_details: StopDetails = DEFAULT_STOP_DETAILS,
) -> Iterator[NodeEvent]:
    """Yield the events between two versions of a record. `before` is None on creation, `after` on removal."""
    record = after or before
    assert record is not None, "before and after cannot both be None"
    container = record.config.task.container
    attributes = {**container.labels, "image": without_digest(container.image), "name": record.name}
    for action, extra in _record_actions(before, after, stop_details):
        yield NodeEvent(kind="container", action=action, id=record.id, at=at, attributes={**attributes, **extra})


def user_action_event(container: Container, action: str, at: float, **extra: str) -> NodeEvent:
    """Return the event for a user action that does not change the container's record."""
    spec = container.config.task.container
    attributes = {**spec.labels, "image": without_digest(spec.image), "name": container.name, **extra}
    return NodeEvent(kind="container", action=action, id=container.id, at=at, attributes=attributes)


def _record_actions(
    before: ContainerRecord | None, after: ContainerRecord | None, stop_details: StopDetails
) -> Iterator[tuple[str, dict[str, str]]]:
    if before is None or after is None:
        yield ("create" if before is None else "destroy"), {}
        return
    if before.is_live and after.is_live and before.wanted and not after.wanted:
        yield (
            "kill",
            {"signal": str(parse_signal(stop_details.signal)) if stop_details.signal else stop_signal_number(after)},
        )
    if after.started_run > before.started_run:
        yield "start", {}
        if stop_details.restarts:
            yield "restart", {}
    if after.ended_run > before.ended_run and after.ended_run == after.started_run:
        if after.oom_killed:
            yield "oom", {}
        duration_s = max(0.0, after.finished_at - after.started_at)
        yield "die", {"exitCode": str(after.exit_code or 0), "execDuration": str(int(duration_s))}
        if not before.wanted and not stop_details.removes:  # no `stop` event if it exited on its own or was killed
            yield "stop", {}
    if before.paused is not after.paused and after.is_running:
        yield ("pause" if after.paused else "unpause"), {}
    if before.name != after.name:
        yield "rename", {"oldName": f"/{before.name}"}
    if before.config.restart != after.config.restart or before.config.task.limits != after.config.task.limits:
        yield "update", {}


def task_change_events(
    task: Assignment, before: TaskStatus, after: TaskStatus | None, at: float
) -> Iterator[NodeEvent]:
    """Yield the container events between two statuses of a service task. `after` is None on removal."""
    if task.version.task.runtime is Runtime.CONTAINER:
        for action, extra in _task_actions(before, after):
            yield NodeEvent(
                kind="container", action=action, id=task.id, at=at, attributes={**_task_attributes(task), **extra}
            )


def health_change_events(task: Assignment, health: HealthState, at: float) -> Iterator[NodeEvent]:
    """Yield the `health_status` event for a standalone or service container whose health has changed."""
    if task.version.task.runtime is Runtime.CONTAINER:
        action = f"health_status: {enum_name(health)}"
        yield NodeEvent(kind="container", action=action, id=task.id, at=at, attributes=_task_attributes(task))


def _task_attributes(task: Assignment) -> dict[str, str]:
    container = task.version.task.container
    labels = container.labels if task.local else {**container.labels, **swarm_labels(task)}
    return {**labels, "image": without_digest(container.image), "name": task.name}


def _task_actions(before: TaskStatus, after: TaskStatus | None) -> Iterator[tuple[str, dict[str, str]]]:
    if after is None:
        if before.pid or before.local_restarts:
            yield "destroy", {}
        return
    if after.pid and not before.pid:
        if after.local_restarts is None:
            yield "create", {}
        yield "start", {}
    if before.pid and not after.pid and (last := after.local_restarts) is not None:
        yield "die", {"exitCode": str(EXIT_UNKNOWN if last.exit_code is None else last.exit_code)}
    if after.pid and after.state.is_stopped and not before.state.is_stopped:
        yield "die", {"exitCode": str(EXIT_UNKNOWN if after.exit_code is None else after.exit_code)}


def stop_signal_number(record: ContainerRecord) -> str:
    """Return the number of the container's configured stop signal, SIGTERM by default."""
    return str(parse_signal(record.config.task.container.stop_signal or "SIGTERM"))


def connected_networks(
    requested: Iterable[NetworkAttachment], attachments: Iterable[TaskNetworkAttachment]
) -> Networks:
    """Return the networks a container is connected to while it runs.

    Args:
        requested: the configured networks, by id or by predefined name.
        attachments: the networks on which it has an address.
    """
    targets = [attachment.target for attachment in requested] or [BRIDGE]
    modes = {name: {"name": name, "type": "null" if name == NONE else name} for name in targets if name in PREDEFINED}
    others = {
        attachment.row.id: {
            "name": attachment.row.name,
            "type": "bridge" if attachment.own or attachment.row.local else "overlay",
        }
        for attachment in attachments
    }
    return {**others, **modes}


def network_change_events(container_id: str, before: Networks, after: Networks, at: float) -> Iterator[NodeEvent]:
    """Yield the `connect` and `disconnect` events for a change in a container's networks."""
    for action, here, there in (("connect", after, before), ("disconnect", before, after)):
        for network_id, details in here.items():
            if network_id not in there:
                attributes = {"container": container_id, **details}
                yield NodeEvent(kind="network", action=action, id=network_id, at=at, attributes=attributes)


def volume_mount_events(container_id: str, mounts: Iterable[Mount], at: float) -> Iterator[NodeEvent]:
    """Yield a `mount` event for each volume of a starting container."""
    for mount in _volume_mounts(mounts):
        details = {
            "container": container_id,
            "destination": mount.target,
            "driver": mount.driver or LOCAL,
            "propagation": "",
            "read/write": "false" if mount.read_only else "true",
        }
        yield NodeEvent(kind="volume", action="mount", id=mount.source, at=at, attributes=details)


def volume_unmount_events(container_id: str, mounts: Iterable[Mount], at: float) -> Iterator[NodeEvent]:
    """Yield an `unmount` event for each volume of an exited container."""
    for mount in _volume_mounts(mounts):
        details = {"container": container_id, "driver": mount.driver or LOCAL}
        yield NodeEvent(kind="volume", action="unmount", id=mount.source, at=at, attributes=details)


def _volume_mounts(mounts: Iterable[Mount]) -> Iterator[Mount]:
    return (mount for mount in mounts if mount.type is MountType.VOLUME)
