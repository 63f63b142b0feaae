"""Waiting for a service container to exit."""

from __future__ import annotations

import asyncio

import pytest

from swarmpy.event_bus import EventBus
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.spec.container import Container, ContainerConfig, ContainerState
from swarmpy.model.spec.service_spec import TaskSpec
from swarmpy.worker.standalone.service_containers import wait_for_exit
from tests.support.clock import FakeClock, settle


def container(finished_at: float = 0.0, exit_code: int | None = None) -> Container:
    state = ContainerState(finished_at=finished_at, exit_code=exit_code)
    return Container(id="t1", name="web.1.t1", config=ContainerConfig(task=TaskSpec()), service_id="s", state=state)


def happening(action: str, task_id: str = "t1", **attributes: str) -> NodeEvent:
    return NodeEvent(kind="container", action=action, id=task_id, at=1.0, attributes=attributes)


@pytest.mark.parametrize("removed", [False, True])
async def test_wait_returns_the_exit_code(removed: bool) -> None:
    events = EventBus(FakeClock())
    waiting = asyncio.ensure_future(wait_for_exit(events, container(), removed=removed))
    await settle()
    events.publish(happening("die", "t2", exitCode="1"))
    events.publish(happening("die", exitCode="3"))
    await settle()
    assert waiting.done() is not removed
    events.publish(happening("destroy"))
    assert await waiting == 3


async def test_wait_returns_at_once_for_an_exited_container() -> None:
    assert await wait_for_exit(EventBus(FakeClock()), container(finished_at=5.0, exit_code=7)) == 7
