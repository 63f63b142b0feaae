"""Container events, in the same order as Docker's."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise

import msgspec

from swarmpy.event_bus import EventBus
from swarmpy.model.networking.network import NetworkRow
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.spec.container import ContainerConfig
from swarmpy.model.spec.service_spec import ContainerSpec, Mount, NetworkAttachment, TaskSpec
from swarmpy.model.states import MountType, TaskState
from swarmpy.model.workload.task import TaskStatus
from swarmpy.worker.assignments import TaskNetworkAttachment
from swarmpy.worker.standalone.event_feed import ContainerEventPublisher
from swarmpy.worker.standalone.events import record_change_events, task_change_events
from swarmpy.worker.standalone.lifecycle import with_next_run
from swarmpy.worker.standalone.record import ContainerRecord
from tests.support.clock import FakeClock
from tests.support.container_tasks import task

CONFIG = ContainerConfig(TaskSpec(container=ContainerSpec(image="web:1@sha256:0", labels={"a": "b"})))
CREATED = ContainerRecord("one", "web", CONFIG)


class Told(EventBus):
    """Keeps what is told."""

    def __init__(self) -> None:
        super().__init__(FakeClock(1.0))
        self.events: list[NodeEvent] = []

    def publish(self, event: NodeEvent) -> None:
        self.events.append(event)


def told(*steps: Mapping[str, object], signal: str | None = None, removes: bool = False) -> list[str]:
    """Return what is told of a container that is made and changed in these steps, and then removed.

    Args:
        signal: by which it is ended, where somebody ends it.
    """
    heard = Told()
    news = ContainerEventPublisher(heard, FakeClock(1.0))
    news.publish_record_change(None, CREATED)
    record = CREATED
    for step in steps:
        if signal is not None and record.wanted and step.get("wanted") is False:
            news.set_stop_details(record.id, signal, removes=removes)
        before = record
        record = with_next_run(record, by_user=True) if step is ANEW else msgspec.structs.replace(record, **step)
        news.publish_record_change(before, record)
    news.publish_record_change(record, None)
    return [event.action for event in heard.events if event.kind == "container"]


ANEW: Mapping[str, object] = {}
BEGUN = ({"run": 1, "wanted": True}, {"started_run": 1, "pid": 7})
ENDED = {"ended_run": 1, "pid": 0}


def test_events_for_a_normal_exit() -> None:
    assert told(*BEGUN, {**ENDED, "wanted": False, "exit_code": 3}) == ["create", "start", "die", "destroy"]


def test_stop_emits_kill_die_and_stop() -> None:
    stopped = {"wanted": False, "by_hand": True}
    assert told(*BEGUN, stopped, ENDED, signal="") == ["create", "start", "kill", "die", "stop", "destroy"]


def test_kill_and_remove_emit_no_stop_event() -> None:
    assert told(*BEGUN, {"by_hand": True}, ENDED) == ["create", "start", "die", "destroy"]
    removed = told(*BEGUN, {"wanted": False, "by_hand": True}, ENDED, signal="SIGKILL", removes=True)
    assert removed == ["create", "start", "kill", "die", "destroy"]


def test_events_for_a_restart() -> None:
    stopped = {"wanted": False, "starts_again": True}
    again = (stopped, ENDED, ANEW, {"started_run": 2})
    assert told(*BEGUN, *again, signal="")[2:] == ["kill", "die", "stop", "start", "restart", "destroy"]


def test_events_for_pause_rename_and_update() -> None:
    assert told(*BEGUN, {"paused": True}, {"paused": False}, {"name": "other"})[2:] == [
        "pause",
        "unpause",
        "rename",
        "destroy",
    ]


def test_event_attributes_identify_the_container() -> None:
    [event] = record_change_events(None, CREATED, 1.0)
    assert event.attributes == {"a": "b", "image": "web:1", "name": "web"}


def test_events_for_a_service_container_lifecycle() -> None:
    steps = (
        TaskStatus(state=TaskState.PREPARING),
        TaskStatus(state=TaskState.STARTING, pid=7),
        TaskStatus(state=TaskState.RUNNING, pid=7, ready=True),
        TaskStatus(state=TaskState.FAILED, pid=7, exit_code=3),
        None,
    )
    of_service = task("one")
    pairs = [(before, after) for before, after in pairwise(steps) if before is not None]
    events = [event for before, after in pairs for event in task_change_events(of_service, before, after, 1.0)]
    assert [event.action for event in events] == ["create", "start", "die", "destroy"]
    assert events[2].attributes["exitCode"] == "3"
    assert events[0].attributes["com.docker.swarm.service.name"] == of_service.version.name


def test_kill_event_has_the_custom_stop_signal() -> None:
    container = ContainerSpec(image="web:1", stop_signal="SIGINT")
    running = msgspec.structs.replace(
        CREATED, config=ContainerConfig(TaskSpec(container=container)), run=1, wanted=True
    )
    stopped = msgspec.structs.replace(running, wanted=False, by_hand=True)
    assert [event.attributes["signal"] for event in record_change_events(running, stopped, 1.0)] == ["2"]


def test_network_and_volume_events_accompany_start_and_die() -> None:
    lan = NetworkRow(id="n1", name="lan", subnet="10.0.0.0/24")
    spec = ContainerSpec(image="web:1", mounts=(Mount(type=MountType.VOLUME, source="data", target="/data"),))
    task = TaskSpec(container=spec, networks=(NetworkAttachment(target="n1"),))
    record = ContainerRecord(
        "one", "web", ContainerConfig(task), networks=(TaskNetworkAttachment(lan, "10.0.0.2", own=True),)
    )
    running = msgspec.structs.replace(record, run=1, started_run=1, wanted=True)
    moved = msgspec.structs.replace(running, config=ContainerConfig(TaskSpec(container=spec)), networks=())
    ended = msgspec.structs.replace(moved, ended_run=1, wanted=False)
    told = Told()
    news = ContainerEventPublisher(told, FakeClock(1.0))
    for before, after in pairwise((record, running, moved, ended)):
        news.publish_record_change(before, after)
    assert [f"{event.kind} {event.action} {event.id}" for event in told.events] == [
        "network connect n1",
        "volume mount data",
        "container start one",
        "network connect bridge",
        "network disconnect n1",
        "container die one",
        "network disconnect bridge",
        "volume unmount data",
    ]
    assert told.events[0].attributes == {"container": "one", "name": "lan", "type": "bridge"}
    assert told.events[1].attributes["read/write"] == "true"
