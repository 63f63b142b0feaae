"""Forwarding on machines that had none, in real namespaces: for tasks alone, as the next worker knows, too."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.worker.network.link import routing
from swarmpy.worker.network.link.links import Links
from tests.support.link_hosts import Host, Hosts, ip, reaches

pytestmark = [pytest.mark.e2e, pytest.mark.needs("netns")]
CONF = Path("/proc/sys/net/ipv4")


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    with Hosts(tmp_path) as hosts:
        host = hosts.add()
        host.run(lambda: (CONF / "ip_forward").write_text("0"))
        yield host


def forwards(host: Host, interface: str) -> bool:
    return host.run((CONF / "conf" / interface / "forwarding").read_text) == "1\n"


def test_a_machine_that_forwards_nothing_does_so_for_tasks_and_says_it_does_not(host: Host) -> None:
    first, _ = host.links.make_namespace("task1"), host.do(Links.join_gateway, "task1")
    second, address = host.links.make_namespace("task2"), host.do(Links.join_gateway, "task2").address.ip
    assert reaches(first, second, address)
    assert host.run((CONF / "ip_forward").read_text) == "0\n"
    assert not host.run(routing.forward), "the next worker sees by whose wish it is"
    ip(host.namespace.name, "link add later type bridge")
    assert forwards(host, "later")
    host.run(routing.stop)
    assert not any(forwards(host, interface) for interface in ("eth0", "later", "default"))


def test_who_makes_a_router_of_the_machine_has_one(host: Host) -> None:
    assert not host.run(routing.forward)
    host.run(lambda: (CONF / "ip_forward").write_text("1"))
    assert host.run(routing.forward)
    host.run(routing.stop)
    assert forwards(host, "eth0")


def test_a_router_by_single_interfaces_stays_one(host: Host) -> None:
    host.run(lambda: (CONF / "conf/eth0/forwarding").write_text("1"))
    assert host.run(routing.forward)
    assert host.run(routing.forward)
