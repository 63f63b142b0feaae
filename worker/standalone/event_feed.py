"""Publishes the events of this node's containers, with those of their networks and volumes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from swarmpy.event_bus import EventBus
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.spec.container import Container, HealthState
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.workload.task import TaskStatus
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.standalone.events import (
    DEFAULT_STOP_DETAILS,
    NO_NETWORKS,
    Networks,
    StopDetails,
    connected_networks,
    health_change_events,
    network_change_events,
    record_change_events,
    task_change_events,
    user_action_event,
    volume_mount_events,
    volume_unmount_events,
)
from swarmpy.worker.standalone.record import ContainerRecord

_START_ACTION: Final = "start"
_DIE_ACTION: Final = "die"
MountResolver = Callable[[str, Iterable[Mount]], tuple[Mount, ...]]


def _configured_mounts(_container_id: str, requested: Iterable[Mount]) -> tuple[Mount, ...]:
    return tuple(requested)


class ContainerEventPublisher:
    """Publishes events for record changes, task status changes and user actions. Its state is in memory only."""

    def __init__(self, events: EventBus, clock: Clock, mounts: MountResolver = _configured_mounts) -> None:
        """
        Args:
            mounts: given a container's id and configured mounts, adds those for its image's `VOLUME` paths.
        """
        self.events = events
        self._clock = clock
        self._mounts = mounts
        self._stop_details: dict[str, StopDetails] = {}

    def set_stop_details(self, container_id: str, signal: str, *, removes: bool = False) -> None:
        """Record how a container is about to be stopped, for the events that follow."""
        self._stop_details[container_id] = StopDetails(signal, removes)

    def publish_record_change(self, before: ContainerRecord | None, after: ContainerRecord | None) -> None:
        """Publish the events implied by a change to a container's record."""
        record = after or before
        assert record is not None, "before and after cannot both be None"
        if before is not None and after is not None and after.run > before.run:
            self._stop_details[record.id] = StopDetails(restarts=before.starts_again)
        stop_details = self._stop_details.get(record.id, DEFAULT_STOP_DETAILS)
        requested = record.config.task.container.mounts
        self._publish(
            record.id,
            requested,
            record_change_events(before, after, self._clock.now(), stop_details),
            _record_networks(after or record),
        )
        if before is not None and after is not None and before.is_running and after.is_running:
            self._publish_all(
                network_change_events(record.id, _record_networks(before), _record_networks(after), self._clock.now())
            )
        if after is None:
            self._stop_details.pop(record.id, None)

    def publish_task_change(self, task: Assignment, before: TaskStatus, after: TaskStatus | None) -> None:
        """Publish the events implied by a status change of a service container."""
        spec = task.version.task
        networks = connected_networks(spec.networks, task.networks)
        self._publish(
            task.id, spec.container.mounts, task_change_events(task, before, after, self._clock.now()), networks
        )

    def publish_health_change(self, task: Assignment, health: HealthState) -> None:
        self._publish_all(health_change_events(task, health, self._clock.now()))

    def publish_action(self, container: Container, action: str, **attributes: str) -> None:
        """Publish an event for a user action on a container."""
        self.events.publish(user_action_event(container, action, self._clock.now(), **attributes))

    def _publish(
        self, container_id: str, requested: Iterable[Mount], container_events: Iterable[NodeEvent], networks: Networks
    ) -> None:
        """Publish container events, adding network and volume events before `start` and after `die`."""
        for event in container_events:
            if event.action == _START_ACTION:
                self._publish_all(network_change_events(container_id, NO_NETWORKS, networks, event.at))
                self._publish_all(volume_mount_events(container_id, self._mounts(container_id, requested), event.at))
            self.events.publish(event)
            if event.action == _DIE_ACTION:
                self._publish_all(network_change_events(container_id, networks, NO_NETWORKS, event.at))
                self._publish_all(volume_unmount_events(container_id, self._mounts(container_id, requested), event.at))

    def _publish_all(self, events: Iterator[NodeEvent]) -> None:
        for event in events:
            self.events.publish(event)


def _record_networks(record: ContainerRecord) -> Networks:
    return connected_networks(record.config.task.networks, record.networks)
