"""The HAProxy for the ports with the PROXY protocol: whom it admits, and whose address it then uses."""

import asyncio
import contextlib
import json
import socket
import struct
from ipaddress import ip_address, ip_network

import pytest
import pytest_asyncio
from msgspec.structs import replace

from scripts.cluster.polling import until
from swarmpy.model.networking.route import ProxyProtocolSpec
from swarmpy.worker.edge import config
from swarmpy.worker.edge.config import HEALTH_PATH
from tests.support.edge import LOCALHOST, Response, unverified
from tests.support.edge_site import CERTIFICATE, HOST, SECURE, TLS, new_rig, plain

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy"), pytest.mark.asyncio(loop_scope="module")]

BALANCER, CLIENT = "127.0.1.1", "198.51.100.7"
SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"
HEALTH_CHECK_HEADERS = (
    b"PROXY UNKNOWN\r\n",
    SIGNATURE + b"\x20\x00\x00\x00",  # LOCAL
    SIGNATURE + b"\x20\x11\x00\x0c" + bytes(12),  # LOCAL, with addresses that mean nothing
)


def version_1(client=CLIENT):
    family, server = ("TCP6", "2001:db8::1") if ":" in client else ("TCP4", "192.0.2.1")
    return f"PROXY {family} {client} {server} 50000 443\r\n".encode()


def version_2(client=CLIENT):
    packed = ip_address(client).packed
    body = packed + bytes(len(packed)) + struct.pack("!HH", 50000, 443) + b"\xea\x00\x03abc"  # with a vendor's field
    return SIGNATURE + struct.pack("!BBH", 0x21, 0x21 if ":" in client else 0x11, len(body)) + body


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared_rig():
    async with new_rig(proxy_protocol=True) as rig:
        yield rig


async def serve(rig, *routes, sources=("127.0.1.0/24",), **settings):
    spec = ProxyProtocolSpec(sources, rig.http_port, rig.https_port)
    options = {"http_port": 8080, "https_port": 8443, "certificates": [CERTIFICATE], "proxy_protocol": spec}
    await rig.set_routes(*routes, **options, **settings)


def connect(port, header, source=BALANCER):
    sock = socket.create_connection((LOCALHOST, port), source_address=(source, 0))
    with contextlib.suppress(ConnectionError):  # it was refused already, which reading shows too
        sock.sendall(header)
    return sock


async def get(rig, header, path="/", *headers, host=HOST, tls=None, source=BALANCER):
    """Return the response, or None if the connection is closed without one."""
    lines = (f"GET {path} HTTP/1.1", f"Host: {host}", "Connection: close", *headers, "", "")
    try:
        sock = connect(rig.https_port if tls else rig.http_port, header, source)
        reader, writer = await asyncio.open_connection(sock=sock, ssl=tls, server_hostname=HOST if tls else None)
        with contextlib.closing(writer):
            writer.write("\r\n".join(lines).encode())
            head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    except OSError:
        return None
    status, *fields = head.decode().split("\r\n")
    return Response(int(status.split()[1]), dict(line.split(": ", 1) for line in fields), body) if head else None


async def forwarded_for(*args, **options):
    return json.loads((await get(*args, **options)).body)["forwarded_for"]


async def test_the_task_and_the_allow_list_get_the_address_in_the_header(rig):
    await serve(rig, SECURE, plain("office.test", allow=(f"{CLIENT}/32", "2001:db8:7::/48")))
    for header in (version_1, version_2):
        for written, seen in {CLIENT: CLIENT, "2001:db8:7::1": "2001:db8:7::1", f"::ffff:{CLIENT}": CLIENT}.items():
            assert await forwarded_for(rig, header(written), tls=TLS) == [seen]
            assert await forwarded_for(rig, header(written), host="office.test") == [seen]
        assert (await get(rig, header("198.51.100.8"), host="office.test")).status == 403
    traffic = await rig.controller.read_route_traffic()
    assert sum(sum(row.stats.responses) for row in traffic if row.route == "office.test") == 6


async def test_a_load_balancer_is_not_a_trusted_proxy(rig):
    claims = ("X-Forwarded-For: 10.1.2.3", "X-Forwarded-Proto: https", "X-Forwarded-Port: 1")
    await serve(rig, plain())
    for header, client in ((version_2(), CLIENT), (HEALTH_CHECK_HEADERS[0], BALANCER)):
        headers = json.loads((await get(rig, header, "/", *claims)).body)["headers"]
        forwarded = {name: value for name, value in headers.items() if "forwarded" in name}
        assert forwarded == {
            "x-forwarded-for": client,
            "x-forwarded-proto": "http",
            "x-forwarded-host": HOST,
            "x-forwarded-port": "80",
        }
    await serve(rig, plain(), trusted_proxies=(f"{BALANCER}/32", "203.0.113.0/24"))
    assert await forwarded_for(rig, version_2(), "/", *claims) == [CLIENT]
    assert await forwarded_for(rig, version_2("203.0.113.9"), "/", *claims) == ["10.1.2.3, 203.0.113.9"]


async def test_exactly_one_header_is_required(rig):
    await serve(rig, plain(), replace(SECURE, host="secure.test"))
    for header in (b"", b"PROXY TCP4 nonsense\r\n"):
        assert [await get(rig, header, tls=tls) for tls in (None, unverified())] == [None, None]
    for forged in (version_1("10.1.2.3"), version_2("10.1.2.3")):  # which a client sends through the load balancer
        response = await get(rig, version_2() + forged)
        assert response is None or response.status == 400
        assert await get(rig, version_2() + forged, tls=unverified()) is None


async def test_only_listed_addresses_are_admitted_and_no_change_of_them_restarts_haproxy(rig):
    async def admitted():
        candidates = (BALANCER, "127.0.1.2", "127.0.1.200", "127.0.2.1")
        return [source for source in candidates if await get(rig, version_1(), source=source)]

    rig.local_sources = [ip_network("127.0.1.128/25")]
    await serve(rig, plain(), excluded_sources=["127.0.1.2/32"])
    assert await admitted() == [BALANCER]
    pid, rig.local_sources = rig.haproxy.pid, []
    await serve(rig, plain(), sources=("127.0.2.0/24", "127.0.1.2/32", "2001:db8::/32"))
    assert (await admitted(), rig.haproxy.pid) == (["127.0.1.2", "127.0.2.1"], pid)
    await serve(rig, plain(), sources=())
    assert rig.haproxy is None


async def test_health_checks_challenges_and_redirects_work_as_on_the_other_ports(rig):
    await serve(rig, SECURE)
    for tls in (None, unverified()):
        for header in (*HEALTH_CHECK_HEADERS, version_1(BALANCER)):
            assert (await get(rig, header, HEALTH_PATH, host="", tls=tls)).body == b"ok\n"
        assert (await get(rig, version_2(), "/.well-known/acme-challenge/t", tls=tls)).body == b"t.thumb-print_"
    for host, location in {HOST: f"https://{HOST}/", f"{HOST}:8080": f"https://{HOST}:8443/"}.items():
        assert (await get(rig, version_2(), host=host)).headers["location"] == location
    assert json.loads((await get(rig, version_2(), tls=TLS)).body)["headers"]["x-forwarded-proto"] == "https"


async def test_a_taken_port_is_reported_with_its_own_flag(rig):
    await serve(rig, plain())
    with socket.create_server((LOCALHOST, 0)) as other:
        spec = ProxyProtocolSpec((f"{BALANCER}/32",), other.getsockname()[1], rig.https_port)
        await rig.set_routes(plain(), proxy_protocol=spec)
        assert "--route-proxy-protocol-http-port" in rig.controller.status[1][0]


async def test_the_limit_on_connections_and_the_access_log_are_by_client(app, monkeypatch, capfd):
    monkeypatch.setattr(config, "MAX_CONNECTIONS", 80)  # 40 through the relay, of which a client may have 10
    async with new_rig(proxy_protocol=True) as rig:
        await rig.set_tasks(one=app.port)
        await serve(rig, plain(), access_log=True)
        with contextlib.ExitStack() as stack:

            async def is_refused():
                stack.enter_context(connect(rig.https_port, version_2()))  # which never starts its TLS handshake
                return await get(rig, version_2()) is None

            await until(is_refused, what="the client has too many connections")
            assert (await get(rig, version_2("198.51.100.8"))).status == 200
        await until(lambda: "access client=198.51.100.8 " in capfd.readouterr().err, what="the request is logged")
