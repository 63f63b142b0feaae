"""Automatic certificates on three managers that all serve routes, with Pebble as the CA."""

from __future__ import annotations

import asyncio
import json
import ssl
import time

import aiohttp
import pytest
from aiohttp import web
from msgspec.structs import replace

from scripts.cluster import Cluster, until
from swarmpy.model.networking.route import EdgeSpec
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.managers import wait_for_managers
from tests.support.pebble import CHALLENGE, DOWNLOAD, FINALIZE, NEW_ACCOUNT, NEW_ORDER, run_pebble
from tests.support.ports import free_port
from tests.support.swarm import TARGET, WHOAMI

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy", "pebble")]


async def served_certificate(address, port, host, context):
    """Return the serial number of the verified certificate that a node serves for `host`, or None."""
    try:
        _, writer = await asyncio.open_connection(address, port, ssl=context, server_hostname=host)
    except (ssl.SSLError, ConnectionError):
        return None
    serial = writer.get_extra_info("peercert")["serialNumber"]
    writer.transport.abort()
    return serial


async def wait_until_served(cluster, port, host, context, *, but=None, deadline_s=45):
    """Wait until all nodes serve the same certificate for `host`, other than `but`, and return its serial number."""

    async def poll():
        serials = {await served_certificate(node.address, port, host, context) for node in cluster.nodes}
        return serials.pop() if len(serials) == 1 and but not in serials else None

    return await until(poll, what=f"all nodes serve one certificate for {host}", deadline_s=deadline_s)


async def use_ca(node, ca, tmp_path):
    (tmp_path / "ca.pem").write_text(ca.ca_pem)
    flags = ("--acme-directory", ca.directory, "--acme-ca", str(tmp_path / "ca.pem"))
    await node.cli("swarm", "update", *flags, "--acme-email", "ops@example.test")


async def test_one_order_per_name_with_the_leader_killed_at_each_step(tmp_path):
    http, https = free_port(), free_port()
    spec = replace(SLOW_HEARTBEAT_SPEC, edge=EdgeSpec(http_port=http, https_port=https))
    async with Cluster(managers=3, spec=spec) as cluster, run_pebble(tmp_path, cluster[2].address, http) as ca:
        started_at, context = time.time(), await ca.client_context()
        await use_ca(cluster.manager, ca, tmp_path)
        await cluster.manager.cli("service", "create", "--detach", "--name", "shop", "--process", *WHOAMI)
        steps = (NEW_ACCOUNT, NEW_ORDER, CHALLENGE, FINALIZE, DOWNLOAD)
        for number, step in enumerate(steps, 1):
            await wait_for_managers(cluster, *cluster.nodes)
            leader, host = await cluster.leader(), f"shop{number}.test"
            ca.after[step] = lambda leader=leader: leader.kill("manager")
            follower = next(node for node in cluster.nodes if node is not leader)
            await follower.cli("service", "update", "--detach", "--route-add", f"{host}:{TARGET}", "shop")
            await wait_until_served(cluster, https, host, context)
            assert (ca.after, ca.count(NEW_ORDER), ca.count(FINALIZE)) == ({}, number, number)

        await wait_for_managers(cluster, *cluster.nodes)
        events = ("events", "--since", f"{started_at:.3f}", "--until", f"{time.time():.3f}", "--format", "json")
        commands = (("route", "ls", "--format", "json"), ("service", "inspect", "shop"), ("info",), events)
        outputs = [result.out for result in await asyncio.gather(*(follower.cli(*one) for one in commands))]
        assert "PRIVATE KEY" not in "".join([*outputs, *(node.log() for node in cluster.nodes)])


async def test_no_request_fails_during_a_renewal(tmp_path):
    http, https = free_port(), free_port()
    spec = replace(SLOW_HEARTBEAT_SPEC, edge=EdgeSpec(http_port=http, https_port=https))
    async with Cluster(spec=spec) as cluster, run_pebble(tmp_path, cluster[0].address, http, lifetime_s=12) as ca:
        context = await ca.client_context()
        await use_ca(cluster.manager, ca, tmp_path)
        route = ("--route", f"shop.test:{TARGET}")
        await cluster.manager.cli("service", "create", "--name", "shop", *route, "--process", *WHOAMI)
        first = await wait_until_served(cluster, https, "shop.test", context)
        url, options = f"https://{cluster[0].address}:{https}/", {"ssl": context, "server_hostname": "shop.test"}
        async with asyncio.TaskGroup() as group, aiohttp.ClientSession(headers={"Host": "shop.test"}) as session:
            renewal = group.create_task(wait_until_served(cluster, https, "shop.test", context, but=first))
            while not renewal.done():
                async with session.get(url, **options) as response:
                    assert (response.status, bool(await response.read())) == (200, True)
                await asyncio.sleep(0.01)


async def test_a_forced_renewal_succeeds_only_once_the_new_certificate_is_served(tmp_path):
    http, https = free_port(), free_port()
    spec = replace(SLOW_HEARTBEAT_SPEC, edge=EdgeSpec(http_port=http, https_port=https))
    async with Cluster(spec=spec) as cluster, run_pebble(tmp_path, cluster[0].address, http) as ca:
        node, context = cluster.manager, await ca.client_context()
        await use_ca(node, ca, tmp_path)
        ca.suggest_renewal(-20, -10)  # as for a revoked certificate
        await node.cli("service", "create", "-d", "--name", "shop", f"--route=shop.test:{TARGET}", "--process", *WHOAMI)

        async def is_renewed():
            return ca.count(DOWNLOAD) == 2

        await until(is_renewed, what="the CA's window has caused a renewal")
        first = await wait_until_served(cluster, https, "shop.test", context)
        assert "shop.test: renewed" in (await node.cli("route", "renew", "SHOP.test")).out
        second = await served_certificate(node.address, https, "shop.test", context)
        assert (second not in (first, None), ca.count(DOWNLOAD)) == (True, 3)

        ca.responses[NEW_ORDER] = lambda: web.json_response({"detail": "closed today"}, status=403)
        failed = await node.cli("route", "renew", "shop.test", check=False)
        assert (failed.status, "closed today" in failed.err) == (1, True)
        assert await served_certificate(node.address, https, "shop.test", context) == second


async def test_a_taken_http_port_is_named_by_the_deploy_and_by_the_certificates_issue(tmp_path):
    http, https = free_port(), free_port()
    spec = replace(SLOW_HEARTBEAT_SPEC, edge=EdgeSpec(http_port=http, https_port=https))
    shop = {
        "command": WHOAMI,
        "deploy": {"update_config": {"monitor": "1ms"}},
        "x-swarmpy": {"runtime": "process", "routes": [f"shop.test:{TARGET}"]},
    }
    (tmp_path / "stack.yaml").write_text(json.dumps({"services": {"shop": shop}}))
    async with Cluster(spec=spec) as cluster, run_pebble(tmp_path, cluster[0].address, http) as ca:
        node = cluster.manager
        await use_ca(node, ca, tmp_path)

        async def find_issue():
            issues = await node.client.cluster.issues()
            return next((one for one in issues if one.condition == "certificate_failed"), None)

        async with await asyncio.start_server(lambda _, writer: writer.close(), node.address, http):
            deployed = await node.cli("stack", "deploy", "-c", str(tmp_path / "stack.yaml"), "s")
            assert f"cannot listen on port {http}: address already in use by the program " in deployed.err
            issue = await until(find_issue, what="the order has failed")
        assert issue.cause.startswith(f"port {http} could not be opened on ")
        assert "the order is then repeated at once" in issue.fix


async def test_routes_take_over_from_the_stacks_own_proxy(tmp_path):
    http, https = free_port(), free_port()
    spec = replace(SLOW_HEARTBEAT_SPEC, edge=EdgeSpec(http_port=http, https_port=https))
    common = {"command": WHOAMI, "deploy": {"update_config": {"monitor": "1ms"}}}
    proxy = common | {"ports": [f"{http}:{TARGET}"], "x-swarmpy": {"runtime": "process"}}
    shop = common | {"x-swarmpy": {"runtime": "process", "routes": [f"shop.test:{TARGET}"]}}
    async with Cluster(spec=spec) as cluster, run_pebble(tmp_path, cluster[0].address, http) as ca:
        node, context = cluster.manager, await ca.client_context()
        await use_ca(node, ca, tmp_path)

        async def deploy(*flags, **services):
            (tmp_path / "stack.yaml").write_text(json.dumps({"services": services}))
            done = await node.cli("stack", "deploy", *flags, "-c", str(tmp_path / "stack.yaml"), "s", timeout_s=180)
            return done.err

        async def has_failed():
            return any(route.certificates[0].problem for route in (await node.client.routes.list()).routes)

        await deploy(proxy=proxy)
        assert (await deploy(shop=shop)).count(f"port {http}: address already in use by service s_proxy;") == 1
        await until(has_failed, what="the first order has failed")
        warnings = [line for line in (await deploy("--prune", shop=shop)).splitlines() if "Warning" in line]
        assert warnings == [f"Warning: this deploy removes port {http}/tcp of s_proxy"]
        assert await served_certificate(node.address, https, "shop.test", context)
