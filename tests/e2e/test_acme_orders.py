"""ACME orders against Pebble, without a cluster: a small web server answers the challenges."""

from __future__ import annotations

import os
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from email.utils import formatdate
from functools import partial
from pathlib import Path

import pytest
import requests.certs
from aiohttp import web

from swarmpy.manager.certificates.acme_api import AcmeSettings
from swarmpy.manager.certificates.acme_client import certificate_id
from swarmpy.manager.certificates.orders import AcmeOrders
from swarmpy.manager.store.tables import CERTIFICATES, ISSUER_KEYS
from swarmpy.model.networking.certificate import ACME_ACCOUNT
from swarmpy.model.networking.route import EdgeSpec
from swarmpy.model.networking.route_status import EdgeNodeStatus
from swarmpy.util.clock import SystemClock
from tests.support.certificates import set_settings
from tests.support.pebble import AUTHORIZATION, CHALLENGE, FINALIZE, LOCALHOST, NEW_ORDER, ORDER, run_pebble
from tests.support.ports import free_port
from tests.support.store import running_store

pytestmark = [pytest.mark.e2e, pytest.mark.needs("pebble")]

EAB_KEY = "c2VjcmV0LWtleS1mb3ItdGhlLXRlc3RzLTAxMjM0NTY3ODk"


class Rig:
    """A store and a CA. It is also the one serving node."""

    def __init__(self, store, ca):
        self.store, self.ca, self.is_serving = store, ca, True
        self.settings = AcmeSettings(ca.directory, "ops@example.test", ca.ca_pem, "kid", EAB_KEY)

    def edge_revision(self):
        return 1

    def edge_nodes(self, revision):
        return [EdgeNodeStatus(node_id="n", name="n", is_current=True)]

    async def answer(self, request):
        thumbprint = self.store.view().get(ISSUER_KEYS, ACME_ACCOUNT).thumbprint
        return web.Response(text=f"{request.url.name}.{thumbprint}", status=200 if self.is_serving else 404)

    async def attempt(self, host, **settings):
        """Make one attempt as a new leader, and return the host's row."""
        orders = AcmeOrders(self.store, SystemClock(), os.urandom, self)
        await orders.attempt(host, "acme:pebble", replace(self.settings, **settings), "digest")
        return self.store.view().get(CERTIFICATES, host)

    async def window(self, row):
        orders = AcmeOrders(self.store, SystemClock(), os.urandom, self)
        (found,) = [window async for _, window in orders.renewal_windows(self.settings, [row])]
        return found


@asynccontextmanager
async def running_rig(tmp_path):
    port = free_port()
    async with running_store() as store, run_pebble(tmp_path, LOCALHOST, port, eab_keys={"kid": EAB_KEY}) as ca:
        await set_settings(store, EdgeSpec())
        rig = Rig(store, ca)
        runner = web.ServerRunner(web.Server(rig.answer), shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, LOCALHOST, port).start()
        try:
            yield rig
        finally:
            await runner.cleanup()


def rate_limited(retry_after):
    problem = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many\x1b[2J orders"}
    return lambda: web.json_response(problem, status=429, headers={"Retry-After": retry_after})


@pytest.fixture(autouse=True)
def single_public_root(tmp_path, monkeypatch):
    """Trust one public root instead of all. Parsing them for each connection took most of these tests' time."""
    root, end, _ = Path(requests.certs.where()).read_text().partition("-----END CERTIFICATE-----\n")
    (tmp_path / "root.pem").write_text(root + end)
    for variable in ("REQUESTS_CA_BUNDLE", "SSL_CERT_FILE"):
        monkeypatch.setenv(variable, str(tmp_path / "root.pem"))


async def test_wrong_settings_are_reported_with_their_fix(tmp_path):
    async with running_rig(tmp_path) as rig:
        for settings, problem, fix in (
            ({"directory": f"https://localhost:{free_port()}/dir"}, "Connection refused", "that the CA is up"),
            ({"directory": f"{rig.ca.directory}/wrong"}, "status 404", "--acme-*"),
            ({"ca_pem": ""}, "certificate verify failed", "--acme-ca-file"),
            ({"eab_kid": ""}, "externalAccountBinding", "--acme-eab-kid"),
            ({"eab_key": "d3Jvbmc"}, "status 4", "--acme-*"),
            ({"eab_key": "é"}, "not base64url", "--acme-eab-secret"),
        ):
            failure = (await rig.attempt("a.test", **settings)).failure
            assert problem in failure.problem
            assert fix in failure.fix
        rig.is_serving = False
        row = await rig.attempt("a.test")
        assert ("404" in row.failure.problem, "A and AAAA records" in row.failure.fix, row.order) == (True, True, None)
        rig.is_serving = True
        row = await rig.attempt("a.test", email="new@example.test")
        assert (row.issuer.startswith("Pebble"), row.failure, row.order) == (True, None, None)


async def test_a_ca_that_limits_or_fails_delays_the_one_order(tmp_path):
    async with running_rig(tmp_path) as rig:
        for header in ("7200", formatdate(time.time() + 7200, usegmt=True)):
            rig.ca.responses = {NEW_ORDER: rate_limited(header)}
            failure = (await rig.attempt("a.test")).failure
            assert failure.retry_at - failure.since == pytest.approx(7200, abs=120)
            assert failure.problem == "the CA responded with status 429: too many [2J orders"
        rig.ca.responses = {FINALIZE: lambda: web.Response(status=503, text="<html>")}
        assert "status 503" in (await rig.attempt("a.test")).failure.problem
        rig.ca.responses = {ORDER: lambda: web.Response(text="<html>", headers={"Replay-Nonce": "AAAA"})}
        assert (await rig.attempt("a.test")).order.url
        rig.ca.responses = {}
        assert (await rig.attempt("a.test")).chain_pem
        assert rig.ca.count(NEW_ORDER) == 1


REFUSED = {"type": "urn:ietf:params:acme:error:connection", "detail": "port 80 refused the connection"}


def setting(**fields):
    return lambda document: document.update(fields)


def authorization_with(status, /, **challenge):
    def edit(document):
        document.update(status=status, expires="never")
        for one in document["challenges"]:
            one.update(challenge)

    return edit


async def test_failures_that_other_cas_report_in_their_own_way(tmp_path):
    async with running_rig(tmp_path) as rig:
        for number, (order, authorization, problem) in enumerate(
            (
                ("pending", authorization_with("invalid", error=REFUSED), "port 80 refused"),
                ("pending", authorization_with("pending", status="invalid", error=REFUSED), "port 80 refused"),
                ("pending", authorization_with("expired", error={}), "authorization is expired"),
                ("invalid", authorization_with("expired"), "the order is invalid"),
                ("invalid", setting(challenges="malformed"), "the order is invalid"),
                ("expired", authorization_with("revoked"), "the order is expired"),
            )
        ):
            rig.ca.edits = {ORDER: setting(status=order), AUTHORIZATION: authorization}
            row = await rig.attempt(f"a{number}.test")
            assert (problem in row.failure.problem, row.order) == (True, None), row.failure

        still_open = {"status": "pending", "error": REFUSED}
        rig.ca.edits = {AUTHORIZATION: authorization_with("pending", **still_open), CHALLENGE: setting(**still_open)}
        row = await rig.attempt("open.test")
        assert ("port 80 refused" in row.failure.problem, "A and AAAA records" in row.failure.fix) == (True, True)
        rig.ca.responses = {CHALLENGE: partial(web.json_response, {"detail": "no retries"}, status=400)}
        row = await rig.attempt("final.test")
        assert ("port 80 refused" in row.failure.problem, row.order) == (True, None)
        rig.ca.responses = {}
        rig.ca.edits, orders = {}, rig.ca.count(NEW_ORDER)
        assert (bool((await rig.attempt("open.test")).chain_pem), rig.ca.count(NEW_ORDER)) == (True, orders)

        link = f"https://ca.test/sfe/v1/unpause?jwt={'x' * 600}"
        paused = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": f"Paused. Visit: {link}"}
        terms = {"type": "urn:ietf:params:acme:error:userActionRequired", "detail": "New terms", "instance": link}
        for problem, status in ((paused, 429), (terms, 403)):
            rig.ca.responses = {NEW_ORDER: partial(web.json_response, problem, status=status)}
            failure = (await rig.attempt("paused.test")).failure
            assert (link in failure.problem, "open the link" in failure.fix) == (True, True)


async def test_renewal_information_is_used_if_the_ca_has_it(tmp_path):
    async with running_rig(tmp_path) as rig:
        await rig.attempt("a.test")
        first = await rig.attempt("a.test")
        assert await rig.window(first) is None
        rig.ca.suggest_renewal(100, 200)
        window = await rig.window(first)
        assert (window.start, window.end - window.start) == (
            pytest.approx(time.time() + 100, abs=30),
            pytest.approx(100, abs=1),
        )
        second = await rig.attempt("a.test")

        conflict = web.json_response({"type": "urn:ietf:params:acme:error:alreadyReplaced"}, status=409)
        rig.ca.responses[NEW_ORDER] = lambda: conflict if "replaces" in rig.ca.orders[-1] else None
        assert (await rig.attempt("a.test")).chain_pem != second.chain_pem
        names = [certificate_id(row.chain_pem) for row in (first, second)]
        assert [order.get("replaces") for order in rig.ca.orders] == [None, None, *names, None]

        rig.ca.suggest_renewal(200, 100)
        assert await rig.window(first) is None
        rig.ca.responses["/renewal-info/"] = partial(web.Response, status=404)
        assert await rig.window(first) is None
