"""Which task is the primary, and which specs may have a primary check."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.model.cluster.node import Node
from swarmpy.model.deploys.required_levels import required_levels
from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    EndpointSpec,
    Healthcheck,
    PortSpec,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import EndpointMode, ModeKind, NodeState, TaskState
from swarmpy.model.validate import validate_service
from swarmpy.model.workload.primary import find_primary, lacks_primary, rank_claim
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

NODES = {"up": Node("up", state=NodeState.READY), "down": Node("down", state=NodeState.DOWN)}
CHECK = Healthcheck(test=("HTTP", ":8008/primary"))
SPEC = ServiceSpec("db", task=TaskSpec(container=ContainerSpec(image="db", primary=CHECK)))


def member(name: str, rank: int, **fields) -> Task:
    task = Task(name, "db", 1, 1, "up", state=TaskState.RUNNING, ready=True, primary_claim=rank, primary_rank=rank)
    return replace(task, **fields)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, "new"),
        ({"ready": False}, "new"),
        ({"primary_claim": 0}, "old"),
        ({"node_id": "down"}, "old"),
        ({"node_id": "removed"}, "old"),
        ({"desired_state": TaskState.SHUTDOWN}, "old"),
        ({"state": TaskState.FAILED}, "old"),
    ],
)
def test_the_latest_claim_that_still_holds_wins(fields, expected: str) -> None:
    primary = find_primary([member("old", 10), member("new", 15, **fields)], NODES.get)
    assert primary is not None and primary.id == expected


def test_a_claim_outranks_only_the_claims_that_its_node_had_seen() -> None:
    others = [member("a", 15), member("resigned", 19, primary_claim=0)]
    assert [rank_claim(seen, others, revision=22) for seen in (11, 15, 21)] == [11, 22, 22]


def test_a_service_lacks_no_primary_without_replicas_or_while_tasks_without_the_check_serve() -> None:
    service, standby = Service("db", SPEC), member("standby", 0)
    assert lacks_primary(service, [standby], NODES.get)
    assert not lacks_primary(service, [standby, member("old", 0, primary_claim=None)], NODES.get)
    assert not lacks_primary(Service("db", replace(SPEC, mode=ServiceMode(replicas=0))), [], NODES.get)


@pytest.mark.parametrize(
    ("fields", "path"),
    [
        ({"mode": ServiceMode(kind=ModeKind.REPLICATED_JOB)}, "mode.kind"),
        ({"mode": ServiceMode(kind=ModeKind.GLOBAL)}, "mode.kind"),
        ({"autoscaling": AutoscalingPolicy(idle_after_s=600)}, "autoscaling"),
        ({"release": RolloutPolicy(canary_tasks=1)}, "release.canary_tasks"),
        ({"release": RolloutPolicy(max_latency_s=1)}, "release.max_latency_s"),
        ({"endpoint": EndpointSpec(ports=(PortSpec(80, 80, mode=PublishMode.HOST),))}, "endpoint.ports[0].mode"),
        ({"endpoint": EndpointSpec(mode=EndpointMode.DNSRR)}, "endpoint.mode"),
    ],
)
def test_settings_that_need_traffic_for_several_tasks_are_refused(fields, path: str) -> None:
    assert validate_service(SPEC) == []
    problems = validate_service(replace(SPEC, **fields))
    assert [problem.path for problem in problems if "only the primary gets traffic" in problem.message] == [path]


def test_the_check_takes_no_retries() -> None:
    task = TaskSpec(container=ContainerSpec(image="db", primary=replace(CHECK, retries=3)))
    assert [problem.path for problem in validate_service(replace(SPEC, task=task))] == [
        "task.container.primary.retries"
    ]


def test_the_check_needs_a_finalized_swarm() -> None:
    assert list(required_levels(SPEC)) == [("services with --primary-*", 14)]
