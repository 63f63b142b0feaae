"""The client's wait for a drain, against a cluster whose tasks change with each poll."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.client.drain import drain
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.node import Node, NodeSpec
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

OLD = Task(id="old", service_id="s", spec_version=1, slot=1, node_id="n1", state=TaskState.RUNNING, ready=True)
STOPPED = replace(OLD, state=TaskState.SHUTDOWN, desired_state=TaskState.SHUTDOWN, ready=False)
PENDING = replace(OLD, id="new", node_id="", state=TaskState.PENDING, ready=False, pending_reason="no suitable node")
STARTING = replace(OLD, id="new", node_id="n2", ready=False)
READY = replace(STARTING, ready=True)


class Cluster:
    """Both the client and its clock: each sleep brings the next list of tasks, and the last one stays."""

    def __init__(self, *states: list[Task], node_state=NodeState.READY) -> None:
        self._states, self._now_s, self.messages = list(states), 0.0, []
        self._node = Node(id="n1", spec=NodeSpec(name="node1"), state=node_state)
        self.nodes = SimpleNamespace(get=self._get_node, update=self._update_node)
        self.services = SimpleNamespace(list=self._list_services)
        self.tasks = SimpleNamespace(list=self._list_tasks)

    async def drain(self) -> list[str]:
        return await drain(self, self, "node1", self.messages.append)

    def monotonic(self) -> float:
        return self._now_s

    now = monotonic

    async def sleep(self, delay_s: float) -> None:
        self._now_s += delay_s
        self._states = self._states[1:] or self._states

    async def _get_node(self, ref: str) -> Node:
        return self._node

    async def _update_node(self, node: Node, spec: NodeSpec) -> None:
        self._node = replace(node, spec=spec)

    async def _list_services(self):
        return [SimpleNamespace(service=Service(id="s", spec=ServiceSpec(name="db")))]

    async def _list_tasks(self, wanted) -> list[Task]:
        return [task for task in self._states[0] if not wanted.node_ids or task.node_id in wanted.node_ids]


async def test_a_drain_ends_when_the_replacement_is_ready() -> None:
    cluster = Cluster([OLD], [OLD, PENDING], [STOPPED, PENDING], [STOPPED, STARTING], [STOPPED, READY])
    assert await cluster.drain() == []
    assert cluster.messages == ["waits for db.1 to leave", "waits for db.1 to be ready"]


async def test_a_replica_without_a_node_is_reported() -> None:
    assert await Cluster([OLD], [STOPPED, PENDING]).drain() == ["db.1: no suitable node"]


async def test_a_node_that_is_down_is_not_waited_for() -> None:
    assert await Cluster([OLD, READY], node_state=NodeState.DOWN).drain() == []


async def test_a_drain_that_makes_no_progress_fails() -> None:
    with pytest.raises(SwarmError, match=r"set to drain, but the drain still waits for db\.1 to be ready"):
        await Cluster([OLD], [STOPPED, STARTING]).drain()


async def test_a_replacement_that_keeps_failing_is_reported_without_a_long_wait() -> None:
    cluster = Cluster([OLD], *([STOPPED, replace(STARTING, restarts=count)] for count in range(4)))
    with pytest.raises(SwarmError, match=r"node1 is drained, but these replicas keep failing on other nodes: db\.1"):
        await cluster.drain()
    assert cluster.monotonic() < 10


async def test_a_replacement_may_fail_before_it_becomes_ready() -> None:
    assert await Cluster([OLD], [STOPPED, replace(STARTING, restarts=2)], [STOPPED, READY]).drain() == []


async def test_a_replica_that_was_not_ready_before_is_named_and_not_waited_for() -> None:
    cluster = Cluster([replace(OLD, ready=False)], [STOPPED, STARTING])
    assert await cluster.drain() == []
    assert cluster.messages == ["waits for db.1 to leave", "does not wait for db.1, which was not ready before"]
