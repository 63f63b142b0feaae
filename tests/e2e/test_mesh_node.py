"""The mesh on real nodes: entering and leaving it, restarts, drift and reboots."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import socket
import subprocess

import pytest

from scripts.cluster import Cluster, Namespaces, Node, until
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.mesh import DEFAULT_MESH_PORT, MeshSpec
from swarmpy.worker.machine.namespace import open_in
from tests.support.mesh import device_name, reaches, run_on_host, wg_show

pytestmark = [pytest.mark.e2e, pytest.mark.needs("mesh")]

SPEC = ClusterSpec(heartbeat_period_s=20.0, mesh=MeshSpec())
FIRST_ADDRESS, SECOND_ADDRESS = "10.253.0.1", "10.253.0.2"
WITHOUT_WG = ("unshare", "--mount", "sh", "-c", 'mount --bind /dev/null "$(command -v wg)" && exec "$@"', "sh")


async def wait_for_mesh(cluster: Cluster, after: str) -> None:
    async def is_up() -> bool:
        return await asyncio.to_thread(reaches, cluster[0], SECOND_ADDRESS)

    await until(is_up, what=f"the mesh works after {after}")


def driver_pid(node: Node) -> int:
    """Return the pid of the node's wireguard-go, or 0 if it uses the kernel's module."""
    return int(node.status()["processes"].get("wireguard-go", {}).get("pid") or 0)


def reboot(hosts: Namespaces, number: int, node: Node) -> None:
    node.power_off()
    hosts.reset(number)
    record = node.state_dir / "node.json"
    record.write_text(json.dumps(json.loads(record.read_text()) | {"boot_id": "earlier"}))
    node.start()


def assert_no_trace_of_mesh(node: Node) -> None:
    assert device_name(node) not in run_on_host(node, "ip", "link")
    assert "10.253." not in run_on_host(node, "ip", "route") + run_on_host(node, "nft", "list", "ruleset")
    assert not (node.state_dir / "mesh").exists()


async def test_the_mesh_survives_restarts_drift_and_a_reboot_without_a_manager() -> None:
    hosts = Namespaces()
    async with Cluster(workers=1, spec=SPEC, network=hosts) as cluster:
        manager, worker = cluster.nodes
        device, key, driver = device_name(worker), wg_show(worker, "public-key"), driver_pid(worker)
        assert (await worker.client.node.info()).data_addr == SECOND_ADDRESS

        worker.kill("swarmpyd")
        worker.kill("worker")
        assert reaches(manager, SECOND_ADDRESS, timeout_s=10)
        worker.start()
        await worker.ready()
        assert driver_pid(worker) == driver

        if driver:
            os.kill(driver, signal.SIGKILL)
            await until(lambda: asyncio.to_thread(lambda: driver_pid(worker) not in (0, driver)), what="it restarts")
            await wait_for_mesh(cluster, "the death of wireguard-go")
        run_on_host(worker, "wg", "set", device, "peer", wg_show(manager, "public-key"), "remove")
        await wait_for_mesh(cluster, "a peer's removal")
        run_on_host(worker, "ip", "link", "delete", device)
        await wait_for_mesh(cluster, "the device's deletion")
        run_on_host(worker, "ip", "route", "delete", "10.253.0.0/20", "dev", device)
        await wait_for_mesh(cluster, "the route's deletion")

        async def reports_overlap() -> bool:
            return "overlaps 10.253.0.0/24" in (await cluster.client.nodes.get(worker.name)).mesh_problem

        run_on_host(worker, "ip", "address", "add", "10.253.0.100/24", "dev", "eth0")
        await until(reports_overlap, what="the managers know of the new network")

        manager.freeze("manager")
        await worker.close()
        await asyncio.to_thread(reboot, hosts, 2, worker)
        await wait_for_mesh(cluster, "a reboot")
        await worker.ready()
        assert (await worker.client.node.info()).problems == ()
        manager.thaw()

        assert wg_show(worker, "public-key") == key
        assert wg_show(worker, "private-key") not in worker.log() + manager.log()


async def test_a_failed_join_leaves_nothing_and_each_join_has_its_own_key() -> None:
    async with Cluster(spec=SPEC, network=Namespaces()) as cluster:
        manager, worker = cluster.manager, cluster.new_node()
        worker.start()
        await worker.ready()
        token = (await cluster.join_tokens()).worker

        with open_in(worker.location.netns, lambda: socket.socket(type=socket.SOCK_DGRAM)) as other_program:
            other_program.bind(("", DEFAULT_MESH_PORT))
            with pytest.raises(SwarmError, match="another program uses the mesh's port 4788/udp"):
                await worker.client.node.join(cluster.join_address, token)
        assert (await worker.client.node.info()).state == "inactive"
        assert [row.name for row in await cluster.list_nodes()] == [manager.name]
        assert_no_trace_of_mesh(worker)

        shutil.copytree(manager.state_dir / "mesh", worker.state_dir / "mesh")  # as on a cloned disk
        joined = await worker.client.node.join(cluster.join_address, token)
        assert wg_show(manager, "peers") == wg_show(worker, "public-key") != wg_show(manager, "public-key")
        assert reaches(worker, FIRST_ADDRESS, timeout_s=10)

        await worker.client.node.leave()
        assert (await worker.client.node.info()).data_addr == worker.address
        assert_no_trace_of_mesh(worker)
        await cluster.client.nodes.remove(joined.node_id, force=True)
        await until(lambda: asyncio.to_thread(lambda: not wg_show(manager, "peers")), what="the key is revoked")


async def test_a_running_clone_does_not_take_over_the_tunnel_of_its_original() -> None:
    async with Cluster(workers=1, spec=SPEC, network=Namespaces()) as cluster:
        manager, original = cluster.nodes
        clone = cluster.new_node()
        shutil.copytree(original.state_dir, clone.state_dir, ignore=shutil.ignore_patterns("run", "*.sock"))
        (boot_id := cluster.root / "boot_id").write_text("another")
        clone.environ["SWARMPY_BOOT_ID_FILE"] = str(boot_id)
        clone.start()
        await clone.ready()

        async def is_refused() -> bool:
            return "another machine is connected" in (await clone.client.node.info()).error

        await until(is_refused, what="the managers refuse the clone")
        assert wg_show(clone, "public-key") == wg_show(original, "public-key")
        assert not wg_show(clone, "peers")
        assert original.address in wg_show(manager, "endpoints")

        await clone.client.node.leave()
        await cluster.join([clone])
        assert reaches(clone, SECOND_ADDRESS, timeout_s=10)


async def test_a_conversion_that_is_canceled_before_any_switch_leaves_nothing() -> None:
    async with Cluster(workers=1, spec=ClusterSpec(heartbeat_period_s=20.0), network=Namespaces()) as cluster:
        manager, worker = cluster.nodes

        async def is_prepared() -> bool:
            return (await cluster.client.nodes.get(manager.name)).is_prepared_for_mesh

        with open_in(worker.location.netns, lambda: socket.socket(type=socket.SOCK_DGRAM)) as other_program:
            other_program.bind(("", DEFAULT_MESH_PORT))
            await cluster.client.cluster.convert_to_mesh(MeshSpec())
            await until(is_prepared, what="the manager has its device")
            await manager.cli("operation", "cancel", "conversion")
            await until(
                lambda: asyncio.to_thread(lambda: not (manager.state_dir / "run/mesh").exists()), what="it is gone"
            )
        assert_no_trace_of_mesh(manager)
        assert not await cluster.client.operations.list()


@pytest.mark.needs("busybox")
async def test_a_new_swarm_has_the_mesh_and_can_turn_it_off_while_it_has_one_node() -> None:
    cluster = Cluster(network=Namespaces())
    try:
        manager, worker = cluster.new_node(), cluster.new_node()
        worker.wrap = WITHOUT_WG
        for node in (manager, worker):
            node.start()
        for node in (manager, worker):
            await node.ready()
        await manager.cli("swarm", "init", "--dispatcher-heartbeat=20s")
        created = await manager.client.cluster.join_tokens()
        assert (await manager.client.node.info()).data_addr == FIRST_ADDRESS
        assert created.addr == f"{manager.address}:2377"
        server = ("sh", "-c", "exec busybox httpd -f -p $HOST:$PORT -h /etc")
        await manager.cli("service", "create", "--quiet", "--process", "--name", "web", "-p", "8080:80", *server)

        for command in (("init",), ("join", "--token", created.tokens.worker, created.addr)):
            refusal = (await worker.cli("swarm", *command, check=False)).err
            assert ("apt-get install wireguard-tools" in refusal, "--mesh=false" in refusal) == (True, True)
        assert len(await manager.client.nodes.list()) == 1

        await manager.cli("swarm", "update", "--mesh=false", stdin=b"y\n", timeout_s=180)
        assert (await manager.client.node.info()).data_addr == manager.address
        assert device_name(manager) not in run_on_host(manager, "ip", "link")
        assert "10.253." not in run_on_host(manager, "ip", "route")
        assert not (manager.state_dir / "mesh").exists()
        await worker.cli("swarm", "join", "--token", created.tokens.worker, created.addr)
        fetch = [*worker.location.nsenter, "busybox", "wget", "-qO-", f"http://{worker.address}:8080/passwd"]
        await until(
            lambda: asyncio.to_thread(
                lambda: b"root" in subprocess.run(fetch, capture_output=True, check=False).stdout
            ),
            what="the service is reached through the new node",
        )
        assert not [issue for issue in await manager.client.cluster.issues() if issue.condition.startswith("mesh_")]
    finally:
        await cluster.close()
        await asyncio.to_thread(cluster.discard)
