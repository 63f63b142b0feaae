"""Real containers whose image lacks the program of their health check."""

import asyncio

import pytest

from tests.e2e.test_local_restarts import OUTSIDE, get
from tests.support.images import Entry, busybox_image, write_layout_tar
from tests.support.overlay_swarm import IMAGE, OverlaySwarm, load_images

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "haproxy", "nft")]

WITH_CURL = "web:curl"
CURL = Entry("bin/curl", b'#!/bin/sh\nexec busybox wget -qO- "$1"\n', 0o755)
SERVE = (
    "mkdir /tmp/w; { test -e /bin/curl && echo -n old || echo -n new; cat /run/secrets/word; } > /tmp/w/index.html; "
    "trap 'exit 0' TERM; httpd -f -p 0.0.0.0:8000 -h /tmp/w & wait"
)


async def test_site_serves_after_an_update_to_an_image_without_the_program():
    async with OverlaySwarm(1) as swarm:
        (node,), outside = swarm.nodes, swarm.hosts.locate(OUTSIDE).netns
        check = {"Test": ["CMD", "curl", "http://localhost:8000/"], "Interval": 1_000_000_000}
        images = {
            WITH_CURL: busybox_image(files=[CURL], Healthcheck=check),
            "web:bare": busybox_image(Healthcheck=check),
        }
        write_layout_tar(swarm.root / "images.tar", images)
        await load_images(node, swarm.root / "images.tar")
        await node.cli("secret", "create", "word", "-", stdin=b"!")
        create = ("service", "create", "--drain-timeout=0s", "--user=www", "--secret=source=word,mode=0440")
        stateless = ("--name=plain", "-p=30001:8000", "--health-cmd=curl http://localhost:8000/ 2>/dev/null || exit 1")
        with_data = ("--name=data", "--route=web.test:8000,tls=off", "--mount=source=data,target=/data")
        await asyncio.gather(*(node.cli(*create, *own, WITH_CURL, "sh", "-c", SERVE) for own in (stateless, with_data)))
        hosts = (await node.cli("service", "exec", "plain", "grep", "-w", "localhost", "/etc/hosts")).out
        assert [line.split()[0] for line in hosts.splitlines() if "localhost" in line.split()] == ["127.0.0.1"]
        await node.cli("service", "update", "-d", f"--image={IMAGE}", "plain")
        await node.cli("service", "update", "-d", "--image=web:bare", "data")

        async def names_the_program(service: str) -> bool:
            return "program 'curl' is missing" in (await node.cli("service", "ps", "--no-trunc", service)).out

        await swarm.until(lambda: names_the_program("plain"), what="the program behind `|| exit 1` is found missing")
        await swarm.until(lambda: names_the_program("data"), what="the program of the image's check is found missing")
        await swarm.until(
            lambda: asyncio.to_thread(lambda: get(outside, node.address, 80) == "new!"), what="the new version serves"
        )
        assert await asyncio.to_thread(lambda: {get(outside, node.address, 30001) for _ in range(12)}) == {"old!"}
