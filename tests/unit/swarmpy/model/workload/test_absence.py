"""The fate of a task by what is known about its node."""

from __future__ import annotations

import math

import pytest
from msgspec.structs import replace

from swarmpy.model.cluster.node import AbsenceCause, Node, NodeAbsence
from swarmpy.model.spec.service_spec import ServiceMode, ServiceSpec
from swarmpy.model.states import ModeKind, NodeState, TaskState
from swarmpy.model.workload.absence import JOB_WAIT_S, NETWORK_WAIT_S, SlotData, TaskFate, rule_on_task
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

SINCE = 10_000.0
WEB = Service(id="web", spec=ServiceSpec(name="web"))
JOB = replace(WEB, spec=replace(WEB.spec, mode=ServiceMode(kind=ModeKind.REPLICATED_JOB)))
ONLY = replace(WEB, spec=replace(WEB.spec, at_most_one=True))
TASK = Task(id="t", service_id="web", spec_version=1, slot=1, node_id="a", state=TaskState.RUNNING)
SILENT, NETWORK, OFF = (Node(id="a", state=NodeState.DOWN, absence=NodeAbsence(SINCE, cause)) for cause in AbsenceCause)


@pytest.mark.parametrize(
    ("service", "node", "options", "fate", "wait_s"),
    [
        (WEB, Node(id="a", state=NodeState.UNKNOWN), {}, TaskFate.UNAFFECTED, math.inf),
        (WEB, SILENT, {}, TaskFate.REPLACEABLE, math.inf),
        (WEB, NETWORK, {}, TaskFate.AWAITS_NETWORK, NETWORK_WAIT_S),
        (WEB, NETWORK, {"is_needed": True}, TaskFate.REPLACEABLE, math.inf),
        (WEB, OFF, {"data": SlotData.REQUIRED}, TaskFate.AWAITS_DATA, math.inf),
        (WEB, NETWORK, {"data": SlotData.ABANDONED}, TaskFate.LOST, math.inf),
        (JOB, NETWORK, {"is_needed": True}, TaskFate.AWAITS_RESULT, JOB_WAIT_S),
        (JOB, Node(id="a", state=NodeState.DOWN, updated_at=SINCE), {}, TaskFate.AWAITS_RESULT, JOB_WAIT_S),
        (JOB, OFF, {}, TaskFate.REPLACEABLE, math.inf),
        (JOB, None, {}, TaskFate.LOST, math.inf),
        (ONLY, NETWORK, {"is_needed": True}, TaskFate.AWAITS_CONFIRMATION, math.inf),
        (ONLY, SILENT, {"data": SlotData.ABANDONED}, TaskFate.AWAITS_CONFIRMATION, math.inf),
        (ONLY, OFF, {}, TaskFate.REPLACEABLE, math.inf),
        (ONLY, None, {}, TaskFate.LOST, math.inf),
    ],
)
def test_fate(service, node, options, fate, wait_s):
    assert rule_on_task(service, TASK, node, SINCE + 1, **options) == (fate, SINCE + wait_s)


@pytest.mark.parametrize("service", [JOB, ONLY])
def test_a_task_may_have_started_without_a_report_unless_it_is_held(service):
    assigned = replace(TASK, state=TaskState.ASSIGNED)
    assert rule_on_task(service, assigned, SILENT, SINCE).is_waiting
    assert rule_on_task(service, replace(assigned, desired_state=TaskState.READY), SILENT, SINCE).is_given_up


@pytest.mark.parametrize("now", [SINCE + JOB_WAIT_S, SINCE - 3600], ids=["on time", "after the clock was set back"])
def test_a_wait_ends(now):
    assert rule_on_task(JOB, TASK, SILENT, now).fate is TaskFate.REPLACEABLE
