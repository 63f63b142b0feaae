"""Canaries in real traffic: weights in the kernel, their DNS name, and a rollback on errors."""

import asyncio
import collections

import pytest

from tests.support.link_hosts import connect
from tests.support.overlay_swarm import IMAGE, SLEEP, OverlaySwarm, address

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers")]

# Both ports respond with $VERSION. With BROKEN set, the CGI script on port 81 answers 500.
SERVE = r"""mkdir -p /w/cgi-bin; echo $VERSION > /w/index.html
printf '#!/bin/sh\nprintf "HTTP/1.0 ${BROKEN:-200} X\\r\\n\\r\\n"' > /w/cgi-bin/check; chmod +x /w/cgi-bin/check
trap 'exit 0' TERM; httpd -f -p 80 -h /w & httpd -f -p 81 -h /w & wait"""


def fetch(node, port, path="/"):
    """Send a request from a node's host to its published port, and return the response."""
    with connect(node.location.nsenter[1].removeprefix("--net="), node.address, port, timeout_s=5) as sock:
        sock.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
        return b"".join(iter(lambda: sock.recv(1 << 16), b"")).decode()


async def test_a_canary_gets_its_weight_and_its_name_and_is_rolled_back_for_errors():
    async with OverlaySwarm(2) as swarm:
        cli, network = swarm.manager.cli, await swarm.create_network("front")
        ports = ("-p", "8080:80", "-p", "8081:81/http")
        common = ("service", "create", "-d", "--network", "front", "--name")
        await cli(*common, "web", "--replicas", "2", *ports, "-e", "VERSION=old", IMAGE, "sh", "-c", SERVE)
        await cli(*common, "client", IMAGE, *SLEEP)
        await swarm.running("web", 2)
        (client,), vip = await swarm.running("client", 1), await swarm.vip("web", network)

        async def wait_for_shares(**expected):
            senders = [lambda: swarm.get(client, vip), *(lambda n=n: fetch(n, 8080).split()[-1] for n in swarm.nodes)]

            async def poll():
                return all(collections.Counter(send() for _ in range(20)) == expected for send in senders)

            await swarm.until(poll, what=f"the VIP and the published ports divide requests as {expected}")

        release = ("--update-canary", "1", "--update-canary-weight", "10%", "--update-max-errors", "2%")
        await cli("service", "update", "-d", "--env-add", "VERSION=new", "--env-add", "BROKEN=500", *release, "web")
        await wait_for_shares(old=18, new=2)
        (canary,) = (task for task in await swarm.live("web") if task.spec_version == 2)
        assert swarm.resolve(client, "canary.web") == (0, {address(canary, network)})

        async def is_rolled_back():
            await asyncio.to_thread(lambda: [fetch(swarm.nodes[1], 8081, "/cgi-bin/check") for _ in range(50)])
            return (await swarm.client.services.get("web")).service.release.rollback_reason

        reason = await swarm.until(is_rolled_back, what="the canary is rolled back")
        assert reason.startswith(f"canary web.{canary.slot}: 100% errors in ")
        assert reason.endswith("; version 1 has 0%")
        await wait_for_shares(old=20)
        assert swarm.resolve(client, "canary.web")[1] == set()
        assert "service analysis: failed" in (await cli("events", "--since", "1h", "--until", "0s")).out
        await swarm.remove("web")
        await swarm.remove("client")
