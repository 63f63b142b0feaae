"""The sources that the guard, ufw and the load balancer admit to a port."""

from __future__ import annotations

from ipaddress import ip_address

import msgspec
import pytest

from swarmpy.model.networking.endpoints import (
    EndpointsUpdate,
    HostPort,
    NodeAddress,
    PublishMode,
    ServiceEndpoint,
    ServicePort,
    Transport,
)
from swarmpy.model.networking.port_sources import CLOSED_BY_DEFAULT
from swarmpy.util.addresses import PUBLIC_CLIENT_TOS
from swarmpy.worker.dataplane.port_access import GuardRecord, NodeRows, admits, port_name
from swarmpy.worker.dataplane.proxy.pool import client_tos
from swarmpy.worker.firewall import guard_plan, plan
from swarmpy.worker.firewall.guard_plan import LocalTask
from swarmpy.worker.machine.ufw import UfwRule

OFFICE, STRANGER, LAN, TAILSCALE = CLIENTS = ("198.51.100.7", "203.0.113.9", "10.1.0.5", "100.101.0.1")
CLOSED = ServicePort(5432, 5432, allow=CLOSED_BY_DEFAULT)
ITS_PORT = ((5432, 5432),)


def admitted(port, *ufw):
    networks = guard_plan.port_sources(port, ufw, passes_ufw=True)
    return {client for client in CLIENTS if any(ip_address(client) in network for network in networks)}


@pytest.mark.parametrize(
    ("allow", "expected"),
    [
        (CLOSED_BY_DEFAULT, {LAN, TAILSCALE}),
        (("private",), {LAN, TAILSCALE}),
        ((f"{OFFICE}/32",), {OFFICE, LAN, TAILSCALE}),
        (("10.1.0.0/16",), {LAN}),
        (("0.0.0.0/0",), set(CLIENTS)),
        (("any",), set(CLIENTS)),
    ],
)
def test_the_sources_of_a_list(allow, expected):
    assert admitted(ServicePort(1, 1, allow=allow)) == expected


@pytest.mark.parametrize(
    ("rule", "opened"),
    [
        (UfwRule("allow", "tcp", ITS_PORT, OFFICE), {OFFICE}),
        (UfwRule("allow", source=OFFICE), {OFFICE}),
        (UfwRule("allow", "tcp", ITS_PORT), {OFFICE, STRANGER}),
        (UfwRule("deny", "tcp", ITS_PORT), set()),
        (UfwRule("allow", "tcp", ((22, 22),)), set()),
        (UfwRule("allow", "tcp", ITS_PORT, comment="swarmpy"), set()),
        (UfwRule("allow", "tcp", ITS_PORT, comment="kept open for postgres"), set()),
    ],
)
def test_a_users_ufw_rule_opens_a_port_that_is_closed_by_default_but_widens_no_list(rule, opened):
    assert admitted(CLOSED, rule) == {LAN, TAILSCALE} | opened
    assert admitted(ServicePort(5432, 5432, allow=("private",)), rule) == {LAN, TAILSCALE}


def test_a_rule_for_an_interface_opens_only_a_port_that_ufw_filters():
    rule = UfwRule("allow", is_narrowed=True)
    assert STRANGER in admitted(CLOSED, rule)
    assert STRANGER not in admitted(ServicePort(5432, 5432, mode=PublishMode.HOST, allow=CLOSED_BY_DEFAULT), rule)


@pytest.mark.parametrize(
    ("allow", "expected"),
    [((), []), (CLOSED_BY_DEFAULT, []), (("any",), [""]), ((f"{OFFICE}/32", "10.1.0.0/16"), [OFFICE, "10.1.0.0/16"])],
)
def test_a_managed_ufw_opens_a_database_port_to_its_list(allow, expected):
    assert [rule.source for rule in plan.ingress_rules([ServicePort(5432, 5432, allow=allow)])] == expected


def test_a_port_that_another_program_holds_is_left_to_the_load_balancer():
    services = [ServiceEndpoint("s", "db", ports=(CLOSED,))]
    assert list(guard_plan.ingress_ports(services, ())) == [CLOSED]
    assert list(guard_plan.ingress_ports(services, {("0.0.0.0", 5432, Transport.TCP)})) == []


def test_a_host_mode_port_is_guarded_under_the_number_that_its_task_has():
    services = {"s": ServiceEndpoint("s", "db", ports=(ServicePort(5432, mode=PublishMode.HOST),))}
    task = LocalTask("t", "s", (HostPort(5432, 20001), HostPort(5432, 20002, address="0.0.0.0")))
    assert [port.published for port in guard_plan.host_mode_ports(services, task)] == [20002]


def test_only_the_unpublished_ports_of_plain_processes_are_private():
    services = {"s": ServiceEndpoint("s", "web", ports=(ServicePort(81, 81),))}
    ports = (HostPort(80, 20001), HostPort(81, 81), HostPort(82, 82), HostPort(83, 20003, address="0.0.0.0"))
    tasks = [LocalTask("a", "s", ports, is_plain_process=True), LocalTask("b", "s", (HostPort(80, 20004),))]
    assert {number for _, number in guard_plan.process_ports(services, tasks)} == {20001, 82}


def test_the_load_balancer_checks_clients_whatever_nftables_does(tmp_path):
    rows, record = NodeRows(), tmp_path / "guarded"
    rows.apply(EndpointsUpdate(1, complete=True, nodes=(NodeAddress("n", "10.253.0.1", public_addresses=(OFFICE,)),)))
    restored = NodeRows()
    restored.apply(rows.added_to(EndpointsUpdate(1, complete=True)))
    assert [admits(restored, record, CLOSED, client) for client in CLIENTS] == [True, False, True, True]
    assert not admits(restored, record, CLOSED, "2001:db8::9")
    record.write_text(":5432/TCP")  # as 0.9.0 wrote it
    assert not admits(restored, record, CLOSED, STRANGER)
    on_host = ServicePort(81, 81, mode=PublishMode.HOST, allow=("any",))
    assert admits(restored, record, on_host, STRANGER)
    sources = {port_name(CLOSED): (f"{STRANGER}/32",), port_name(on_host): ("private",)}
    record.write_bytes(msgspec.json.encode(GuardRecord(("lo\0",), sources)))
    assert [admits(restored, record, CLOSED, client) for client in (STRANGER, "203.0.113.10")] == [True, False]
    assert not admits(restored, record, ServicePort(6379, 6379, allow=CLOSED_BY_DEFAULT), STRANGER)
    assert not admits(restored, record, on_host, STRANGER)


def test_only_public_clients_are_marked():
    public = ("172.15.0.1", "172.32.0.1", "100.63.0.1", "100.128.0.1", "101.0.0.1", "192.169.0.1", "2001:db8::1")
    others = (
        "172.16.0.1",
        "172.31.0.1",
        "100.64.0.1",
        "100.127.0.1",
        "10.0.0.1",
        "127.0.0.1",
        "192.168.0.1",
        "fd00::1",
    )
    assert {client_tos(address, True) for address in public} == {PUBLIC_CLIENT_TOS}
    assert {client_tos(address, True) for address in others} == {0}
    assert (client_tos(STRANGER, False), client_tos("2001:db8::1", False)) == (0, PUBLIC_CLIENT_TOS)
