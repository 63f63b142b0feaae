"""The production checklist's load balancer, played by HAProxy, in front of a swarm whose subnet it shares."""

import asyncio
import contextlib
import socket
import subprocess
import sys
from functools import partial

import pytest

from swarmpy.worker.machine.namespace import open_in
from tests.support.edge import unverified
from tests.support.overlay_swarm import IMAGE, SLEEP, OverlaySwarm
from tests.support.pages import blocks, commands

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "mesh", "ipv6", "haproxy")]

BALANCER, CLIENT = 50, 90
FORGED = b"PROXY TCP4 192.0.2.66 192.0.2.1 1 80\r\n"
REQUEST = b"GET / HTTP/1.0\r\nHost: web.test\r\nX-Forwarded-For: 192.0.2.66\r\n\r\n"
REPORT_CLIENT = """
from http.server import *
class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write("|".join(self.headers.get_all("X-Forwarded-For", ())).encode())
ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""


async def seen_client(netns, address, port, header=b""):
    """Return the client that the task sees, `closed` or `refused`, or the status of any other response."""

    def request():
        with open_in(netns, lambda: socket.create_connection((address, port), 60)) as sock:
            sock.sendall(header)
            with unverified().wrap_socket(sock, server_hostname="web.test") if port == 443 else sock as stream:
                stream.sendall(REQUEST)
                head, _, body = b"".join(iter(lambda: stream.recv(4096), b"")).decode().partition("\r\n\r\n")
        return body if " 200 " in head else head[9:12] or "closed"

    try:
        return await asyncio.to_thread(request)
    except ConnectionRefusedError:
        return "refused"
    except TimeoutError:
        raise
    except OSError:
        return "closed"


async def wait_until_seen(swarm, expected, netns, address, port, header=b""):
    async def is_seen():
        return await seen_client(netns, address, port, header) == expected

    await swarm.until(is_seen, what=f"a request to port {port} of {address} results in {expected}")


def add_addresses(location, number):
    """Give a host addresses on a second IPv4 network and on an IPv6 network, as a cloud's private network would."""
    for arguments in ((f"10.84.0.{number}/24",), (f"fd84::{number}/64", "nodad")):
        subprocess.run([*location.nsenter, "ip", "address", "add", *arguments, "dev", "eth0"], check=True)


@contextlib.contextmanager
def run_load_balancer(swarm):
    """Run HAProxy with the manual's configuration."""
    (text,) = (block.text for block in blocks("examples/proxies/README.md") if "send-proxy-v2" in block.text)
    (config := swarm.root / "balancer.cfg").write_text(text.replace("203.0.113.", "10.83.0."))
    command = [*swarm.hosts.locate(BALANCER).nsenter, "haproxy", "-db", "-q", "-n", "100", "-f", config]
    with subprocess.Popen(command) as process:
        try:
            yield
        finally:
            process.kill()


async def test_tasks_get_the_clients_address_which_no_one_can_forge():
    async with OverlaySwarm(2, mesh=True) as swarm:
        cli, (first, second) = swarm.manager.cli, swarm.nodes
        balancer, client = swarm.hosts.locate(BALANCER), swarm.hosts.locate(CLIENT)
        until_seen = partial(wait_until_seen, swarm)

        app = ("--route=web.test:8000", "--tls=internal", "--process", sys.executable, "-c", REPORT_CLIENT)
        await cli("service", "create", "-d", "--name=web", "--constraint=node.role==manager", *app)
        for node in swarm.nodes:
            await until_seen(client.address, client.netns, node.address, 443)
        pids = [node.pid("haproxy") for node in swarm.nodes]

        (command,) = (entry.text for entry in commands("docs/guide/production.md") if "proxy-protocol" in entry.text)

        async def switch_over():
            await cli(*command.replace("203.0.113.", "10.83.0.").split()[1:])
            for node in swarm.nodes:
                await until_seen("308", balancer.netns, node.address, 10080, FORGED)

        async with asyncio.TaskGroup() as group:
            switching = group.create_task(switch_over())
            while not switching.done():
                for node in swarm.nodes:
                    assert await seen_client(client.netns, node.address, 443) == client.address
                await asyncio.sleep(0.05)

        with run_load_balancer(swarm):
            await until_seen(client.address, client.netns, balancer.address, 443)
            await until_seen("308", client.netns, balancer.address, 80)
            await until_seen("400", client.netns, balancer.address, 80, FORGED)
        assert await seen_client(client.netns, first.address, 80, FORGED) == "400"
        assert await seen_client(client.netns, first.address, 10080, FORGED) == "closed"

        # These ranges contain the nodes, the mesh and the containers.
        ranges = ("10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "127.0.0.0/8", "fc00::/7")
        await cli("swarm", "update", *(f"--route-proxy-protocol-from={cidr}" for cidr in ranges))
        for number, location in ((1, first.location), (2, second.location), (BALANCER, balancer)):
            add_addresses(location, number)
        await cli("network", "create", "--driver=overlay", "--ipv6", "dual")
        await cli("service", "create", "-d", "--name=forger", "--mode=global", "--network=dual", IMAGE, *SLEEP)
        containers = [swarm.netns_path(task) for task in await swarm.running("forger", 2)]
        for address in ("10.84.0.1", "fd84::1"):
            await until_seen("308", balancer.netns, address, 10080, FORGED)
            await until_seen("closed", second.location.netns, address, 10080, FORGED)
        assert await seen_client(first.location.netns, "127.0.0.1", 10080, FORGED) == "closed"
        on_mesh = (await first.client.node.info()).data_addr
        for netns in (*containers, second.location.netns):
            for address in (first.address, "10.84.0.1", "fd84::1"):
                await until_seen("308", netns, address, 80)  # so the path works, and only the port refuses it
                assert await seen_client(netns, address, 10080, FORGED) == "closed"
            assert await seen_client(netns, on_mesh, 10080, FORGED) in ("closed", "refused")  # by the mesh's own guard

        await cli("swarm", "update", "--route-proxy-protocol-from=")
        await until_seen("refused", balancer.netns, first.address, 10080, FORGED)
        assert [node.pid("haproxy") for node in swarm.nodes] == pids
        await swarm.remove("forger")
        await swarm.remove("web")
