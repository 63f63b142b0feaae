"""Tests of the issues about clocks."""

from __future__ import annotations

import pytest

from swarmpy.manager.alerts.clocks import with_client_clock_issue
from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.store.tables import NODES
from swarmpy.model.cluster.node import ManagerStatus, Node, NodeSpec
from tests.support.store import put, running_store


@pytest.fixture
async def view():
    async with running_store() as store:
        leader = Node("a", NodeSpec(name="a"), manager=ManagerStatus(leader=True))
        await put(store, NODES, leader, Node("b", NodeSpec(name="b")), Node("c", NodeSpec(name="c")))
        yield store.view()


@pytest.mark.parametrize(
    ("offsets_s", "expected"),
    [
        ({"a": 0, "b": 20, "c": -20}, []),
        ({"a": 0, "b": -7200}, ["node b has a clock that is 2 hours behind the leader's"]),
        ({"a": 0, "b": -7200, "c": -7200}, ["node a has a clock that is 2 hours ahead of the other nodes'"]),
    ],
)
async def test_the_minority_is_wrong(view, offsets_s, expected):
    issues = find_issues(Observations(view, 0.0, clock_offsets=offsets_s)).issues
    assert [issue.summary for issue in issues if issue.condition == "clock_wrong"] == expected


async def test_leader_is_compared_with_the_client_and_reported_once(view):
    assert with_client_clock_issue(view, [], 0.0, 9000.0) == with_client_clock_issue(view, [], 8900.0, 9000.0) == []
    (issue,) = with_client_clock_issue(view, [], 1800.0, 9000.0)
    assert issue.summary == "node a has a clock that is 2 hours ahead of this machine's"
    assert with_client_clock_issue(view, [issue], 1800.0, 9000.0) == [issue]
