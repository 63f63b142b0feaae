"""The DNS name of a service's canaries."""

import pytest
from msgspec.structs import replace

from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.worker.dataplane.dns.scope import make_view
from swarmpy.worker.dataplane.dns.view import DnsMissReason, HostDnsView
from tests.support.dataplane import port, task
from tests.support.name_resolution import DnsHarness, neighbour, network, service_on_networks

OLD, NEW = (f"{name:0<25}" for name in ("old", "new"))
CANARY = replace(task(NEW, "id-web", (80, 40002), slot=1, address="127.0.0.3"), canary=True)
UPDATE = EndpointsUpdate(
    revision=1,
    complete=True,
    services=(service_on_networks("web", {"net1": "10.1.0.2"}, port("http=8080:80")),),
    backends=(task(OLD, "id-web", (80, 40001), slot=1),),
    canary_backends=(replace(CANARY, standby=True),),
    networks=(network(1),),
    neighbours=(neighbour(OLD, "web", "10.1.0.11"), neighbour(NEW, "web", "10.1.0.12", node="n-127.0.0.3")),
)


def find(world, name, *networks):
    return make_view(world.zone, frozenset(networks)).find(name.split("."))


@pytest.mark.parametrize(
    ("networks", "old", "new"), [(["net1"], "10.1.0.11", "10.1.0.12"), ([], "127.0.0.2", "127.0.0.3")]
)
def test_the_name_follows_a_canary_from_standby_to_promotion(networks, old, new):
    world = DnsHarness(DnsHarness(UPDATE).table.snapshot())
    assert find(world, "canary.web", *networks).addresses == (new,)
    assert find(world, "tasks.web", *networks).addresses == find(world, "1.web", *networks).addresses == (old,)

    assert "web" in world.apply(EndpointsUpdate(revision=2, canary_backends=(CANARY,)))
    assert set(find(world, "tasks.web", *networks).addresses) == {old, new}

    assert "web" in world.apply(EndpointsUpdate(revision=3, backends=(replace(CANARY, canary=False),)))
    assert find(world, "canary.web", *networks) is DnsMissReason.NO_SUCH_NAME


def test_the_srv_record_of_a_canary_on_standby_points_to_it():
    world = DnsHarness(UPDATE)
    (record,) = HostDnsView(world.zone, local=True).find_in_zone(("_http", "_tcp", "canary", "web")).srv_targets()
    assert (record.port, find(world, ".".join(record.target)).addresses) == (40002, ("127.0.0.3",))


def test_a_stacks_service_named_canary_keeps_its_name():
    world = DnsHarness(UPDATE)
    other = service_on_networks("web_canary", {"net1": "10.1.0.3"}, stack="web")
    world.apply(EndpointsUpdate(revision=2, services=(other,)))
    assert find(world, "canary.web", "net1").addresses == ("10.1.0.3",)
    assert make_view(world.zone, frozenset(), "web").find(("canary", "web")).service == "web_canary"
