"""Refusals and warnings for changes that a canary or a hook cannot hold back, or that put volumes at risk."""

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.api.rollout_checks import check_canary_endpoints, update_warnings
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    EndpointSpec,
    Mount,
    NetworkAttachment,
    Placement,
    PortSpec,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import MountType
from swarmpy.model.workload.service import Service

CANARY = RolloutPolicy(canary_tasks=1)
HOOK = RolloutPolicy(before_update=UpdateHook(command=("migrate",)))


def web(policy, *, published=80, routed=80, networks=("front",)):
    ports = (PortSpec(target=published, published=8080), PortSpec(target=80, publish=False))
    return ServiceSpec(
        name="web",
        task=TaskSpec(networks=tuple(NetworkAttachment(target=name) for name in networks)),
        endpoint=EndpointSpec(ports=ports),
        routes=(RouteSpec(host="a.test", port=routed),),
        release=policy,
    )


STABLE = Service(id="id", spec=web(RolloutPolicy()))


@pytest.mark.parametrize("move", [{"published": 82, "routed": 82}, {"networks": ("back",)}])
def test_a_move_that_old_tasks_cannot_follow_is_refused_with_a_canary_and_reported_with_a_hook(move):
    stable = Service(id="id", spec=web(RolloutPolicy(), published=81))
    with pytest.raises(SwarmError, match="a canary cannot move from"):
        check_canary_endpoints(stable, web(CANARY, **move))
    (warning,) = update_warnings(stable, web(HOOK, **move))
    assert "requests will fail" in warning


@pytest.mark.parametrize("move", [{"published": 81}, {"routed": 81}, {"published": 81, "routed": 81}])
def test_a_route_or_published_port_may_move_with_a_canary_or_a_hook(move):
    check_canary_endpoints(STABLE, web(CANARY, **move))
    assert update_warnings(STABLE, web(HOOK, **move)) == []


def test_merging_two_ports_is_reported_for_any_update():
    stable = Service(id="id", spec=web(RolloutPolicy(), published=81))
    warnings = update_warnings(stable, web(RolloutPolicy(), published=82, routed=82))
    assert [text.partition(" will fail")[0] for text in warnings] == ["published port 8080/tcp", "route a.test"]


@pytest.mark.parametrize(("weight", "count"), [(0.0, 1), (0.1, 0)])
def test_a_route_to_a_new_port_is_reported_if_blue_green_leaves_it_without_tasks(weight, count):
    spec = web(RolloutPolicy(canary_ratio=1.0, canary_weight=weight))
    warnings = update_warnings(STABLE, replace(spec, routes=(*spec.routes, RouteSpec(host="b.test", port=90))))
    assert ["route b.test will fail until the promotion" in text for text in warnings] == [True] * count


@pytest.mark.parametrize("networks", [("front", "back"), ()])
def test_a_network_may_be_added_or_removed(networks):
    check_canary_endpoints(STABLE, web(CANARY, networks=networks))
    assert update_warnings(STABLE, web(HOOK, networks=networks)) == []


@pytest.mark.parametrize(
    ("policy", "driver", "replicas", "words"),
    [(HOOK, "", 2, "only that node's copy of volume data"), (CANARY, "nfs", 1, "write to volume data at the same")],
)
def test_a_risk_to_a_volume_is_reported_when_it_arises(policy, driver, replicas, words):
    mount = Mount(type=MountType.VOLUME, source="data", target="/data", driver=driver)
    task = TaskSpec(container=ContainerSpec(mounts=(mount,)), placement=Placement(max_replicas=1))
    spec = ServiceSpec(name="db", task=task, mode=ServiceMode(replicas=replicas), release=policy)
    (warning,) = update_warnings(None, spec)
    assert words in warning
    assert update_warnings(Service(id="id", spec=spec), spec) == []
    assert update_warnings(None, replace(spec, mode=ServiceMode(replicas=3 - replicas))) == []
