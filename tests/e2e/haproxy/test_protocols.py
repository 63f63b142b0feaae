"""HTTP/2, gRPC, TLS to the task, streams and large headers."""

import asyncio
import json
import re
import struct
from string import Template

import grpc
import pytest
from msgspec.structs import replace

from scripts.cluster.polling import until
from swarmpy.model.networking.endpoints import Backend, HostPort
from swarmpy.model.networking.route import HEADER_LIMIT_KIB
from swarmpy.worker.edge import config
from tests.support.edge import LOCALHOST, TARGET, App, backend, self_signed, serving, trusting
from tests.support.edge_site import (
    CERTIFICATE,
    HOST,
    HTPASSWD,
    SECURE,
    TLS,
    curl,
    grpc_task,
    new_rig,
    plain,
    seen_by_task,
)

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy"), pytest.mark.asyncio(loop_scope="module")]


@pytest.mark.needs("curl")
async def test_http2(rig):
    route = replace(SECURE, prefers_http2=True)
    await rig.set_routes(route, certificates=[CERTIFICATE])
    assert await curl(rig, "/echo", "-d", "body", "-w", " %{http_version}") == (0, b"body 2")
    await rig.set_routes(replace(route, basic_auth="users"), certificates=[CERTIFICATE], htpasswd=HTPASSWD + "#\n")
    assert await curl(rig, "/echo", "-d", "body", "-u", "ann:secret") == (0, b"body")


@pytest.mark.needs("curl")
async def test_without_http2_a_client_notices_a_truncated_response(rig):
    await rig.set_routes(SECURE, replace(SECURE, path="/export", http2=False), certificates=[CERTIFICATE])
    assert await curl(rig, "/truncated", "-w", " %{http_version}") == (18, b"part 1.1")
    routes = replace(SECURE, prefers_http2=True), replace(SECURE, host="other.test", http2=False)
    await rig.set_routes(*routes, certificates=[CERTIFICATE])
    reused = await curl(rig, "/", "-H", "Host: other.test", "-o", "/dev/null", "-w", "%{http_code} %{http_version}")
    assert reused == (0, b"421 2")


async def test_an_http2_client_may_upload_a_megabyte_per_round_trip(rig):
    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    (tls := trusting(CERTIFICATE)).set_alpn_protocols(["h2"])
    reader, writer = await asyncio.open_connection(LOCALHOST, rig.https_port, ssl=tls, server_hostname=HOST)
    empty_settings = bytes((0, 0, 0, 4, 0, 0, 0, 0, 0))
    writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + empty_settings)
    frame_header = await reader.readexactly(9)
    settings = dict(struct.iter_unpack("!HI", await reader.readexactly(int.from_bytes(frame_header[:3]))))
    writer.close()
    initial_window_size = 4
    assert settings[initial_window_size] == 2**20


@pytest.mark.needs("curl")
async def test_large_headers_pass_in_both_directions(rig):
    await rig.set_routes(replace(SECURE, prefers_http2=True), certificates=[CERTIFICATE])
    value = "a=" + "x" * 65_000
    response = await rig.get(HOST, "/", f"X-Reply-Set-Cookie: {value}", tls=TLS)
    assert response.headers["set-cookie"] == value
    many = [f"X-{number}: x" for number in range(120)]
    assert len((await seen_by_task(rig, HOST, "/", *many, tls=TLS))["headers"]) > 120
    cookies = "; ".join(f"c{number}={'x' * 4000}" for number in range(15))
    assert json.loads((await curl(rig, "/", "--http2", "-H", f"Cookie: {cookies}"))[1])["headers"]["cookie"] == cookies


async def test_a_new_swarm_has_a_lower_limit_on_headers(app):
    async with new_rig() as rig:
        await rig.set_tasks(one=app.port)
        await rig.set_routes(plain(), large_headers=False)
        value = "a=" + "x" * (HEADER_LIMIT_KIB * 1024 - 200)
        assert (await rig.get(HOST, "/", f"X-Reply-Set-Cookie: {value}")).headers["set-cookie"] == value
        too_large = f"Cookie: {'x' * (HEADER_LIMIT_KIB + 5) * 1024}"
        assert (await rig.get(HOST, "/", too_large)).status in (400, 431)  # the latter from HAProxy 3.1 on
        await rig.set_routes(plain(), large_headers=True)
        assert (await rig.get(HOST, "/", too_large)).status == 200


async def test_bodies_are_streamed_in_both_directions(rig):
    await rig.set_routes(plain())
    reader, writer = await asyncio.open_connection(LOCALHOST, rig.http_port)
    writer.write(f"POST /echo HTTP/1.1\r\nHost: {HOST}\r\nTransfer-Encoding: chunked\r\n\r\n".encode())
    for chunk in (b"first", b"other"):
        writer.write(b"5\r\n%s\r\n" % chunk)
        assert (await reader.readuntil(chunk)).endswith(chunk)
    writer.close()


@pytest.mark.parametrize("backend_tls", [False, True])
async def test_grpc_streams(rig, backend_tls):
    async with grpc_task(rig, replace(SECURE, backend_tls=backend_tls)) as channel:
        call = channel.stream_stream("/test.Test/Echo")()
        for message in (b"one", b"two"):
            await call.write(message)
            assert await call.read() == message
        await call.done_writing()
        assert await call.code() is grpc.StatusCode.OK


@pytest.mark.parametrize("has_branches_of_2_8", [False, True], ids=["own-branches", "branches-of-2.8"])
async def test_a_quiet_grpc_stream_outlasts_the_client_timeout(monkeypatch, has_branches_of_2_8):
    """No Debian release has HAProxy 2.8, so a later version, whose timeout runs in the same way, takes its branches."""
    monkeypatch.setattr(config, "CLIENT_TIMEOUT_S", 1)
    if has_branches_of_2_8:
        text = config._CONFIG_TEMPLATE.template
        assert set(re.findall(r"version_\w+\((.*?)\)", text)) == {"2.8", "2.9", "3.0", "3.2"}  # 3.x: no timeouts
        text = text.replace("version_atleast(2.9)", "0").replace("version_before(2.9)", "1")
        monkeypatch.setattr(config, "_CONFIG_TEMPLATE", Template(text))
    async with new_rig() as rig, grpc_task(rig) as channel:
        call = channel.stream_stream("/test.Test/Echo")()
        await call.write(b"before")
        assert await call.read() == b"before"
        await asyncio.sleep(config.CLIENT_TIMEOUT_S + 0.5)
        await call.write(b"after")
        assert await call.read() == b"after"


async def test_a_task_that_speaks_https_gets_the_host_as_its_server_name(rig, app):
    names, tls = [], serving(self_signed("task.internal"))
    tls.sni_callback = lambda _socket, name, _context: names.append(name)
    async with App("secure").serve(tls) as secure:
        await rig.set_tasks(secure=secure.port)
        await rig.set_routes(plain())
        await rig.set_routes(plain(backend_tls=True))
        await rig.restart_controller()
        await rig.set_tasks(secure=secure.port)
        assert ((await seen_by_task(rig, HOST))["task"], set(names)) == ("secure", {HOST})  # a hello may be retried


@pytest.mark.needs("curl")
@pytest.mark.parametrize("protocol", ["--http1.1", "--http2"])
async def test_a_request_ends_when_its_client_leaves(rig, app, protocol):
    async def is_idle():
        return not any(row.stats.active for row in await rig.controller.read_route_traffic())

    await rig.set_routes(replace(SECURE, prefers_http2=True), certificates=[CERTIFICATE])
    await rig.set_backends(backend("one", app.port, analyzed_version=2))
    await rig.controller.take_version_counts()
    async with asyncio.TaskGroup() as group:
        client = group.create_task(curl(rig, "/hold", protocol))
        await app.holding.wait()
        client.cancel()
    await until(is_idle, what="the request has ended", deadline_s=5)
    assert not any(row.errors for row in await rig.controller.take_version_counts())


@pytest.mark.needs("ipv6")
async def test_the_data_address_may_be_ipv6():
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        writer.close()

    async with new_rig("::1") as rig, await asyncio.start_server(respond, "::1") as server:
        ports = (HostPort(TARGET, server.sockets[0].getsockname()[1]),)
        await rig.set_backends(Backend("one", "web", 1, "node", "::1", ports))
        await rig.set_routes(plain())
        assert (await rig.get(HOST)).status == 204
