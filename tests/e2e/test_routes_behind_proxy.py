"""`route explain` behind a proxy that terminates TLS. A second HAProxy imitates Cloudflare's three modes."""

from __future__ import annotations

import asyncio
import json
import socket
import subprocess
import time
from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from scripts.cluster import Cluster, until
from swarmpy.model.networking.route import EdgeSpec
from swarmpy.security.server_certificates import issue_internal, new_internal_root
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.ports import free_port
from tests.support.swarm import TARGET, WHOAMI

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy")]

MODES = ("flexible", "full", "strict")
CONFIG = """
global
    maxconn 100
defaults
    mode http
    retries 0
    timeout connect 60s
    timeout client 60s
    timeout server 60s
frontend proxy
    bind fd@{http_fd}
    bind fd@{https_fd} ssl crt site.pem
    http-request redirect location https://localhost:{https}%[path] unless {{ ssl_fc }}
    http-request set-header x-forwarded-proto https
    http-request set-var(txn.mode) path,field(2,/)
    http-request set-path /
    http-response replace-header location (.*) \\1%[var(txn.mode)]
    use_backend %[var(txn.mode)]
backend flexible
    server node {node}:{http}
backend full
    server node {node}:{https} ssl sni str(localhost) verify none
backend strict
    server node {node}:{https} ssl sni str(localhost) verify required ca-file root.pem
    http-after-response set-status 526 if {{ status 503 }}
"""


@contextmanager
def run_proxy(directory, node, http, https):
    """Serve `localhost` on the ports of the routes. A request's path selects the mode."""
    root = new_internal_root("public", time.time())
    site = issue_internal(root, "localhost", time.time())
    (directory / "root.pem").write_bytes(root.cert_pem)
    (directory / "site.pem").write_bytes(site.chain_pem + site.key_pem)
    with socket.create_server(("127.0.0.1", http)) as plain, socket.create_server(("127.0.0.1", https)) as secure:
        fds = {"http_fd": plain.fileno(), "https_fd": secure.fileno()}
        (directory / "proxy.cfg").write_text(CONFIG.format(node=node, http=http, https=https, **fds))
        with subprocess.Popen(["haproxy", "-f", "proxy.cfg"], cwd=directory, pass_fds=list(fds.values())) as process:
            try:
                yield
            finally:
                process.kill()


async def test_the_fault_of_each_mode_is_named_until_it_is_fixed(tmp_path):
    http, https = free_port(), free_port()
    async with Cluster(spec=replace(SLOW_HEARTBEAT_SPEC, edge=EdgeSpec(http_port=http, https_port=https))) as cluster:
        node = cluster.manager

        async def is_served():
            listing = await node.client.routes.list()
            is_ready = listing.routes[0].ready_tasks and all(one.expires_at for one in listing.routes[0].certificates)
            return is_ready and listing.nodes and listing.nodes[0].is_current

        async def explain(mode):
            await until(is_served, what="the route is served")
            command = ("route", "explain", "--format=json", f"localhost/{mode}")
            result = await node.cli(*command, check=False, environ={"SSL_CERT_FILE": str(tmp_path / "root.pem")})
            last = json.loads(result.out.splitlines()[-1])
            assert (last["Subject"], result.status) == ("URL", last["Outcome"] == "failed")
            return f"{last['Outcome']}: {last['Message'].partition(' ')[2]}; {last['Fix']}"

        works = "ok: responds with 200; "
        with run_proxy(tmp_path, node.address, http, https):
            route = f"--route=localhost:{TARGET},tls=off"
            await node.cli("service", "create", "--detach", "--name=shop", route, "--process", *WHOAMI)
            flexible, full, strict = await asyncio.gather(*map(explain, MODES))
            assert flexible == works
            assert (full.startswith("failed: responds with 503"), "--tls acme shop" in full) == (True, True)
            assert (strict.startswith("failed: responds with 526"), "--acme-dns" in strict) == (True, True)

            await node.cli("secret", "create", "site", str(tmp_path / "site.pem"))
            await node.cli("service", "update", "--detach", "--tls=secret:site", "shop")
            flexible, strict = await asyncio.gather(explain("flexible"), explain("strict"))
            assert (flexible.startswith("failed: redirects in a loop"), strict) == (True, works)

            await node.cli("swarm", "update", "--route-trusted-proxy=127.0.0.0/8")
            assert await explain("flexible") == works
