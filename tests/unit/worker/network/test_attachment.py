"""Tests of a task's resolv.conf."""

from __future__ import annotations

from swarmpy.model.spec.service_spec import ContainerSpec
from swarmpy.worker.network.attachment import ResolvConf, parse_resolv_conf, task_resolv_conf

TEXT = """
# made by hand
nameserver 127.0.0.53
nameserver 10.0.0.1   # ours
nameserver
search a.example b.example
options ndots:2 edns0
"""


def test_a_resolv_conf_is_read() -> None:
    assert parse_resolv_conf(TEXT) == ResolvConf(
        ("127.0.0.53", "10.0.0.1"), ("a.example", "b.example"), ("ndots:2", "edns0")
    )
    assert parse_resolv_conf("") == ResolvConf()


def test_task_uses_its_own_dns_server_with_ndots_0() -> None:
    machine = parse_resolv_conf(TEXT)
    found = task_resolv_conf(ContainerSpec(), machine)
    assert found == ResolvConf(("127.0.0.11",), ("a.example", "b.example"), ("edns0", "ndots:0"))


def test_user_search_and_options_are_written_but_servers_are_not() -> None:
    machine = parse_resolv_conf(TEXT)
    own = ContainerSpec(dns=("9.9.9.9",), dns_search=("x",), dns_options=("rotate",))
    assert task_resolv_conf(own, machine) == ResolvConf(("127.0.0.11",), ("x",), ("rotate", "ndots:0"))
    assert task_resolv_conf(ContainerSpec(dns_options=("ndots:3",)), machine).options == ("ndots:3",)
