"""Tests of the certificate loop and the status that it leads to, over a real store and a fake CA."""

from __future__ import annotations

import asyncio
import os
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.certificates import orders
from swarmpy.manager.certificates.acme_api import OrderProgress, RenewalWindow
from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.manager.certificates.loop import CertificateLoop
from swarmpy.manager.certificates.rows import unseal_key, update_row
from swarmpy.manager.certificates.schedule import DAY_S, HOUR_S, MAX_UNUSED, obsolete_rows, retry_delay_s
from swarmpy.manager.certificates.status import route_statuses
from swarmpy.manager.store.tables import CERTIFICATES, ISSUER_KEYS, NODES
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.networking.certificate import Certificate
from swarmpy.model.networking.route import EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.networking.route_status import EdgeNodeStatus
from swarmpy.model.states import NodeState
from swarmpy.security.server_certificates import issue_internal, new_internal_root, parse_bundle
from swarmpy.security.x509 import new_key_pem
from tests.support.certificates import certificate_for_key, set_routes, set_secret, set_settings
from tests.support.clock import FakeClock, settle
from tests.support.dns_provider import run_inline
from tests.support.store import put, running_store

HOST = "shop.test"
ACME = EdgeSpec(acme_email="ops@example.test", acme_directory="https://ca.test/dir")
ROUTE = RouteSpec(host=HOST, port=80)
OWN = replace(ROUTE, tls=TlsMode.SECRET, tls_secret="own")


class Rig:
    """A leader's certificate loop. It is also the serving nodes and the CA, which raises the errors in `failures`."""

    def __init__(self, store):
        self.store, self.clock = store, FakeClock(1.8e9)
        self.root = new_internal_root("ca", self.clock.now())
        self.applied, self.placed, self.failures, self.logins = [True], [], [], 0
        self.closed_ports = ()
        self.replaced, self.progress, self.window, self.window_checks = [], None, None, 0

    def edge_revision(self):
        return 1

    def edge_nodes(self, revision):
        return [EdgeNodeStatus("n", "n", is_current=flag, closed_ports=self.closed_ports) for flag in self.applied]

    def log_in(self, account_url):
        self.logins += 1
        return "account"

    def place_order(self, host, replaced_pem):
        self.placed.append(host)
        self.replaced.append(replaced_pem)
        return f"order/{len(self.placed)}"

    def advance_order(self, url, host, key_pem):
        if self.failures:
            raise self.failures.pop(0)
        if self.progress is not None:
            return self.progress
        return OrderProgress(chain_pem=certificate_for_key(self.root, key_pem, host, self.clock.now(), 90 * DAY_S))

    def renewal_window(self, chain_pem):
        self.window_checks += 1
        if isinstance(self.window, Exception):
            raise self.window
        return self.window

    def close(self):
        pass

    @asynccontextmanager
    async def leading(self):
        async with asyncio.TaskGroup() as group:
            acme = orders.AcmeOrders(self.store, self.clock, os.urandom, self, lambda *_: self, run_inline)
            task = group.create_task(CertificateLoop(self.store, self.clock, os.urandom, acme).run())
            await self.wait(0)
            yield
            task.cancel()

    async def wait(self, seconds):
        """Move the wall clock, and let the loop notice."""
        self.clock.shift_wall_clock(seconds - 10)
        await self.clock.advance(10)
        await settle()

    async def route(self, *routes):
        await set_routes(self.store, *routes)
        await settle()

    async def request_renewal(self):
        await self.store.update(lambda tx: update_row(tx, HOST, renewals_requested=self.row().renewals_requested + 1))
        await settle()

    def suggest(self, start_s, end_s, retry_after_s=0.0):
        self.window = RenewalWindow(self.clock.now() + start_s, self.clock.now() + end_s, retry_after_s)

    async def own_certificate(self, host=HOST, days=90, key_pem=None):
        issued = issue_internal(self.root, host, self.clock.now(), days * DAY_S)
        await set_secret(self.store, "own", (key_pem or issued.key_pem) + issued.chain_pem)
        await settle()
        return issued.chain_pem

    def row(self, host=HOST):
        return self.store.view().get(CERTIFICATES, host)

    def status(self):
        return route_statuses(self.store.view(), self.clock.now())[0].certificates[0]

    def issues(self, condition="certificate_failed"):
        return [
            one
            for one in find_issues(Observations(self.store.view(), self.clock.now())).issues
            if one.condition == condition
        ]


@pytest.fixture
async def rig():
    async with running_store() as store:
        await set_settings(store, ACME)
        yield Rig(store)


async def test_a_cluster_without_routes_stores_nothing(rig):
    revision = rig.store.revision
    async with rig.leading():
        await rig.route(replace(ROUTE, tls=TlsMode.OFF))
    assert (rig.store.revision, rig.logins) == (revision + 1, 0)


@pytest.mark.parametrize("tls", [TlsMode.INTERNAL, TlsMode.ACME])
async def test_every_name_gets_a_certificate_that_is_renewed_at_two_thirds(rig, tls):
    async with rig.leading():
        await rig.route(replace(ROUTE, tls=tls, redirect_from=("www.shop.test",)), replace(ROUTE, tls=tls, path="/a"))
        first = rig.row("www.shop.test")
        key_pem = unseal_key(rig.store.view(), first.id, first.sealed_key)
        assert parse_bundle(first.chain_pem + key_pem).names == ("www.shop.test",)
        await rig.wait(59 * DAY_S)
        assert rig.row("www.shop.test") == first
        await rig.wait(2 * DAY_S)
    assert rig.row("www.shop.test").expires_at > first.expires_at
    assert len(rig.placed) == (4 if tls is TlsMode.ACME else 0)
    assert (rig.status().state, rig.issues()) == ("valid", [])
    assert b"PRIVATE KEY" not in b"".join(rig.store.snapshot())


async def test_nothing_is_ordered_while_acme_is_off(rig):
    await set_settings(rig.store, replace(ACME, acme_email=""))
    async with rig.leading():
        await rig.route(ROUTE)
    assert (rig.logins, rig.status().state, rig.status().problem) == (0, "failed", "ACME is off")
    assert not rig.store.view().all(ISSUER_KEYS)


async def test_an_order_waits_for_the_serving_nodes_but_not_forever_for_one(rig):
    rig.applied = [False, False]
    async with rig.leading():
        await rig.route(ROUTE)
        rig.applied = [True, False]
        await rig.clock.advance(1)
        assert (rig.logins, rig.status().state) == (0, "pending")
        await rig.clock.advance(orders.SLOW_NODE_TIMEOUT_S)
    assert rig.placed == [HOST]


@pytest.mark.parametrize("error", [IssuanceError("down", "wait", is_transient=True), KeyError("malformed")])
async def test_a_failed_renewal_keeps_the_certificate_and_the_order_and_is_an_issue(rig, error):
    async with rig.leading():
        await rig.route(ROUTE)
        first = rig.row()
        rig.failures = [error]
        await rig.wait(61 * DAY_S)
        assert (rig.row().chain_pem, rig.row().sealed_key) == (first.chain_pem, first.sealed_key)
        assert rig.status().state == "renewal-failed"
        assert [one.severity for one in rig.issues()] == ["warning"]
    async with rig.leading():
        await rig.wait(61)
    assert (rig.status().state, rig.issues(), len(rig.placed)) == ("valid", [], 2)


async def test_retry_after_outlasts_the_leader_the_route_and_changed_settings(rig):
    rig.failures = [IssuanceError("too many", "wait", retry_after_s=3 * HOUR_S)]
    async with rig.leading():
        await rig.route(ROUTE)
        await rig.route()
    await set_settings(rig.store, replace(ACME, access_log=True))
    async with rig.leading():
        await rig.route(ROUTE)
        await rig.wait(3 * HOUR_S - 60)
        assert (rig.logins, [one.severity for one in rig.issues()]) == (1, ["critical"])
        await rig.wait(61)
    assert rig.status().state == "valid"


async def test_changed_settings_end_our_own_back_off(rig):
    rig.failures = [IssuanceError("connection refused", "open the port", ends_order=True)]
    async with rig.leading():
        await rig.route(ROUTE)
        assert (rig.status().state, rig.status().fix, rig.row().order) == ("failed", "open the port", None)
        await set_settings(rig.store, replace(ACME, http_port=8080))
        await settle()
    assert (rig.status().state, len(rig.placed)) == ("valid", 2)


async def test_a_polling_hint_of_a_day_is_not_a_rate_limit(rig):
    rig.progress = OrderProgress(retry_after_s=DAY_S)
    async with rig.leading():
        await rig.route(ROUTE)
        await rig.clock.advance(orders.ORDER_TIMEOUT_S + 1)
        assert rig.status().retry_at < rig.clock.now() + 60
        rig.progress = None
        await rig.clock.advance(60)
    assert (rig.status().state, rig.placed) == ("valid", [HOST])


@pytest.mark.parametrize("is_dated", [True, False], ids=["placed now", "stored without a time"])
async def test_an_order_that_stays_open_for_hours_is_replaced(rig, is_dated):
    rig.failures = [IssuanceError("connection refused", "open the port", is_transient=True)] * 3
    async with rig.leading():
        await rig.route(ROUTE)
        await rig.wait(HOUR_S)
        assert rig.row().order.placed_at
        if not is_dated:
            await put(rig.store, CERTIFICATES, replace(rig.row(), order=replace(rig.row().order, placed_at=0.0)))
        await rig.wait(4 * HOUR_S)
        assert (rig.placed, rig.row().order) == ([HOST], None)
        await rig.wait(60)
    assert (rig.status().state, len(rig.placed)) == ("valid", 2)


@pytest.mark.parametrize("tls", [TlsMode.INTERNAL, TlsMode.ACME])
async def test_a_requested_renewal_replaces_the_certificate_and_its_key_once(rig, tls):
    async with rig.leading():
        await rig.route(replace(ROUTE, tls=tls))
    first = rig.row()
    await rig.request_renewal()
    async with rig.leading():
        second = rig.row()
        await rig.wait(DAY_S)
    keys = {unseal_key(rig.store.view(), HOST, row.sealed_key) for row in (first, second)}
    assert (len(keys), rig.row(), rig.status().renewals_completed) == (2, second, 1)
    assert rig.replaced == ([b"", first.chain_pem] if tls is TlsMode.ACME else [])


async def test_a_requested_renewal_discards_the_running_order(rig):
    rig.progress = OrderProgress()
    async with rig.leading():
        await rig.route(ROUTE)
        rig.progress = None
        await rig.request_renewal()
    assert (rig.status().state, rig.status().renewals_completed, len(rig.placed)) == ("valid", 1, 2)


async def test_a_requested_renewal_ends_a_back_off_and_is_retried_until_it_succeeds(rig):
    async with rig.leading():
        await rig.route(ROUTE)
        rig.failures = [IssuanceError("too many", "wait", retry_after_s=DAY_S), IssuanceError("refused", "open it")]
        await rig.request_renewal()
    await rig.request_renewal()
    assert (rig.status().problem, rig.status().retry_at) == ("too many", 0)  # not the result of this request
    async with rig.leading():
        status = rig.status()
        assert (status.state, status.problem, status.renewals_completed) == ("renewal-failed", "refused", 0)
        assert status.retry_at > rig.clock.now()
        await rig.wait(HOUR_S)
    assert (rig.status().state, rig.status().renewals_completed) == ("valid", 2)


async def test_the_renewal_follows_the_window_of_the_ca(rig):
    rig.suggest(10 * DAY_S, 12 * DAY_S)
    async with rig.leading():
        await rig.route(ROUTE)
        first = rig.row()
        assert rig.window.start <= first.renew_at <= rig.window.end
        await rig.wait(5 * HOUR_S)
        assert rig.window_checks == 1
        await rig.wait(2 * HOUR_S)
        assert (rig.window_checks, rig.row()) == (2, first)
        rig.suggest(200 * DAY_S, 201 * DAY_S)
        await rig.wait(7 * HOUR_S)
        assert rig.row().renew_at == pytest.approx(first.expires_at - 15 * DAY_S, abs=HOUR_S)


async def test_a_window_in_the_past_renews_at_once_but_not_in_a_loop(rig):
    async with rig.leading():
        await rig.route(ROUTE)
        rig.suggest(-2 * HOUR_S, -HOUR_S, retry_after_s=1)
        await rig.wait(7 * HOUR_S)
        assert (len(rig.placed), rig.issues()) == (2, [])
        for _ in range(5):
            await rig.wait(600)
    assert len(rig.placed) == 2


@pytest.mark.parametrize("error", [IssuanceError("down", "wait", is_transient=True), KeyError("malformed")])
async def test_a_failed_check_of_the_window_changes_nothing(rig, error):
    rig.window = error
    async with rig.leading():
        await rig.route(ROUTE)
        first = rig.row()
        await rig.wait(600)
        await rig.wait(HOUR_S)
    assert (rig.window_checks, rig.row(), rig.issues()) == (2, first, [])


def test_failed_validations_stay_below_five_an_hour():
    assert sum(retry_delay_s(count, is_transient=False) for count in range(1, 5)) > HOUR_S
    assert retry_delay_s(10**6, is_transient=True) == HOUR_S


async def test_a_removed_route_keeps_its_acme_certificate_for_a_month(rig):
    async with rig.leading():
        await rig.route(ROUTE, RouteSpec(host="lan.test", port=80, tls=TlsMode.INTERNAL))
        await rig.route()
        assert rig.row("lan.test") is None
        await rig.wait(20 * DAY_S)
        await rig.route(ROUTE)
        await rig.route()
        await rig.wait(29 * DAY_S)
        assert (rig.placed, bool(rig.row())) == ([HOST], True)
        await rig.wait(2 * DAY_S)
    assert rig.row() is None


def test_the_oldest_unused_certificates_go_first():
    row = Certificate(id="", source="acme:x", chain_pem=b"x", expires_at=1e6)
    rows = [replace(row, id=str(number), unused_since=number) for number in range(1, MAX_UNUSED + 4)]
    assert [one.id for one in obsolete_rows(rows, {"1"}, 2000.0)] == ["2", "3"]


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"key_pem": new_key_pem()}, "the private key does not match the certificate"),
        ({"key_pem": b"\n"}, "there is no valid PEM private key"),
        ({"days": -0.01}, "the certificate expired on 2027-01-15"),
        ({"host": "*.shop.test"}, "not valid for shop.test, only for *.shop.test"),
    ],
)
async def test_a_bad_version_of_a_secret_leaves_the_last_good_certificate(rig, options, problem):
    async with rig.leading():
        good = await rig.own_certificate("*.test")
        await rig.route(OWN)
        await rig.own_certificate(**options)
        assert (rig.row().chain_pem, rig.status().state) == (good, "renewal-failed")
        assert problem in rig.issues()[0].cause
        newer = await rig.own_certificate()
    assert (rig.row().chain_pem, rig.issues()) == (newer, [])


async def test_a_certificate_from_a_secret_is_an_issue_before_it_expires(rig):
    async with rig.leading():
        await rig.own_certificate()
        await rig.route(OWN)
        await rig.wait(77 * DAY_S)
        assert (rig.status().state, [one.severity for one in rig.issues()]) == ("valid", ["warning"])
        await rig.wait(14 * DAY_S)
    assert (rig.status().state, [one.severity for one in rig.issues()]) == ("expired", ["critical"])


async def test_routes_without_a_serving_node_are_an_issue(rig):
    await rig.route(ROUTE)
    assert rig.issues("routes_unserved")
    await put(
        rig.store, NODES, Node(id="n", state=NodeState.READY, description=NodeDescription(capabilities=("edge",)))
    )
    assert not rig.issues("routes_unserved")


async def test_a_failed_order_is_repeated_as_soon_as_the_http_port_is_free(rig):
    rig.closed_ports, rig.failures = (80,), [IssuanceError("the old proxy responded with 404", "", ends_order=True)]
    async with rig.leading():
        await rig.route(ROUTE)
        await rig.clock.advance(30)
        assert rig.status().state == "failed"
        rig.closed_ports = ()
        await rig.clock.advance(1)
        assert rig.status().state == "valid"
