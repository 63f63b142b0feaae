"""HAProxy accepts our configurations without a warning: what one version deprecates, a later one refuses."""

import asyncio
import subprocess

import pytest

from swarmpy.daemon import haproxy
from swarmpy.model.networking.route import ProxyProtocolSpec
from tests.support.edge_site import new_rig, plain

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy")]


@pytest.mark.parametrize("config", [haproxy.CONFIG, haproxy.PROXY_PROTOCOL_CONFIG])
async def test_haproxy_has_no_warning_about_the_configuration(config):
    async with new_rig(proxy_protocol=config == haproxy.PROXY_PROTOCOL_CONFIG) as rig:
        proxy_protocol = ProxyProtocolSpec(("127.0.1.0/24",), rig.http_port, rig.https_port)
        await rig.set_routes(plain(), proxy_protocol=proxy_protocol)
        command = [*haproxy.command_line(str(rig.directory / "run" / config)), "-c"]
        output = await asyncio.to_thread(subprocess.check_output, command, stderr=subprocess.STDOUT)
    warnings = (line for line in output.splitlines() if line.startswith(b"[WARNING]"))
    assert [line for line in warnings if not any(marker in line for marker in haproxy.NOISE_MARKERS)] == []
