"""Recovery after a worker is killed at any step of creating or removing links: leftovers are reused or swept."""

from __future__ import annotations

import gc
import os
import signal
import time
from collections.abc import Callable, Iterator
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path

import pytest

from scripts.cluster import blocking_until
from swarmpy.worker.machine import namespace
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.network.link.fabric import NetworkDeviceConfig
from swarmpy.worker.network.link.forwarding import Neighbour
from swarmpy.worker.network.link.leases import AddressLeaseStore
from swarmpy.worker.network.link.links import NetworkLinkManager
from swarmpy.worker.network.link.macvlan import MacvlanConfig
from swarmpy.worker.network.link.request import Request
from swarmpy.worker.network.link.rtnl import RtnetlinkSocket
from tests.support.link_hosts import Host, Hosts, can_reach

pytestmark = [pytest.mark.e2e, pytest.mark.needs("netns")]

WEB = NetworkDeviceConfig("web", 70001, IPv4Network("10.0.1.0/24"))
REMOTE = Neighbour(IPv4Address("10.0.1.9"), IPv4Address("10.83.0.9"))
ADDRESS = IPv4Interface("10.0.1.2/24")
LAN = MacvlanConfig("eth2", "eth0", IPv4Interface("10.83.0.65/24"))
# More than there are; the last ones end by themselves, which is looked at, too.
STEPS = 60


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    with Hosts(tmp_path) as hosts:
        yield hosts.add()


def attach(links: NetworkLinkManager) -> None:
    links.make_namespace("task")
    links.ensure_network(WEB)
    links.set_neighbours("web", [REMOTE])
    links.join_network("task", "web", ADDRESS, "eth0")
    links.lan.join("task", LAN)
    links.join_gateway("task", "eth1")


def detach(links: NetworkLinkManager) -> None:
    links.leave_network("task", "web")
    links.lan.reattach("task", [LAN])
    links.lan.leave("task")
    links.remove_namespace("task")
    links.remove_network("web")


def killed(host: Host, work: Callable[[NetworkLinkManager], None], step: int) -> bool:
    """Do `work` in a process that kills itself before its `step`-th change; tell whether it came to that."""
    child = os.fork()
    if child == 0:
        gc.disable()  # what the tests before have left belongs to threads that are not in this process
        try:
            _end_at(step)
            host.run(lambda: work(NetworkLinkManager(host.place, clock=time.monotonic)))
        finally:
            os._exit(0)
    _, status = os.waitpid(child, 0)
    return os.WIFSIGNALED(status)


def _end_at(last: int) -> None:
    """Make every change of this process a step."""
    run, check, write = RtnetlinkSocket.run, namespace.check_result, AddressLeaseStore._write
    left = [last]

    def step() -> None:
        left[0] -= 1
        if not left[0]:
            os.kill(os.getpid(), signal.SIGKILL)

    def run_one_by_one(rtnl: RtnetlinkSocket, *requests: Request) -> None:
        for request in requests:
            step()
            run(rtnl, request)

    def check_after(result: int) -> None:
        step()
        check(result)

    def write_after(directory: AddressLeaseStore, address: IPv4Address, target: str) -> None:
        step()
        write(directory, address, target)

    for owner, name, after in (
        (RtnetlinkSocket, "run", run_one_by_one),
        (namespace, "check_result", check_after),
        (AddressLeaseStore, "_write", write_after),
    ):
        setattr(owner, name, after)


def whole(host: Host) -> None:
    """Look whether a task has all that `attach` gives it."""
    task = host.place.namespace("task")
    shown = open_in(task, lambda: Path("/proc/thread-self/net/dev").read_text())
    assert "eth0:" in shown
    assert "eth1:" in shown
    assert "eth2:" in shown
    assert can_reach(task, host.namespace, host.call(NetworkLinkManager.gateway).address.ip)
    assert len(host.links.set_neighbours("web", [REMOTE])) == 0


@pytest.mark.parametrize("first", [1, 2, 3, 4])
def test_attach_resumes_after_kill_at_any_step(host: Host, first: int) -> None:
    before = host.count()
    cut = 0
    for step in range(first, STEPS, 8):
        cut += killed(host, attach, step)
        again = host.restarted()
        again.call(attach)
        whole(again)
        assert again.call(NetworkLinkManager.sweep, ["task"], ["web"]).links == ()
        again.call(NetworkLinkManager.clear)
        blocking_until(lambda: host.count() == before, what=f"step {step} leaves something")
        again.links.close()
    assert cut > 3


@pytest.mark.parametrize("first", [1, 5])
def test_sweep_removes_links_of_interrupted_attach(host: Host, first: int) -> None:
    before = host.count()
    for step in range(first, STEPS, 8):
        killed(host, attach, step)
        again = host.restarted()
        again.call(NetworkLinkManager.sweep, [], [])
        # The gateway and the fabric are the node's and stay.
        blocking_until(lambda: host.count()[0] <= before[0] + 1, what=f"step {step} leaves a link")
        assert host.count()[1] <= 1
        again.call(NetworkLinkManager.clear)
        blocking_until(lambda: host.count() == before, what=f"step {step} leaves something")
        again.links.close()


def test_detach_resumes_after_kill_at_any_step(host: Host) -> None:
    before = host.count()
    for step in range(1, 8):
        working = host.restarted()
        working.call(attach)
        killed(working, detach, step)
        again = working.restarted()
        again.call(detach)
        assert again.call(NetworkLinkManager.sweep, [], []).namespaces == ()
        again.call(NetworkLinkManager.clear)
        blocking_until(lambda: host.count() == before, what=f"step {step} leaves something")
        again.links.close()
