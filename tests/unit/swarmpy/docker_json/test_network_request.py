"""Network create requests and endpoint settings of the Engine API."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgspec
import pytest

from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.network import (
    cluster_network_view,
    local_network_view,
    network_document,
    network_view_from_row,
    predefined_networks,
    with_ignored_settings,
)
from swarmpy.docker_json.network_request import (
    attachment_warnings,
    is_local,
    network_warnings,
    parse_endpoint_settings,
    parse_network_request,
)
from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.network import BRIDGE, Network, NetworkRow, NetworkSpec, apply_config_network
from swarmpy.model.spec.service_spec import STACK_LABEL, NetworkAttachment
from swarmpy.model.states import NetworkDriver
from swarmpy.model.validate import validate_network_spec
from swarmpy.model.workload.network_rows import to_network_row

COMPOSE = {
    "Name": "shop_front",
    "Driver": "",
    "Scope": "",
    "IPAM": {"Driver": "", "Config": [{"Subnet": "10.5.0.0/24", "Gateway": "10.5.0.1", "IPRange": "10.5.0.128/25"}]},
    "Internal": True,
    "Options": {"com.docker.network.bridge.name": "br0"},
    "Labels": {"com.docker.compose.network": "front"},
}


def test_network_request_round_trips() -> None:
    spec = parse_network_request(JsonObject(COMPOSE))
    assert spec == NetworkSpec(
        name="shop_front",
        labels={"com.docker.compose.network": "front"},
        driver=NetworkDriver.BRIDGE,
        subnet="10.5.0.0/24",
        gateway="10.5.0.1",
        ip_range="10.5.0.128/25",
        internal=True,
        options={"com.docker.network.bridge.name": "br0"},
    )
    shown = network_document(local_network_view(Network(id="n1", spec=spec, subnet="10.5.0.0/24", gateway="10.5.0.1")))
    assert (shown["Scope"], shown["Driver"]) == ("local", "bridge")
    assert parse_network_request(JsonObject(shown)) == spec


def test_swarm_network_can_be_recreated_from_inspect() -> None:
    """Scripts that move a swarm make its networks anew from what they were shown, its number among the options."""
    made = Network(id="n1", spec=NetworkSpec(name="front", options={"mtu": "1400"}), subnet="10.5.0.0/24", vni=4097)
    body = JsonObject(network_document(cluster_network_view(made)))
    assert (parse_network_request(body).options, list(validate_network_spec(parse_network_request(body)))) == (
        {"mtu": "1400"},
        [],
    )
    (warning,) = network_warnings(body)
    assert "com.docker.network.driver.overlay.vxlanid_list" in warning
    apart = {"Driver": "overlay", "Options": {"com.docker.network.bridge.enable_icc": "false"}}
    assert parse_network_request(JsonObject(apart)).options == apart["Options"], "it would let others in without"


def test_subnet_driver_option_is_ignored_as_in_docker() -> None:
    options = {"subnet": "172.20.0.0/16", "gateway": "172.20.0.1"}
    body = JsonObject({"Name": "n", "Driver": "bridge", "Labels": {STACK_LABEL: "shop"}, "Options": options})
    assert parse_network_request(body).options == {}
    assert network_warnings(body) == ["Docker-specific driver options are ignored: subnet, gateway"]


@pytest.mark.parametrize(
    ("body", "local"),
    [
        ({}, True),
        ({"Driver": "bridge"}, True),
        ({"Driver": "bridge", "Scope": "swarm"}, False),
        ({"Driver": "overlay"}, False),
        ({"Driver": "macvlan"}, True),
        ({"Driver": "macvlan", "Scope": "swarm"}, False),
        ({"Driver": "macvlan", "Labels": {STACK_LABEL: "shop"}}, False),
    ],
)
def test_bridge_networks_are_node_local(body: dict[str, Any], local: bool) -> None:
    assert is_local(JsonObject(body)) is local


@pytest.mark.parametrize("driver", ["bridge", "overlay"])
def test_ignored_settings_are_echoed(driver: str) -> None:
    """Ansible would make the network anew at each run."""
    options = {"com.docker.network.driver.overlay.vxlanid_list": "257"}
    ipam = {"Options": {"a": "b"}, "Config": [{"Subnet": "fd00:1::/64"}, {"Subnet": "10.5.0.0/24"}]}
    asked = {"Name": "net", "Driver": driver, "EnableIPv6": True, "IPAM": ipam, "Options": options}
    number = 4097 if driver == "overlay" else 0
    network = Network(id="n1", spec=parse_network_request(JsonObject(asked)), subnet="10.5.0.0/24", vni=number)
    shown = with_ignored_settings(network_document(cluster_network_view(network)), network.spec)
    assert (shown["EnableIPv6"], shown["Options"], shown["IPAM"]["Options"]) == (True, options, {"a": "b"})
    assert [row["Subnet"] for row in shown["IPAM"]["Config"]] == ["10.5.0.0/24", "fd00:1::/64"]
    assert parse_network_request(JsonObject(shown)) == network.spec


def test_ipv6_ranges_are_ignored() -> None:
    both = JsonObject({"Name": "a", "IPAM": {"Config": [{"Subnet": "fd00::/64"}, {"Subnet": "10.5.0.0/24"}]}})
    assert parse_network_request(both).subnet == "10.5.0.0/24"
    assert [warning.partition(":")[0] for warning in network_warnings(both)] == ["the IPv6 subnet has no effect"]
    assert network_warnings(JsonObject(COMPOSE)) == []


@pytest.mark.parametrize(("requested", "ipv6"), [(True, True), (False, None)])
def test_only_enabling_ipv6_is_a_choice(requested: bool, ipv6: bool | None) -> None:
    body = JsonObject({"Name": "a", "EnableIPv6": requested})
    assert (parse_network_request(body).ipv6, network_warnings(body)) == (ipv6, [])


def test_a_network_that_an_earlier_release_created_with_ipv6_has_it() -> None:
    network = Network(id="n1", spec=NetworkSpec(name="a", given='{"EnableIPv6": true}'))
    assert to_network_row(network).ipv6
    assert network_document(cluster_network_view(network))["EnableIPv6"]


@pytest.mark.parametrize(
    ("body", "code"),
    [
        ({"Driver": "weave"}, Code.NOT_FOUND),
        ({"Driver": "ipvlan"}, Code.INVALID_ARGUMENT),
        ({"Ingress": True}, Code.NOT_SUPPORTED),
        ({"IPAM": {"Config": [{"Subnet": "10.5.0.0/24"}, {"Subnet": "10.6.0.0/24"}]}}, Code.INVALID_ARGUMENT),
    ],
)
def test_unsupported_networks_are_rejected(body: dict[str, Any], code: Code) -> None:
    with pytest.raises(SwarmError) as caught:
        parse_network_request(JsonObject(body))
    assert caught.value.code is code


def test_compose_endpoint_settings_are_parsed() -> None:
    endpoint = {
        "Aliases": ["web", "web"],
        "IPAMConfig": {"IPv4Address": "10.5.0.9"},
        "Links": ["/shop-db-1:store", "mq"],
    }
    expected = NetworkAttachment(
        target="front", aliases=("web",), address="10.5.0.9", links=("shop-db-1:store", "mq:mq")
    )
    assert parse_endpoint_settings("front", JsonObject(endpoint)) == expected


def test_ignored_endpoint_settings_warn() -> None:
    endpoint = JsonObject({"DriverOpts": None, "GwPriority": 0, "IPAMConfig": {"LinkLocalIPs": ["169.254.8.8"]}})
    assert attachment_warnings("front", endpoint) == ["a link-local address on network front has no effect here"]
    reserved = {"IPAM": {"Config": [{"Subnet": "10.5.0.0/24", "AuxiliaryAddresses": {"x": "10.5.0.2"}}]}}
    assert parse_network_request(JsonObject(reserved)).aux_addresses == {"x": "10.5.0.2"}
    assert network_warnings(JsonObject(reserved)) == []


def test_macvlan_with_config_only_and_config_from() -> None:
    ranges = {"Subnet": "192.168.1.0/24", "IPRange": "192.168.1.64/28", "Gateway": "192.168.1.1"}
    first = {"Name": "lan-config", "Driver": "bridge", "ConfigOnly": True, "IPAM": {"Config": [ranges]}}
    first["Options"] = {"parent": "eth0"}
    second = {"Name": "lan", "Driver": "macvlan", "Scope": "swarm", "ConfigFrom": {"Network": "lan-config"}}
    assert (is_local(JsonObject(first)), is_local(JsonObject(second))) == (True, False)
    spec = apply_config_network(parse_network_request(JsonObject(second)), parse_network_request(JsonObject(first)))
    assert spec == NetworkSpec(
        name="lan",
        driver=NetworkDriver.MACVLAN,
        subnet="192.168.1.0/24",
        gateway="192.168.1.1",
        ip_range="192.168.1.64/28",
        options={"parent": "eth0"},
        config_from="lan-config",
    )
    assert validate_network_spec(spec) == []
    own = msgspec.structs.replace(spec, subnet="10.5.0.0/24", gateway="", ip_range="")
    assert apply_config_network(own, parse_network_request(JsonObject(first))) == own, (
        "what is said of the network itself goes before"
    )


def test_worker_recognizes_swarm_macvlan_network() -> None:
    spec = NetworkSpec(name="lan", driver=NetworkDriver.MACVLAN, options={"parent": "eth0"})
    shown = network_document(network_view_from_row(to_network_row(Network(id="n8", spec=spec, subnet="10.5.0.0/24"))))
    assert (shown["Scope"], shown["Driver"], shown["Options"]) == ("swarm", "macvlan", {"parent": "eth0"})


def test_worker_shows_swarm_networks_from_partial_data() -> None:
    shown = network_document(network_view_from_row(NetworkRow(id="n7", name="all", subnet="10.0.1.0/24", vni=7)))
    assert (shown["Name"], shown["Scope"], shown["Driver"]) == ("all", "swarm", "overlay")


def test_default_bridge_shows_subnet_and_gateway() -> None:
    bridge = next(one for one in predefined_networks() if one.id == BRIDGE)
    at = Network(id=BRIDGE, spec=bridge.spec, subnet="172.18.0.0/20", gateway="172.18.0.1")
    shown = network_document(replace(bridge, network=at))
    assert shown["IPAM"]["Config"] == [{"Subnet": "172.18.0.0/20", "Gateway": "172.18.0.1"}]
    assert shown["Created"] == network_document(bridge)["Created"], "a time, which clients read as one"


@pytest.mark.parametrize(("value", "is_odd"), [("yes", False), ("", False), ("true", False), ("false", True)])
def test_encrypted_option_applies_regardless_of_value(value: str, is_odd: bool) -> None:
    """Docker looks for the option alone, and files of its own say `encrypted: 'yes'`."""
    body = JsonObject({"Name": "pay", "Driver": "overlay", "Options": {"encrypted": value}})
    assert parse_network_request(body).options == {"encrypted": ""}
    odd = ["the encrypted option enables encryption regardless of its value: omit it for an unencrypted network"]
    assert network_warnings(body) == (odd if is_odd else [])
