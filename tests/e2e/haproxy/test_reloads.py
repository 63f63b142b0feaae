"""Routes keep serving through reloads and restarts, including failed ones."""

import asyncio
import socket
import ssl
from pathlib import Path

import aiohttp
import pytest

from scripts.cluster.polling import until
from swarmpy.api.v1.edge_pb2 import EdgeCertificate
from tests.support.edge import LOCALHOST, self_signed, trusting
from tests.support.edge_site import CERTIFICATE, HOST, SECURE, TLS, plain

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy"), pytest.mark.asyncio(loop_scope="module")]


async def wait_until_served_with_tls(rig):
    """Endpoints count as applied after a few seconds even if HAProxy is still starting, as on a busy machine."""

    async def is_served():
        try:
            return (await rig.get(HOST, tls=TLS)).status == 200
        except OSError:
            return False

    await until(is_served, what="the route is served again")


async def test_a_websocket_outlasts_a_renewal_a_new_route_and_the_controller(rig, app):
    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    url, renewed = f"https://{LOCALHOST}:{rig.https_port}/ws", self_signed(HOST)
    async with (
        aiohttp.ClientSession(headers={"Host": HOST}) as session,
        session.ws_connect(url, ssl=TLS, server_hostname=HOST) as websocket,
    ):
        await rig.restart_controller()
        await rig.set_tasks(one=app.port)
        await rig.set_routes(SECURE, plain("new.test"), certificates=[renewed])
        await websocket.send_str("still here")
        assert await websocket.receive_str() == "still here"
    assert (await rig.get(HOST, tls=trusting(renewed))).status == 200
    with pytest.raises(ssl.SSLCertVerificationError):
        await rig.get(HOST, tls=TLS)


async def test_an_unusable_certificate_is_reported_and_the_old_one_stays(rig):
    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    broken = EdgeCertificate(host=HOST, chain_pem=CERTIFICATE.chain_pem, key_pem=self_signed(HOST).key_pem)
    await rig.set_routes(SECURE, certificates=[broken])
    assert f"cannot use the certificate of {HOST}" in rig.controller.status[1][0]
    assert (await rig.get(HOST, tls=TLS)).status == 200


async def test_a_taken_port_is_reported_and_the_old_one_keeps_serving(rig):
    await rig.set_routes(plain())
    with socket.create_server((LOCALHOST, 0)) as other:
        await rig.set_routes(plain(), http_port=other.getsockname()[1])
        assert "address already in use" in rig.controller.status[1][0]
        assert (await rig.get(HOST)).status == 200
        await rig.set_routes(plain())


async def test_a_port_that_was_taken_while_the_node_was_stopped_leaves_the_other_one_serving(rig, app):
    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    await rig.stop_controller()
    await rig.kill_haproxy()
    with socket.create_server((LOCALHOST, rig.http_port)):
        await rig.restart_controller()
        await rig.set_tasks(one=app.port)
        await wait_until_served_with_tls(rig)
        assert "address already in use" in rig.controller.status[1][0]


async def test_routes_return_from_disk_without_a_manager_and_go_with_the_last_route(rig, app):
    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    await rig.kill_haproxy()
    await rig.restart_controller()
    await wait_until_served_with_tls(rig)
    assert "\nUid:\t0\t" not in await asyncio.to_thread(Path(f"/proc/{rig.haproxy.pid}/status").read_text)
    await rig.set_tasks(one=app.port)
    await rig.set_routes()
    assert rig.haproxy is None
