"""The networks that a stack creates, and its services' attachments."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.files.tree import parse
from swarmpy.compose.networks import StackNetwork, parse_attachments, parse_networks, used_networks
from swarmpy.errors import SwarmError
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, NetworkAttachment
from swarmpy.model.states import NetworkDriver, Runtime


def networks_of(text: str) -> dict[str, StackNetwork]:
    faults = StackDiagnostics()
    found = parse_networks(parse(text, "c.yaml"), "shop", faults)
    faults.raise_if_any()
    return found


def joins(service: str, runtime: Runtime = Runtime.CONTAINER, networks: str = "{}") -> tuple[NetworkAttachment, ...]:
    """Return what a service named `web` joins."""
    faults = StackDiagnostics()
    found = parse_attachments(parse(service, "c.yaml"), "services.web", runtime, networks_of(networks), faults)
    faults.raise_if_any()
    return found


def on(target: str, *aliases: str) -> NetworkAttachment:
    return NetworkAttachment(target=target, aliases=aliases)


def test_containers_join_the_default_network_and_processes_do_not() -> None:
    assert joins("{image: nginx}") == (on("shop_default", "web"),)
    assert joins("{command: serve}", Runtime.PROCESS) == ()
    assert joins("{image: nginx, networks: []}") == joins("{image: nginx, networks: }") == (on("shop_default", "web"),)
    assert joins("{image: nginx, network_mode: host}") == (on("host"),)
    assert joins("{image: nginx, network_mode: default}") == (on("shop_default", "web"),)
    assert joins("{command: serve, networks: [default]}", Runtime.PROCESS) == (on("shop_default", "web"),)


def test_only_used_networks_are_created() -> None:
    networks = networks_of("networks: {a: , b: , host: {external: true}, theirs: {external: true, name: company}}")
    assert used_networks(networks.values(), [(), ()]) == []
    made = used_networks(networks.values(), [(on("shop_b"), on("host")), (on("company"),)])
    assert made == [
        StackNetwork("company"),
        StackNetwork("shop_b", NetworkSpec(name="shop_b", labels={STACK_LABEL: "shop"})),
    ]
    assert used_networks(networks.values(), [joins("{image: nginx}")])[0].name == "shop_default"


def test_network_keys_are_parsed() -> None:
    text = """
    networks:
      default: {attachable: true}
      back:
        name: backyard
        driver: bridge
        driver_opts: {com.docker.network.driver.mtu: 1400}
        internal: true
        labels: [tier=db]
        ipam: {driver: default, config: [{subnet: 10.1.0.0/16, gateway: 10.1.0.9, ip_range: 10.1.2.0/24}]}
    """
    networks = networks_of(text)
    assert networks["default"].spec == NetworkSpec(name="shop_default", labels={STACK_LABEL: "shop"}, attachable=True)
    assert networks["back"] == StackNetwork(
        "backyard",
        NetworkSpec(
            name="backyard",
            labels={"tier": "db", STACK_LABEL: "shop"},
            driver=NetworkDriver.BRIDGE,
            subnet="10.1.0.0/16",
            gateway="10.1.0.9",
            ip_range="10.1.2.0/24",
            internal=True,
            options={"com.docker.network.driver.mtu": "1400"},
        ),
    )


def test_service_has_its_short_name_and_aliases() -> None:
    networks = "networks: {front: , back: {external: {name: company}}, bare: {external: true, name: host}}"
    service = "{image: nginx, networks: {front: {aliases: [www, web, www]}, back: }}"
    assert joins(service, networks=networks) == (on("shop_front", "web", "www"), on("company", "web"))
    assert joins("{image: nginx, networks: [bare]}", networks=networks) == (on("host"),)
    faults = StackDiagnostics()
    numbered = parse_attachments(
        parse("{networks: [front]}", "c.yaml"), "services.7", Runtime.CONTAINER, networks_of(networks), faults
    )
    assert numbered == (on("shop_front"),), "a number is a slot's name"


def test_macvlan_network_is_parsed() -> None:
    text = """
    networks:
      lan:
        driver: macvlan
        driver_opts: {parent: eth0.50}
        ipam: {config: [{subnet: 10.1.0.0/16, ip_range: 10.1.2.0/24, aux_addresses: {nas: 10.1.2.9}}]}
    """
    assert networks_of(text)["lan"].spec == NetworkSpec(
        name="shop_lan",
        labels={STACK_LABEL: "shop"},
        driver=NetworkDriver.MACVLAN,
        subnet="10.1.0.0/16",
        ip_range="10.1.2.0/24",
        aux_addresses={"nas": "10.1.2.9"},
        options={"parent": "eth0.50"},
    )


@pytest.mark.parametrize(
    ("option", "remedy"),
    [
        ("host_binding_ipv4: 127.0.0.1", "give each published port that address"),
        ("enable_icc: 'false'", "on separate networks"),
        ("enable_ip_masquerade: '0'", "make the network internal"),
        ("host_binding_ipv4: 0.0.0.0", ""),
        ("enable_icc: 'True'", ""),
        ("name: br-shop", ""),
    ],
)
def test_a_bridge_option_is_refused_only_if_it_restricts_access(option: str, remedy: str) -> None:
    text = "networks: {edge: {driver_opts: {com.docker.network.bridge.OPTION}}}".replace("OPTION", option)
    with pytest.raises(SwarmError, match=remedy) if remedy else nullcontext():
        assert not networks_of(text)["edge"].spec.options
