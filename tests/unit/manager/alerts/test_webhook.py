"""Tests of the HTTP client for webhooks, against a local server."""

from __future__ import annotations

import sys
import time
from urllib.parse import quote

import pytest

from swarmpy.manager.alerts.messages import WebhookMessage
from swarmpy.manager.alerts.transport import DeliveryError, Endpoint
from swarmpy.manager.alerts.webhook import HttpWebhookSender
from swarmpy.security.server_certificates import issue_internal, new_internal_root
from swarmpy.security.tls_server import server_context
from tests.support.ports import free_port
from tests.support.webhook_server import webhook_server

MESSAGE = WebhookMessage("m1", b'{"a": 1}')


async def failure(url, sender=None):
    with pytest.raises(DeliveryError) as caught:
        await (sender or HttpWebhookSender({})).send(Endpoint(url), MESSAGE)
    assert "127.0.0.1" not in caught.value.reason
    assert "token" not in caught.value.reason
    return caught.value


async def test_a_message_is_posted_with_its_id_and_a_heartbeat_is_a_get():
    async with webhook_server() as server:
        await HttpWebhookSender({}).send(Endpoint(f"{server.url}/hook?sig=a%2Fb"), MESSAGE)
        await HttpWebhookSender({}).send(Endpoint(f"{server.url}/204"), None)
    (post, body), (get, _) = server.requests
    assert (post.method, post.raw_path, body) == ("POST", "/hook?sig=a%2Fb", {"a": 1})
    assert (post.headers["Idempotency-Key"], get.method) == ("m1", "GET")


@pytest.mark.parametrize(("status", "is_permanent"), [(307, False), (400, True), (404, False), (429, False)])
async def test_any_status_but_2xx_is_a_failure(status, is_permanent):
    async with webhook_server() as server:
        error = await failure(f"{server.url}/{status}/token")
    assert error.reason.startswith(f"HTTP status {status}")
    assert (error.is_permanent, len(server.requests)) == (is_permanent, 1)


@pytest.mark.parametrize("body", ["OK (not found)", "OK (rate limited)", '{"ok":false,"msg":"token"}'])
async def test_a_heartbeat_that_the_monitor_ignores_is_a_failure(body):
    async with webhook_server() as server:
        await HttpWebhookSender({}).send(Endpoint(f"{server.url}/?body=OK{'.' * 1000}"), None)
        with pytest.raises(DeliveryError, match=r"^the monitor ignored the heartbeat \([a-z ]+\)$"):
            await HttpWebhookSender({}).send(Endpoint(f"{server.url}/?body={quote(body)}"), None)


@pytest.mark.parametrize(("header", "delay_s"), [("30", 30), ("soon", 0)])
async def test_a_failure_has_the_delay_that_the_receiver_asks_for(header, delay_s):
    async with webhook_server() as server:
        assert (await failure(f"{server.url}/429?wait={header}")).retry_after_s == delay_s


async def test_network_failures_name_their_cause():
    async with webhook_server() as server:
        assert (
            await failure(f"{server.url}/hang/token", HttpWebhookSender({}, 0.05))
        ).reason == "no response within 0.05 s"
        assert (await failure(f"{server.url.replace('http', 'https')}/token")).reason == "the TLS handshake failed"
    assert (await failure(f"http://127.0.0.1:{free_port()}/token")).reason == "cannot connect: connection refused"


async def test_a_failed_import_is_a_delivery_failure_and_does_not_stop_the_leader(monkeypatch):
    async with webhook_server() as server:
        with monkeypatch.context() as patch:
            patch.setitem(sys.modules, "aiohttp", None)
            error = await failure(f"{server.url}/token")
    assert error.reason.startswith("the manager cannot load aiohttp")


async def test_headers_are_sent_and_a_reply_is_quoted_without_them():
    headers = {"Authorization": "Bearer hunter2-hunter2", "content-type": "application/vnd+json"}
    echo = quote("\x1b[1mno such key hunter2-hunter2\nat /400/secret-path")
    async with webhook_server() as server:
        sender = HttpWebhookSender({})
        assert await sender.send(Endpoint(f"{server.url}/?body=ok"), MESSAGE) == "HTTP status 200: ok"
        with pytest.raises(DeliveryError) as caught:
            await sender.send(Endpoint(f"{server.url}/400/secret-path?body={echo}", headers), MESSAGE)
    assert (caught.value.reason, caught.value.body) == ("HTTP status 400", "no such key <hidden> at /400/<hidden>")
    request, _ = server.requests[-1]
    assert {name: request.headers.getall(name) for name in headers} == {k: [v] for k, v in headers.items()}


async def test_a_private_ca_is_trusted_only_if_it_is_given():
    root, other = (new_internal_root(name, time.time()) for name in ("one", "other"))
    certificate = issue_internal(root, "localhost", time.time())
    async with webhook_server(server_context(certificate.chain_pem + certificate.key_pem)) as server:
        sender = HttpWebhookSender({})
        for ca_pem in ("", other.cert_pem.decode()):
            with pytest.raises(DeliveryError, match="not trusted"):
                await sender.send(Endpoint(server.url, ca_pem=ca_pem), MESSAGE)
        await sender.send(Endpoint(server.url, ca_pem=root.cert_pem.decode()), MESSAGE)
    assert len(server.requests) == 1
