"""Cluster stats on real nodes: known load, any manager, the commands, /metrics and a leader change."""

from __future__ import annotations

import asyncio
import json
import sys
import urllib.error
import urllib.request

import pytest

from scripts.cluster import Cluster, LoopbackBlock, until
from swarmpy.errors import SwarmError
from swarmpy.model.networking.endpoints import AppProtocol
from swarmpy.model.spec.service_spec import PortSpec
from swarmpy.util.addresses import METRICS_PORT_MANAGER, METRICS_PORT_WORKER
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.managers import other_managers, wait_for_tasks
from tests.support.swarm import TARGET, process_spec

pytestmark = pytest.mark.e2e

PUBLISHED = 18432
ALLOCATED_BYTES = 64 << 20
SERVER = f"""
import http.server, os
ballast = b"x" * {ALLOCATED_BYTES}
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(int(self.path[1:]))
        self.end_headers()
http.server.HTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"""


def get(url):
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=30) as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        error.close()
        return ""


async def wait_for_service(node, condition):
    async def poll():
        (found,) = await node.client.stats.services(["web"], timeout_s=60)
        return found if condition(found) else None

    return await until(poll, what="the stats of web are as expected", deadline_s=60)


async def test_known_load_is_reported_by_any_manager_and_after_a_leader_change():
    async with Cluster(managers=3, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        port = PortSpec(target=TARGET, published=PUBLISHED, app_protocol=AppProtocol.HTTP)
        await cluster.client.services.create(process_spec("web", sys.executable, "-c", SERVER, ports=(port,)))
        await wait_for_tasks(cluster, "web", 1)
        leader = await cluster.leader()
        follower = other_managers(cluster, leader)[0]
        for node in cluster.nodes:
            for status in (200, 200, 404, 500):
                await asyncio.to_thread(get, f"http://{node.address}:{PUBLISHED}/{status}")

        web = await wait_for_service(follower, lambda web: web.totals.requests >= 12 and web.measured_tasks)
        assert (web.totals.requests, web.totals.errors) == (12, 3)
        assert ALLOCATED_BYTES < web.usage.memory_bytes < 1.5 * ALLOCATED_BYTES
        task = json.loads((await follower.cli("service", "stats", "--format", "json", "web")).out)
        assert (task["Name"], task["Totals"]) == ("web.1", {"connections": 12, "requests": 12, "errors": 3})
        nodes = await follower.cli("node", "stats", "--format", "{{.Name}} {{.DiskPerc}}")
        assert (nodes.out.count("%"), nodes.err) == (3, "")
        assert (await follower.cli("top")).out.startswith("Nodes: 3   Services: 1   Running tasks: 1\n")
        metrics = await asyncio.to_thread(get, f"http://{follower.address}:{METRICS_PORT_MANAGER}/metrics")
        assert f'swarmpy_service_errors_total{{id="{web.id}",service="web"}} 3.0' in metrics
        assert await until(lambda: follower.client.stats.history(node=leader.name), what="there is history")
        with pytest.raises(SwarmError, match="no such service: nothing"):
            await follower.client.stats.history(service="nothing")

        leader.kill("manager")
        web = await wait_for_service(follower, lambda web: web.totals.requests == 0 and web.measured_tasks)
        assert web.usage.memory_bytes > ALLOCATED_BYTES


async def test_metrics_listen_only_on_the_configured_address(tmp_path):
    network = LoopbackBlock()
    chosen = network.address(200)
    (tmp_path / "node.toml").write_text(f'[metrics]\naddress = "{chosen}"\n')
    async with Cluster(network=network, state_dirs={"node1": tmp_path}) as cluster:
        assert (await cluster.client.node.info()).metrics_addr == f"{chosen}:{METRICS_PORT_WORKER}"
        for port, name in (
            (METRICS_PORT_WORKER, "swarmpy_worker_"),
            (METRICS_PORT_MANAGER, "swarmpy_cluster_stats_up"),
        ):
            assert name in await asyncio.to_thread(get, f"http://{chosen}:{port}/metrics")
            with pytest.raises(urllib.error.URLError, match="refused"):
                await asyncio.to_thread(get, f"http://{cluster.manager.address}:{port}/metrics")
