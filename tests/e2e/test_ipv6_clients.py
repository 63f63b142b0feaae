"""The address that a task sees for the IPv6 clients of its published ports."""

from __future__ import annotations

import asyncio
import socket
import sys

import pytest

from scripts.cluster import Cluster, until
from scripts.cluster.internet import Internet
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.util.addresses import PUBLIC_CLIENT_ADDRESS, PUBLIC_CLIENT_TOS
from swarmpy.worker.machine.namespace import open_in

pytestmark = [pytest.mark.e2e, pytest.mark.needs("mesh", "ipv6", "haproxy")]

CLIENT = 9
REPORT_PEER = """
import contextlib, select, socket
tcp = [socket.create_server(("", port)) for port in (8000, 8001)]
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("", 8000))
while True:
    ready = select.select([*tcp, udp], [], [])[0][0]
    if ready is udp:
        peer = udp.recvfrom(1)[1]
        udp.sendto(peer[0].encode(), peer)
    else:
        sock, peer = ready.accept()
        with sock, contextlib.suppress(OSError):
            sock.send(peer[0].encode())
            while sock.recv(1000):
                pass
"""


async def seen_address(location, address, port, kind=socket.SOCK_STREAM, tos=0):
    """Return the source address that the task reports to a client at `location`."""

    def request():
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with open_in(location.netns, lambda: socket.socket(family, kind)) as sock:
            sock.settimeout(1)
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, tos)
            try:
                sock.connect((address, port))
                sock.send(b"?")
                return sock.recv(100).decode()
            except OSError:
                return ""

    return await until(lambda: asyncio.to_thread(request), what=f"port {port} of {address} responds")


async def test_public_ipv6_clients_do_not_get_a_nodes_private_address():
    internet, spec = Internet({}), ClusterSpec(heartbeat_period_s=20.0, mesh=MeshSpec())
    async with Cluster(workers=1, spec=spec, network=internet) as cluster:
        node, client = cluster.manager, internet.locate(CLIENT)
        await node.cli("network", "create", "--driver", "overlay", "net")
        ports = ("81:8000", "81:8000/udp", "82:8000,mode=host", "83:8001,proxy-protocol=v1")
        flags = ("--network=net", "--constraint=node.role==manager", "--route=a.test:8000,tls=off")
        command = (*(f"--publish={port}" for port in ports), "--process", sys.executable, "-c", REPORT_PEER)
        await node.cli("service", "create", "--detach", "--name=peer", *flags, *command)

        for address in ("2001:db8::1", "2001:db8::2"):
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                assert await seen_address(client, address, 81, kind) == str(PUBLIC_CLIENT_ADDRESS)
        assert await seen_address(client, cluster.workers[0].address, 81) == str(PUBLIC_CLIENT_ADDRESS)
        assert await seen_address(client, "2001:db8::1", 82) == str(PUBLIC_CLIENT_ADDRESS)

        own = (await node.client.node.info()).data_addr
        assert await seen_address(client, "2001:db8::1", 83) == own
        assert await seen_address(node.location, "::1", 81) == own
        assert await seen_address(client, node.address, 82, tos=PUBLIC_CLIENT_TOS) == client.address

        async def has_ipv6_addresses():
            nodes = (await node.client.routes.list()).nodes
            return sorted(one.other_addrs for one in nodes) == [("2001:db8::1",), ("2001:db8::2",)]

        await until(has_ipv6_addresses, what="the nodes have reported the addresses for AAAA records")
