"""A node's host networking in a real kernel, and its repair after external changes."""

from __future__ import annotations

import random
import subprocess
from collections.abc import Iterator
from functools import partial
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path

import pytest

from swarmpy.model.networking.endpoints import HostPort, Transport
from swarmpy.model.networking.network import NetworkRow
from swarmpy.util.clock import SystemClock
from swarmpy.worker.dataplane.protocol import LocalNetworkEndpoint
from swarmpy.worker.network.host_network import HostNetwork
from swarmpy.worker.network.link.forwarding import Neighbour
from swarmpy.worker.network.link.pool import SubnetConstraints
from swarmpy.worker.network.records import StoredNetwork
from swarmpy.worker.network.snapshot import NetworkSnapshot
from swarmpy.worker.network.wiring import NetworkLink, TaskNetworkConfig, TaskPorts
from tests.support.link_hosts import Host, Hosts, can_reach, connect, listening

pytestmark = [pytest.mark.e2e, pytest.mark.needs("netns")]
NODES = frozenset({IPv4Address("10.83.0.1"), IPv4Address("10.83.0.2")})
GATEWAYS = {name: f"10.20{number}.0.1" for number, name in enumerate(("front", "back", "inner"))}
REFUSED_S = 0.2
"""For connections that are dropped: a machine that is only slow makes the test pass without a reason, not fail."""


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    with Hosts(tmp_path) as hosts:
        yield hosts.add()


def on_host(host: Host, *command: str) -> str:
    return subprocess.run(
        ["nsenter", f"--net={host.namespace}", *command], capture_output=True, text=True, check=True
    ).stdout


@pytest.mark.needs("nft")
def test_nftables_rules_are_restored_after_flush(host: Host) -> None:
    machine = host.run(lambda: HostNetwork(host.place, SystemClock(), random.Random(1), SubnetConstraints()))
    wirings = (TaskNetworkConfig(task_id="open", way_out="eth0", bridged=True), at_home("inner")[0])
    gateways, ports = frozenset({IPv4Interface(f"{GATEWAYS['inner']}/24")}), {}
    with machine:
        host.run(partial(machine.set_gateways, gateways))
        for number, wiring in enumerate(wirings):
            joint = host.run(partial(machine.attach, wiring, NetworkSnapshot({}, (), NODES)))
            assert joint is not None
            ports[wiring.task_id] = TaskPorts((HostPort(80, 20000 + number),), private={(80, Transport.TCP)})
            machine.publish(joint.address.ip, ports[wiring.task_id])
        before = on_host(host, "nft", "list", "ruleset")
        on_host(host, "nft", "flush", "ruleset")
        host.run(machine.sync)
        assert on_host(host, "nft", "list", "ruleset") == before
        assert can_reach(host.namespace, host.place.namespace("open"), machine.links.gateway().address.ip + 1)
    on_host(host, "nft", "flush", "ruleset")
    stored = StoredNetwork(wirings, ports, gateways, NODES)
    with host.run(lambda: HostNetwork(host.place, SystemClock(), random.Random(1), SubnetConstraints(), None, stored)):
        assert on_host(host, "nft", "list", "ruleset") == before, "the next worker needs only its records"


@pytest.mark.needs("nft", "sysctl")
def test_rules_adapt_when_the_host_enables_forwarding(host: Host) -> None:
    on_host(host, "sysctl", "-qw", "net.ipv4.ip_forward=0")
    with host.run(lambda: HostNetwork(host.place, SystemClock(), random.Random(1), SubnetConstraints())) as machine:
        assert 'iifname != "sp*"' in on_host(host, "nft", "list", "ruleset")
        on_host(host, "sysctl", "-qw", "net.ipv4.ip_forward=1")
        host.run(machine.sync)
        assert 'iifname != "sp*"' not in on_host(host, "nft", "list", "ruleset")


def at_home(name: str) -> tuple[TaskNetworkConfig, str]:
    """Return the links of a task that is on a network of its node alone, and its address there."""
    gateway = GATEWAYS[name]
    row = NetworkRow(id=name, subnet=f"{gateway[:-1]}0/24", gateway=gateway, local=True, internal=name == "inner")
    address = f"{gateway[:-1]}2"
    place = LocalNetworkEndpoint(network_id=name, network=name, subnet=row.subnet, address=address, names=(name,))
    link = NetworkLink(row=row, address=address, inner="eth0")
    return TaskNetworkConfig(
        task_id=name, links=(link,), way_out="eth1", enclosed=row.internal, local_endpoints=(place,)
    ), address


def test_host_is_the_gateway_but_does_not_route_between_networks(host: Host) -> None:
    gateways = frozenset(IPv4Interface(f"{gateway}/24") for gateway in GATEWAYS.values())
    addresses = {name: at_home(name)[1] for name in GATEWAYS}
    there = {name: host.place.namespace(name) for name in GATEWAYS}

    def open_machine(*wirings: TaskNetworkConfig) -> HostNetwork:
        stored = StoredNetwork(wirings)
        return HostNetwork(host.place, SystemClock(), random.Random(1), SubnetConstraints(), None, stored)

    with host.run(open_machine) as machine:
        host.run(partial(machine.set_gateways, gateways))
        for name in GATEWAYS:
            host.run(partial(machine.attach, at_home(name)[0], None))
    with host.run(
        partial(open_machine, *(at_home(name)[0] for name in GATEWAYS))
    ) as machine:  # as the next worker does
        host.run(partial(machine.set_gateways, gateways))
        host.run(partial(machine.reattach, [at_home(name)[0] for name in GATEWAYS]))
        for name, gateway in GATEWAYS.items():
            assert can_reach(host.namespace, there[name], addresses[name]), name
            assert can_reach(there[name], host.namespace, gateway), name
            for other in GATEWAYS.keys() - {name}:
                assert not can_reach(there[name], there[other], addresses[other], timeout_s=REFUSED_S), (name, other)
        assert not can_reach(there["inner"], host.namespace, GATEWAYS["front"], timeout_s=REFUSED_S)
        bare = TaskNetworkConfig(task_id="front", way_out="eth1")
        host.run(partial(machine.rewire, at_home("front")[0], bare, None))
        assert addresses["front"] not in on_host(host, "ip", "route")
        host.run(partial(machine.set_gateways, frozenset()))
        assert not set(GATEWAYS.values()) & set(on_host(host, "ip", "route").split())


def test_published_port_is_unreachable_from_internal_networks(host: Host) -> None:
    with host.run(lambda: HostNetwork(host.place, SystemClock(), random.Random(1), SubnetConstraints())) as machine:
        host.run(
            partial(machine.set_gateways, frozenset(IPv4Interface(f"{gateway}/24") for gateway in GATEWAYS.values()))
        )
        for name in GATEWAYS:
            joint = host.run(partial(machine.attach, at_home(name)[0], None))
            if name == "front":
                assert joint is not None
                machine.publish(joint.address.ip, TaskPorts((HostPort(target=80, port=8080, address="0.0.0.0"),)))
        with listening(host.place.namespace("front"), "0.0.0.0"):
            for name in ("front", "back"):
                connect(host.place.namespace(name), GATEWAYS[name], 8080).close()
            with pytest.raises(OSError, match="timed out"):
                connect(host.place.namespace("inner"), GATEWAYS["inner"], 8080, timeout_s=REFUSED_S)


def test_address_reassigned_from_another_node_resolves_locally(host: Host) -> None:
    """A node that was cut off may be given an address before it hears that its last owner has left."""
    row = NetworkRow(id="front", subnet="10.200.0.0/24", vni=77)
    address = IPv4Address("10.200.0.3")
    stale = {"front": (Neighbour(address, IPv4Address("10.83.0.2")),)}
    with host.run(lambda: HostNetwork(host.place, SystemClock(), random.Random(1), SubnetConstraints())) as machine:
        for task_id, number in (("taker", 3), ("asker", 4)):
            link = NetworkLink(row=row, address=f"10.200.0.{number}", inner="eth0")
            wiring = TaskNetworkConfig(task_id=task_id, links=(link,), way_out="eth1")
            host.run(partial(machine.attach, wiring, NetworkSnapshot(stale, (), NODES)))
        asker, taker = map(host.place.namespace, ("asker", "taker"))
        assert can_reach(asker, taker, address)
        machine.apply_changes({"front": ()}, (), None)
        assert can_reach(asker, taker, address)
