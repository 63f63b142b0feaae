"""What applications expect of a route without options: forwarded headers, redirects, streams and honest failures."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from tests.support.edge import LOCALHOST, TARGET
from tests.support.edge_site import CERTIFICATE, HOST, HTPASSWD, SECURE, TLS, curl, plain, seen_by_task

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy", "curl"), pytest.mark.asyncio(loop_scope="module")]
SPELLINGS = ("X.Forwarded.For", "X.Real.Ip", "X_Real-IP", "X-Forwarded_Host", "x~forwarded~port", "X-Real-IP")
FORGED = [f"{name}: 6.6.6.6" for name in SPELLINGS]


def forwarded(seen):
    return {name: text for name, text in seen["headers"].items() if "forwarded" in name or "real" in name}


async def test_a_task_learns_the_client_and_the_address_that_it_used(rig):
    await rig.set_routes(SECURE, plain("plain.test"), certificates=[CERTIFICATE])
    seen = await seen_by_task(rig, HOST, "/", *FORGED, "X-Forwarded-Host: evil", "X-Amz-Meta-a.b: kept", tls=TLS)
    expected = {"x-forwarded-for": LOCALHOST, "x-real-ip": LOCALHOST, "x-forwarded-proto": "https"}
    assert forwarded(seen) == expected | {"x-forwarded-host": HOST, "x-forwarded-port": "443"}
    assert seen["headers"]["x-amz-meta-a.b"] == "kept"
    assert forwarded(await seen_by_task(rig, "plain.test"))["x-forwarded-port"] == "80"
    posted = json.loads((await curl(rig, "/", "-d", "x", "-H", FORGED[0]))[1])
    port = str(rig.https_port)
    assert forwarded(posted) == expected | {"x-forwarded-host": f"{HOST}:{port}", "x-forwarded-port": port}


@pytest.mark.parametrize(
    ("sent", "client", "host", "port"),
    [
        ([], LOCALHOST, HOST, "80"),
        (["X-Forwarded-For: 6.6.6.6, 192.0.2.7", "X-Forwarded-Proto: https"], "192.0.2.7", HOST, "443"),
        (["X-Forwarded-For: 2001:db8::1, 127.0.0.9", "X-Forwarded-Host: a.test:81"], "2001:db8::1", "a.test:81", "81"),
        (["X-Forwarded-For: unknown", "X-Forwarded-Port: 8443"], None, HOST, "8443"),
    ],
)
async def test_a_trusted_proxy_describes_the_client(rig, sent, client, host, port):
    await rig.set_routes(plain(), trusted_proxies=("127.0.0.0/24",))
    seen = forwarded(await seen_by_task(rig, HOST, "/", *FORGED, *sent))
    assert (seen.get("x-real-ip"), seen["x-forwarded-host"], seen["x-forwarded-port"]) == (client, host, port)
    assert "6.6.6.6" not in seen.values()


async def test_a_post_from_a_trusted_proxy_names_that_proxy_once(rig):
    await rig.set_routes(SECURE, certificates=[CERTIFICATE], trusted_proxies=("127.0.0.0/24",))
    seen = json.loads((await curl(rig, "/", "-d", "x", "-H", "X-Forwarded-For: 192.0.2.7"))[1])
    assert (seen["forwarded_for"], seen["headers"]["x-real-ip"]) == ([f"192.0.2.7, {LOCALHOST}"], "192.0.2.7")


async def test_a_redirect_to_the_own_host_stays_on_https(rig):
    await rig.set_routes(SECURE, plain("plain.test"), certificates=[CERTIFICATE])

    async def location(sent, host=HOST, tls=TLS):
        response = await rig.get(host, "/", f"X-Reply-Location: {sent}", tls=tls, sni=HOST)
        return response.headers["location"]

    for sent in (f"http://{HOST}/a/?b=%2F#c", f"HTTP://SHOP.test:{TARGET}/a/?b=%2F#c"):
        assert await location(sent) == f"https://{HOST}/a/?b=%2F#c"
    for sent in (f"http://{HOST}", f"http://{HOST}:8443"):
        assert await location(sent, f"{HOST}:8443") == f"https://{HOST}:8443"
    others = (
        f"http://{HOST}:9/",
        f"http://{HOST}.evil/",
        f"http://{HOST}@evil/",
        f"http://{HOST}:{TARGET}@evil/",
        "/a",
    )
    for sent in (*others, f"http://evil/?http://{HOST}/"):
        assert await location(sent) == sent
    assert await location("http://plain.test/", "plain.test", None) == "http://plain.test/"


async def test_a_quiet_event_stream_outlasts_the_timeout(rig):
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\r\n")
        await asyncio.sleep(0.8)
        writer.write(b"data: late\n\n")
        writer.close()

    async with await asyncio.start_server(respond, LOCALHOST) as server:
        await rig.set_tasks(events=server.sockets[0].getsockname()[1])
        await rig.set_routes(plain(timeout_s=0.3))
        assert b"data: late" in (await rig.get(HOST, "/", "Accept: text/event-stream")).body


@pytest.mark.parametrize("protocol", ["--http1.1", "--http2"])
async def test_a_post_that_crashes_its_task_runs_once_and_gets_a_502(rig, app, protocol):
    """The first request makes the connections from the client and to the task reused ones."""
    await rig.set_routes(replace(SECURE, prefers_http2=True), certificates=[CERTIFICATE])
    first = f"https://{HOST}:{rig.https_port}/"
    options = (protocol, "-d", "order", "-w", "%{http_code}/%{http_version} ", "-o", "/dev/null", "-o", "/dev/null")
    version = protocol.removeprefix("--http")
    assert await curl(rig, "/crash", *options, first) == (0, f"200/{version} 502/{version} ".encode())
    assert app.crashes == 1


async def test_a_download_that_breaks_off_does_not_look_complete(rig):
    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    for options in ((), ("-d", "export")):
        status, _ = await curl(rig, "/truncated", *options)
        assert status in (18, 92)  # a partial file, or an error of the HTTP/2 stream


async def test_a_large_upload_passes(rig, tmp_path):
    (upload := tmp_path / "upload").write_bytes(b"x" * 8_000_000)
    await rig.set_routes(replace(SECURE, basic_auth="users"), certificates=[CERTIFICATE], htpasswd=HTPASSWD)
    options = ("--data-binary", f"@{upload}", "-H", "Expect:", "-o", "/dev/null", "-w", "%{http_code} %{size_download}")
    assert await curl(rig, "/echo", *options, "-u", "ann:secret") == (0, b"200 8000000")
