"""Decoding of the containerd events that end-to-end tests cannot rely on."""

from __future__ import annotations

from swarmpy.worker.containerd.api import events_pb2, task_events_pb2
from swarmpy.worker.containerd.events import decode_event
from swarmpy.worker.containerd.types import TaskDelete


def test_the_deletion_of_a_task_is_decoded():
    envelope = events_pb2.Envelope(topic="/tasks/delete")
    envelope.event.Pack(task_events_pb2.TaskDelete(container_id="web", id="web", pid=12, exit_status=7))
    assert decode_event(envelope) == TaskDelete("web", "", 12, 7, 0.0)
