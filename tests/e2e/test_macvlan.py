"""Tasks on macvlan networks. The hosts are network namespaces on one bridge, with `eth0` as the parent interface."""

from __future__ import annotations

import random
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import HostPort
from swarmpy.model.networking.network import NetworkRow
from swarmpy.model.spec.service_spec import EndpointSpec, PortSpec
from swarmpy.util.clock import SystemClock
from swarmpy.worker.network.host_network import HostNetwork
from swarmpy.worker.network.link.pool import SubnetConstraints
from swarmpy.worker.network.snapshot import NetworkSnapshot
from swarmpy.worker.network.wiring import NetworkLink, TaskNetworkConfig, TaskPorts
from tests.support.docker_cli import Docker
from tests.support.link_hosts import Host, Hosts, can_reach, connect, listening
from tests.support.overlay_swarm import IMAGE, SERVE, OverlaySwarm, resource_counts, service

pytestmark = [pytest.mark.e2e, pytest.mark.needs("netns")]
STACK = """
services: {one: {image: "web:1", command: sleep 1000, networks: [lan]}}
networks:
  lan: {driver: macvlan, driver_opts: {parent: eth0}, ipam: {config: [{subnet: 10.85.0.0/24}]}}
"""
NOBODY = NetworkSnapshot({}, ())
REFUSED_S = 5.0
"""For a connection that would not come about at all."""


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Hosts]:
    with Hosts(tmp_path) as made:
        yield made


def on_host(host: Host, *command: str) -> str:
    enter = ["nsenter", f"--net={host.namespace}", *command]
    return subprocess.run(enter, capture_output=True, text=True, check=True).stdout


def opened(host: Host) -> HostNetwork:
    return host.run(lambda: HostNetwork(host.place, SystemClock(), random.Random(1), SubnetConstraints()))


def on_lan(task_id: str, address: str, **lan: str) -> TaskNetworkConfig:
    row = NetworkRow(id="lan", subnet="10.83.0.0/24", gateway="10.83.0.1", parent="eth0", macvlan_mode="bridge")
    row = msgspec.structs.replace(row, **lan)
    return TaskNetworkConfig(
        task_id=task_id, links=(NetworkLink(row=row, address=address, inner="eth0"),), way_out="eth1"
    )


def test_task_is_on_the_lan_and_still_served_by_its_node(hosts: Hosts) -> None:
    router, one, two = hosts.add(), hosts.add(), hosts.add()
    with opened(one) as first, opened(two) as second:
        joint = one.run(partial(first.attach, on_lan("web", "10.83.0.65"), NOBODY))
        assert joint is not None
        two.run(partial(second.attach, on_lan("db", "10.83.0.66"), NOBODY))
        web, db = one.place.namespace("web"), two.place.namespace("db")
        assert can_reach(db, web, "10.83.0.65")
        assert can_reach(router.namespace, web, "10.83.0.65")
        with listening(router.namespace, "10.83.0.1") as server, connect(web, "10.83.0.1", 80):
            accepted, (client, _) = server.accept()
            accepted.close()
            assert client == "10.83.0.65", "it is known there by its own address"
        assert can_reach(web, one.namespace, "10.83.0.2"), "its own node, which a macvlan does not reach"
        first.publish(joint.address.ip, TaskPorts((HostPort(target=80, port=8080),)))
        with listening(web, "0.0.0.0"), connect(router.namespace, "10.83.0.2", 8080):
            pass  # the answer comes by the node, too, and not from an address that nobody has asked
        one.run(partial(first.detach, "web"))
        one.run(partial(first.attach, on_lan("next", "10.83.0.65"), NOBODY))
        assert can_reach(db, one.place.namespace("next"), "10.83.0.65")


def test_task_routes_through_a_node_that_is_the_lan_gateway(hosts: Hosts) -> None:
    host, other = hosts.add(), hosts.add()
    on_host(other, "ip", "address", "add", "10.99.0.1/32", "dev", "lo")
    on_host(host, "ip", "route", "add", "10.99.0.1", "via", "10.83.0.2")
    with opened(host) as machine:
        host.run(partial(machine.attach, on_lan("web", "10.83.0.65", gateway="10.83.0.1"), NOBODY))
        assert can_reach(host.place.namespace("web"), other.namespace, "10.99.0.1", timeout_s=REFUSED_S)


def lay(host: Host, name: str, *options: str) -> None:
    """Give a host one more link, with a machine at its other end: itself, as 10.83.1.1."""
    on_host(host, "ip", "link", "add", "name", name, *options, "type", "veth", "peer", "name", "far")
    on_host(host, "ip", "address", "add", "10.83.1.1/24", "dev", "far")
    for end in (name, "far"):
        on_host(host, "ip", "link", "set", end, "up")


def test_tasks_reconnect_when_the_parent_interface_returns(hosts: Hosts) -> None:
    host = hosts.add()
    wiring = on_lan("web", "10.83.1.65", subnet="10.83.1.0/24", parent="up0", gateway="")
    web = host.place.namespace("web")
    lay(host, "up0")
    with opened(host) as machine:
        host.run(partial(machine.attach, wiring, NOBODY))
        assert can_reach(host.namespace, web, "10.83.1.65")
        on_host(host, "ip", "link", "delete", "up0")
        host.run(machine.sync)
    with opened(host) as machine:  # another worker
        machine.reattach([wiring])
        host.run(machine.sync)
        lay(host, "up0")
        other = on_lan("db", "10.83.1.66", subnet="10.83.1.0/24", parent="up0", gateway="")
        host.run(partial(machine.attach, other, NOBODY))  # whoever comes first does not keep the rest from it
        host.run(machine.sync)
        assert can_reach(host.namespace, web, "10.83.1.65")
        host.run(partial(machine.detach, "web"))


def test_missing_parent_interface_is_reported(hosts: Hosts) -> None:
    host = hosts.add()
    with opened(host) as machine:
        with pytest.raises(SwarmError, match="this node has no interface eth7 to use as") as caught:
            host.run(partial(machine.attach, on_lan("web", "10.83.0.65", parent="eth7"), NOBODY))
        assert (caught.value.code, caught.value.retryable) == (Code.FAILED_PRECONDITION, False)
        host.run(partial(machine.detach, "web"))


def test_vlan_interface_is_created_and_removed_with_its_last_task(hosts: Hosts) -> None:
    host = hosts.add()
    with opened(host) as machine:
        try:
            host.run(partial(machine.attach, on_lan("web", "10.83.0.65", parent="eth0.50"), NOBODY))
        except SwarmError as error:  # by a kernel without VLANs
            assert error.message.startswith("cannot create the vlan eth0.50: ")
        else:
            assert "eth0.50@eth0" in on_host(host, "ip", "link")
        host.run(partial(machine.detach, "web"))
        assert "eth0.50" not in on_host(host, "ip", "link")


def test_only_vlan_interfaces_created_for_tasks_are_removed(hosts: Hosts) -> None:
    host = hosts.add()
    with opened(host) as machine:
        for options, is_left in (((), True), (("group", str(machine.links.lan.group)), False)):
            lay(host, "up0.7", *options)
            for name, address in (("one", "10.83.1.65"), ("two", "10.83.1.66")):
                wiring = on_lan(name, address, subnet="10.83.1.0/24", parent="up0.7", gateway="")
                host.run(partial(machine.attach, wiring, NOBODY))
            host.run(partial(machine.detach, "one"))
            assert "up0.7@" in on_host(host, "ip", "link"), "the other task is there"
            # As after a crash: nobody has told this worker that the task has left.
            machine.sweep(lambda _: False, frozenset)
            assert ("up0.7@" in on_host(host, "ip", "link")) is is_left
            if is_left:
                on_host(host, "ip", "link", "delete", "up0.7")


@pytest.mark.needs("containers", "docker")
async def test_swarm_services_use_a_macvlan_network(tmp_path: Path) -> None:
    async with OverlaySwarm(2) as swarm:
        before = [resource_counts(node) for node in swarm.nodes]
        manager, worker = map(Docker, swarm.nodes)

        async def done(docker: Docker, line: str) -> str:
            found = await docker(line)
            assert found.status == 0, found.err
            return found.out.strip()

        # As Docker's users do it. What the other node says of itself goes before, and is wrong.
        ranges = "--subnet 10.83.0.0/24 --gateway 10.83.0.254 --ip-range 10.83.0.64/28"
        await done(manager, f"network create --config-only {ranges} -o parent=eth0 lan-config")
        await done(worker, "network create --config-only -o parent=eth7 lan-config")
        await done(manager, "network create -d macvlan --scope swarm --config-from lan-config --attachable lan")
        assert await done(manager, "network inspect -f '{{.Scope}} {{.Driver}}' lan") == "swarm macvlan"
        port = PortSpec(target=80, published=8080)
        web = msgspec.structs.replace(
            service("web", "lan", command=SERVE, replicas=2), endpoint=EndpointSpec(ports=(port,))
        )
        await swarm.create(web)
        tasks = await swarm.running("web", 2)
        assert len({task.node_id for task in tasks}) == 1, "the other node was tried, and left alone"
        refused = [task.status.error for task in await swarm.tasks("web") if task.status.error]
        assert refused == ["this node has no interface eth7 to use as the macvlan parent"]

        await done(worker, "network rm lan-config")
        await swarm.create(service("client", "lan", replicas=2))
        clients = await swarm.running("client", 2)
        assert len({task.node_id for task in clients}) == 2
        there = {task.networks[0].address for task in tasks}
        for client in clients:
            assert swarm.resolve(client, "web") == (0, there)
            assert all(swarm.get(client, address) for address in there)
            assert all(swarm.get(client, node.location.address, port=8080) for node in swarm.nodes)
        assert "1 packets received" in await done(worker, f"run --rm --pull never --network lan {IMAGE} ping -c1 web")

        # What one node keeps by itself, and what is in a file.
        await done(worker, "network create -d macvlan --subnet 10.84.0.0/24 -o parent=eth0 home")
        await done(worker, f"run -d --pull never --name db --network home --ip 10.84.0.20 {IMAGE} sleep 1000")
        assert "from 10.84.0.20" in await done(worker, f"run --rm --pull never --network home {IMAGE} ping -c1 db")
        stack = tmp_path / "stack.yaml"
        stack.write_text(STACK)
        await done(manager, f"stack deploy --resolve-image never -c {stack} shop")
        await swarm.running("shop_one", 1)
        assert await done(manager, "network inspect -f '{{.Scope}} {{.Driver}}' shop_lan") == "swarm macvlan"

        swarm.nodes[0].kill("worker")
        await done(manager, "stack rm shop")
        await done(worker, "rm -f db")
        for name in ("web", "client"):
            await swarm.remove(name)
        await swarm.until(lambda: swarm.has_resource_counts(before), what="nothing is left on the hosts")
        await done(manager, "network prune -f")
        assert await done(manager, "network ls -qf type=custom --format '{{.Name}} {{.Driver}}'") == "lan-config null"
