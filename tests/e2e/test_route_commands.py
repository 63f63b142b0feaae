"""The example stack with routes, and what `swarmpy route` reports about it."""

import asyncio
import json
import ssl
import sys

import aiohttp
import pytest

from scripts.cluster import ROOT, Cluster, until
from swarmpy.util.addresses import CONTROL_PORT
from tests.support.ports import free_port

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy")]


async def test_the_example_stack_is_served_and_explained():
    async with Cluster(managers=1) as cluster:
        node = cluster.manager
        http_port, https_port = free_port(), free_port()
        await node.cli("swarm", "update", f"--route-http-port={http_port}", f"--route-https-port={https_port}")
        file = str(ROOT / "examples/https/compose.yaml")
        environ = {"PWD": str(ROOT), "PYTHON": sys.executable}
        assert "Warning" not in (await node.cli("stack", "deploy", "-c", file, "site", environ=environ)).err
        tls = ssl.create_default_context(cadata=(await node.cli("route", "ca")).out)
        async with aiohttp.ClientSession(f"https://{node.address}:{https_port}", headers={"Host": "localhost"}) as http:
            for path, service in (("/", "site_web"), ("/api/", "site_api")):
                async with http.get(path, ssl=tls, server_hostname="localhost") as response:
                    assert f"service: {service}\n" in await response.text()

            async def is_counted():
                async with http.get("/api/", ssl=tls, server_hostname="localhost") as response:
                    await response.read()
                (api,) = await node.client.stats.services(["site_api"])
                return any(route.responses.get("2xx") and route.requests_per_s for route in api.routes)

            await until(is_counted, what="the leader has counted the route's responses")

        listed, explained = await asyncio.gather(
            node.cli("route", "ls", "--format", "json"), node.cli("route", "explain", "localhost/api/x")
        )
        rows = [(row["Route"], row["Ready"], row["Certificate"]) for row in map(json.loads, listed.out.splitlines())]
        assert rows == [("localhost", "2", "valid"), ("localhost/api", "1", "valid")]
        assert f"accepts connections on {http_port} and {https_port}" in explained.out

        await node.cli("service", "scale", "site_api=0")
        failed = await node.cli("route", "explain", "localhost/api", check=False)
        assert (failed.status, "service site_api, with 0 ready tasks" in failed.out) == (1, True)

        await node.cli("swarm", "update", "--route-http-port", str(CONTROL_PORT))

        async def is_reported():
            issues = await node.client.cluster.issues()
            return any(one.condition == "routes_failing" and str(CONTROL_PORT) in one.cause for one in issues)

        await until(is_reported, what="the taken port is an issue")


async def test_an_haproxy_that_is_too_old_is_not_used_and_is_named_in_the_status(tmp_path, monkeypatch):
    (tmp_path / "haproxy").write_text("#!/bin/sh\necho 'HAProxy version 2.4.24 2023/10/31'\n")
    (tmp_path / "haproxy").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    async with Cluster(managers=1) as cluster:
        node = cluster.manager
        await node.cli(
            "service",
            "create",
            "-d",
            "--name",
            "web",
            "--runtime",
            "process",
            "--route",
            "localhost:80,tls=off",
            "sleep",
            "60",
        )

        async def is_reported():
            return (await node.client.routes.list()).nodes

        await until(is_reported, what="the node has reported its HAProxy")
        listed, info = await asyncio.gather(node.cli("route", "ls"), node.cli("info"))
        for text in (listed.err, info.out):
            assert "haproxy is version 2.4, so this node serves no routes: install HAProxy 2.6 or later" in text
        assert "haproxy" not in node.pids()
