"""Tests of planning a task's network interfaces."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.docker_json.identifiers import to_docker_id
from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.network import NetworkRow
from swarmpy.model.spec.service_spec import NetworkAttachment, PortSpec
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.worker.assignments import Assignment, TaskNetworkAttachment
from swarmpy.worker.network.wiring import DNS_PORT, RESOLVER_PORT, plan_rewiring, plan_wiring
from tests.support.dispatcher import service_version

FRONT = NetworkRow(id="front", subnet="10.0.1.0/24", vni=7)
BACK = NetworkRow(id="back", subnet="10.0.2.0/24", vni=8, internal=True)


def version(*targets: str, ports: tuple[int, ...] = (), dns: tuple[str, ...] = ()) -> ServiceVersion:
    made = service_version(name="web", dns=dns)
    joined = tuple(NetworkAttachment(target=target) for target in targets)
    task = msgspec.structs.replace(made.task, networks=joined)
    return msgspec.structs.replace(made, task=task, ports=tuple(PortSpec(target=port) for port in ports))


def assigned(made: ServiceVersion, *rows: NetworkRow) -> Assignment:
    given = tuple(TaskNetworkAttachment(row=row, address=row.subnet.replace("0/24", "5")) for row in rows)
    return Assignment(id="t1", service_id="s1", slot=1, version=made, networks=given)


def test_networks_come_in_spec_order_with_egress_last() -> None:
    found = plan_wiring(assigned(version("back", "front"), FRONT, BACK))
    assert [(link.row.id, link.address, link.inner) for link in found.links] == [
        ("back", "10.0.2.5", "eth0"),
        ("front", "10.0.1.5", "eth1"),
    ]
    assert (found.way_out, found.enclosed, found.networks) == ("eth2", False, ("back", "front"))


def test_task_without_networks_has_only_an_egress_link() -> None:
    for targets in ((), ("bridge",)):
        found = plan_wiring(assigned(version(*targets)))
        assert (found.links, found.way_out, found.enclosed) == ((), "eth0", False)


def test_network_none_has_no_links_or_dns() -> None:
    found = plan_wiring(assigned(version("none")))
    assert (found.links, found.way_out, found.name_port) == ((), "", 0)


def test_task_on_only_internal_networks_has_no_outbound_access() -> None:
    assert plan_wiring(assigned(version("back"), BACK)).enclosed
    assert not plan_wiring(assigned(version("back", "bridge"), BACK)).enclosed
    assert not plan_wiring(assigned(version("back", "front"), BACK, FRONT)).enclosed


def test_port_53_is_left_to_the_task_whether_or_not_it_is_published() -> None:
    assert plan_wiring(assigned(version("front"), FRONT)).name_port == RESOLVER_PORT
    assert plan_wiring(assigned(version("front", ports=(DNS_PORT,)), FRONT)).name_port == RESOLVER_PORT


def test_running_task_keeps_the_port_of_its_dns_server() -> None:
    wanted = plan_wiring(assigned(version("front"), FRONT))
    assert plan_rewiring(msgspec.structs.replace(wanted, name_port=DNS_PORT), wanted).name_port == DNS_PORT


def test_the_user_s_name_servers_are_kept() -> None:
    assert plan_wiring(assigned(version("front", dns=("9.9.9.9",)), FRONT)).servers == ("9.9.9.9",)


def test_a_network_without_an_address_is_refused_by_name() -> None:
    with pytest.raises(SwarmError, match="no address on the network front") as raised:
        plan_wiring(assigned(version("front")))
    assert raised.value.code is Code.FAILED_PRECONDITION


def test_new_links_take_free_names_and_the_others_keep_theirs() -> None:
    first = plan_wiring(assigned(version("front"), FRONT))
    both = plan_rewiring(first, plan_wiring(assigned(version("back", "front"), BACK, FRONT)))
    assert [(link.row.id, link.inner) for link in both.links] == [("back", "eth2"), ("front", "eth0")]
    assert both.way_out == first.way_out == "eth1"
    last = plan_rewiring(both, plan_wiring(assigned(version("back"), BACK)))
    assert ([link.inner for link in last.links], last.enclosed) == (["eth2"], True)
    assert plan_rewiring(last, plan_wiring(assigned(version("back"), BACK))) == last


def test_leaving_the_last_internal_network_grants_no_egress() -> None:
    inside = plan_wiring(assigned(version("back"), BACK))
    alone = plan_rewiring(inside, plan_wiring(assigned(version())))
    assert (alone.links, alone.enclosed) == ((), True)
    assert not plan_rewiring(inside, plan_wiring(assigned(version("front"), FRONT))).enclosed
    assert not plan_rewiring(plan_wiring(assigned(version("front"), FRONT)), plan_wiring(assigned(version()))).enclosed


def test_container_has_dns_names_on_local_networks() -> None:
    joined = (
        NetworkAttachment(target="front", aliases=("www",), links=("db:Store",), mac_address="02:42:0a:00:00:05"),
        NetworkAttachment(target="back"),
    )
    made = version("front", "back")
    made = msgspec.structs.replace(made, task=msgspec.structs.replace(made.task, networks=joined))
    given = (
        TaskNetworkAttachment(row=FRONT, address="10.0.1.5", own=True),
        TaskNetworkAttachment(row=BACK, address="10.0.2.5"),
    )
    task = Assignment(id="t1", service_id="", slot=0, version=made, networks=given, local=True)
    found = plan_wiring(task)
    assert [(place.network_id, place.names) for place in found.local_endpoints] == [
        ("front", ("web", "www", "t1", to_docker_id("t1")[:12]))
    ]
    assert found.nicknames == {"store": "db"}
    assert [link.mac for link in found.links] == ["02:42:0a:00:00:05", ""]
    assert plan_wiring(assigned(version("front"), FRONT)).local_endpoints == ()


def test_macvlan_uses_the_lan_router_and_the_configured_parent() -> None:
    lan = NetworkRow(
        id="lan", subnet="10.0.3.0/24", gateway="10.0.3.1", parent="eth0", macvlan_mode="bridge", config_from="here"
    )
    there = assigned(version("front", "lan"), FRONT, lan)
    assert plan_wiring(there).router == "10.0.3.1"
    assert [link.row.parent for link in plan_wiring(there).links] == ["", "eth0"]
    assert [link.row.parent for link in plan_wiring(there, {"here": "ens3"}.__getitem__).links] == ["", "ens3"]
    internal = plan_wiring(assigned(version("lan"), msgspec.structs.replace(lan, internal=True)))
    assert (internal.router, internal.enclosed) == ("", True)
    assert plan_wiring(assigned(version("front"), FRONT)).router == ""
