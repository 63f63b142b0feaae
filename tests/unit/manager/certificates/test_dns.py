"""DNS-01 and shared wildcards in the certificate loop, over a real store, a fake provider and a fake CA."""

from __future__ import annotations

import asyncio
import os
import ssl
import subprocess
import sys
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import edge_pb2
from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.api.routes_servicer import RoutesServicer
from swarmpy.manager.certificates.dns_credentials import parse_credentials
from swarmpy.manager.certificates.dns_provider import DnsAction, child_environment
from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.manager.certificates.loop import CertificateLoop
from swarmpy.manager.certificates.orders import AcmeOrders
from swarmpy.manager.certificates.schedule import DAY_S
from swarmpy.manager.certificates.status import route_statuses
from swarmpy.manager.dispatcher.edge import EdgeSet
from swarmpy.manager.policy.drill import end_drill
from swarmpy.manager.store.tables import CLUSTERS, DNS_ZONES
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.networking.route import AcmeDnsSpec, EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.networking.route_status import EdgeNodeStatus
from swarmpy.security.server_certificates import parse_bundle
from tests.support.certificates import set_routes, set_secret, set_settings
from tests.support.clock import FakeClock, settle
from tests.support.dns_provider import FakeCa, FakeDns, run_inline
from tests.support.store import put, running_store

APEX, WILDCARD, PREVIEW = "example.test", "*.example.test", "pr-1.example.test"
WITHOUT_DNS = EdgeSpec(acme_email="ops@example.test", acme_directory="https://ca.test/dir")


class Rig:
    def __init__(self, store):
        self.store, self.clock = store, FakeClock(1.8e9)
        self.dns = FakeDns(self.clock)
        self.ca, self.is_served = FakeCa(self.clock, self.dns), True
        self.closed_ports = ()

    def edge_revision(self):
        return 1

    def edge_nodes(self, revision):
        return [EdgeNodeStatus(node_id="n", name="n", is_current=self.is_served, closed_ports=self.closed_ports)]

    @asynccontextmanager
    async def leading(self):
        async with asyncio.TaskGroup() as group:
            orders = AcmeOrders(self.store, self.clock, os.urandom, self, self.ca.connect, run_inline, self.dns)
            task = group.create_task(CertificateLoop(self.store, self.clock, os.urandom, orders).run())
            await self.wait()
            yield
            task.cancel()

    async def wait(self, seconds=10, *, days=0):
        self.clock.shift_wall_clock(days * DAY_S)
        for step_s in (seconds, 3, 3):
            await settle()
            await self.clock.advance(step_s)
        await settle()

    async def wait_minutes(self, minutes):
        for _ in range(minutes):
            await self.wait(54)

    async def set_provider(self, *wildcards):
        await set_settings(self.store, replace(WITHOUT_DNS, acme_dns=AcmeDnsSpec("fake", APEX, "dns", wildcards)))

    async def route(self, *hosts):
        await set_routes(self.store, *(RouteSpec(one, 80) if isinstance(one, str) else one for one in hosts))
        await self.wait()

    def served(self):
        """Return the name in the certificate that the nodes get for each host. Its key must match."""
        edge = EdgeSet()
        edge.refresh(self.store.view())
        update = edge.update_since(self.store.view(), 0)
        assert not update.settings.HasField("acme_dns")
        return {one.host: parse_bundle(one.chain_pem + one.key_pem).names[0] for one in update.certificates}

    def status(self, host):
        routes = route_statuses(self.store.view(), self.clock.now())
        return next(one for route in routes for one in route.certificates if one.host == host)

    def issues(self):
        found = find_issues(Observations(self.store.view(), self.clock.now())).issues
        return {(one.kind, one.condition): one for one in found if one.condition.startswith(("cert", "dns"))}


@pytest.fixture
async def rig():
    async with running_store() as store:
        made = Rig(store)
        await made.set_provider()
        await set_secret(store, "dns", b"token")
        yield made


async def test_without_a_provider_no_dns_request_is_made(rig):
    await set_settings(rig.store, WITHOUT_DNS)
    async with rig.leading():
        await rig.route(APEX)
    assert (rig.served(), rig.dns.actions) == ({APEX: APEX}, [])


async def test_only_hosts_outside_the_zone_need_a_serving_node(rig):
    rig.is_served = False
    async with rig.leading():
        await rig.route(APEX, WILDCARD, "notexample.test")
    assert (rig.served(), rig.dns.values) == ({APEX: APEX, WILDCARD: WILDCARD}, {})


async def test_a_host_that_its_record_would_hide_uses_dns_only_after_http_has_failed(rig):
    rig.dns.public_by_wildcard, rig.ca.unreachable = {PREVIEW, "www.example.test"}, {PREVIEW}
    async with rig.leading():
        rig.dns.actions.clear()
        await rig.route(PREVIEW, "www.example.test")
        assert (list(rig.served()), DnsAction.ADD in rig.dns.actions) == (["www.example.test"], False)
        await rig.wait_minutes(2)
    assert PREVIEW in rig.served()


@pytest.mark.parametrize("is_listed", [False, True])
async def test_hosts_share_a_wildcard_from_the_start(rig, is_listed):
    deeper, own = f"api.{PREVIEW}", RouteSpec("own.example.test", 80, tls=TlsMode.INTERNAL)
    await rig.set_provider(*[WILDCARD] * is_listed)
    async with rig.leading():
        await rig.route(PREVIEW, deeper, own, *[WILDCARD] * (not is_listed))
        assert sorted(rig.ca.orders) == [WILDCARD, deeper]
        assert rig.served().items() >= {PREVIEW: WILDCARD, deeper: deeper, own.host: own.host}.items()
        assert (rig.status(PREVIEW).state, rig.status(PREVIEW).wildcard) == ("valid", WILDCARD)
        await rig.wait(days=61)
        assert sorted(rig.ca.orders) == [WILDCARD, WILDCARD, deeper, deeper]


async def test_an_internal_wildcard_is_not_shared(rig):
    async with rig.leading():
        await rig.route(PREVIEW, RouteSpec(WILDCARD, 80, tls=TlsMode.INTERNAL))
    assert rig.served()[PREVIEW] == PREVIEW


async def test_a_host_keeps_its_certificate_until_a_new_wildcard_is_issued(rig):
    async with rig.leading():
        await rig.route(PREVIEW)
        rig.dns.delay_s = 60
        await rig.route(PREVIEW, WILDCARD)
        assert rig.served() == {PREVIEW: PREVIEW}
        await rig.wait(60)
        assert rig.served() == {PREVIEW: WILDCARD, WILDCARD: WILDCARD}


async def test_a_host_keeps_a_removed_wildcard_until_it_has_its_own_certificate(rig):
    async with rig.leading():
        await rig.route(PREVIEW, WILDCARD)
        rig.dns.delay_s = 60
        await rig.route(PREVIEW)
        assert (rig.served(), rig.issues()) == ({PREVIEW: WILDCARD}, {})
        await rig.wait(60)
        assert rig.served() == {PREVIEW: PREVIEW}


async def test_a_host_orders_its_own_certificate_if_the_wildcard_is_refused(rig):
    rig.ca.refused.add(WILDCARD)
    await rig.set_provider(WILDCARD)
    async with rig.leading():
        await rig.route(PREVIEW)
    assert rig.served() == {PREVIEW: PREVIEW}
    assert [one.cause for one in rig.issues().values()] == ["CAA forbids it"]


async def test_hosts_leave_a_wildcard_only_when_its_renewal_has_failed_for_long(rig):
    await rig.set_provider(WILDCARD)
    async with rig.leading():
        await rig.route(PREVIEW)
        rig.ca.refused.add(WILDCARD)
        await rig.wait(days=61)
        assert (rig.served(), rig.status(PREVIEW).state) == ({PREVIEW: WILDCARD}, "renewal-failed")
        await rig.wait(days=15)
        assert (rig.served(), rig.status(PREVIEW).state) == ({PREVIEW: PREVIEW}, "valid")


async def test_renewing_a_host_that_shares_a_wildcard_renews_that(rig):
    await rig.set_provider(WILDCARD)
    async with rig.leading():
        await rig.route(PREVIEW)
        request = edge_pb2.ForceRenewalRequest(request_id="r", host=PREVIEW)
        response = await RoutesServicer(rig.store, rig.clock, rig).ForceRenewal(request, None)
        await rig.wait()
    assert (rig.ca.orders, rig.status(PREVIEW).renewals_completed) == ([WILDCARD, WILDCARD], response.number)


async def test_a_new_leader_keeps_the_values_of_open_orders_and_removes_the_others(rig):
    async with rig.leading():
        rig.dns.delay_s = 100
        await rig.route(APEX, WILDCARD)
    assert [name for name, _ in rig.dns.values] == ["_acme-challenge.example.test"] * 2
    await rig.route(APEX)
    async with rig.leading():
        assert len(rig.dns.values) == 1
        await rig.wait(100)
    assert (rig.served(), len(rig.ca.orders), rig.ca.missed, rig.dns.values) == ({APEX: APEX}, 2, [], {})


async def test_a_value_that_takes_several_attempts_to_appear_needs_one_order(rig):
    async with rig.leading():
        rig.dns.delay_s = 250
        await rig.route(APEX)
        await rig.wait(150)
        assert "not on ns1" in rig.status(APEX).problem
        await rig.wait_minutes(3)
    assert (rig.served(), rig.ca.orders, rig.ca.missed) == ({APEX: APEX}, [APEX], [])


async def test_each_failure_gives_the_value_longer_to_reach_the_ca(rig):
    rig.ca.lag_s = 85
    async with rig.leading():
        await rig.route(WILDCARD)
        await rig.wait_minutes(10)
    assert (rig.served(), rig.ca.missed) == ({WILDCARD: WILDCARD}, [WILDCARD] * 2)


@pytest.mark.parametrize("problem", ["status 401", "no TXT record"])
async def test_http_is_tried_after_three_failures_and_does_not_hide_their_cause(rig, problem):
    rig.ca.unreachable, rig.ca.lag_s = {PREVIEW}, DAY_S
    if problem == "status 401":
        rig.dns.tokens.clear()
    async with rig.leading():
        await rig.route(APEX, PREVIEW, f"*.{PREVIEW}")
        await rig.wait_minutes(3)
        assert rig.served() == {}
        await rig.wait_minutes(7)
    assert (rig.served(), rig.status(PREVIEW).problem) == ({APEX: APEX}, problem)


async def test_http_does_not_end_the_order_of_a_private_host_whose_value_is_on_its_way(rig):
    rig.ca.unreachable, rig.dns.delay_s = {APEX}, 700
    async with rig.leading():
        await rig.route(APEX)
        await rig.wait_minutes(18)
    assert (rig.served(), rig.ca.orders) == ({APEX: APEX}, [APEX])


async def test_http_is_tried_once_the_provider_has_been_down_for_an_hour(rig):
    rig.dns.is_down = True
    async with rig.leading():
        await rig.route(APEX)
        for _ in range(3):
            await rig.wait(days=0.05)
    assert rig.served() == {APEX: APEX}


@pytest.mark.parametrize(("port", "cause"), [(80, "port 80 could not be opened on n, and no resp"), (443, "no resp")])
async def test_a_taken_http_port_is_the_cause_of_a_failed_validation(rig, port, cause):
    await set_settings(rig.store, WITHOUT_DNS)
    rig.closed_ports, rig.ca.unreachable = (port,), {PREVIEW}
    async with rig.leading():
        await rig.route(APEX, PREVIEW)
    (issue,) = rig.issues().values()
    assert (issue.cause.startswith(cause), "DNS" in issue.fix) == (True, port != 80)
    assert APEX in rig.served(), "the program on that port may pass the challenge on"


@pytest.mark.parametrize("own", ["", "/own.pem"])
def test_providers_get_the_systems_roots_if_python_has_none(monkeypatch, own):
    paths = ssl.get_default_verify_paths()._replace(cafile=None, capath=None)
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)
    monkeypatch.setattr("swarmpy.security.tls_client.SYSTEM_BUNDLES", (__file__,))
    monkeypatch.setattr(os, "environ", {"SSL_CERT_FILE": own} if own else {})
    assert child_environment()["SSL_CERT_FILE"] == (own or __file__)


async def test_a_removal_is_retried(rig):
    async with rig.leading():
        rig.dns.delay_s = 60
        await rig.route(APEX)
        rig.dns.is_down = True
        await rig.wait(60)
        assert (rig.served(), len(rig.dns.values)) == ({APEX: APEX}, 1)
        rig.dns.is_down = False
        await rig.wait(30)  # the value hides its host from a wildcard DNS record
    assert (rig.dns.values, rig.store.view().get(DNS_ZONES, APEX).records) == ({}, ())


async def test_the_daily_check_reports_revoked_credentials_before_a_renewal_needs_them(rig):
    async with rig.leading():
        await rig.route(WILDCARD)
        rig.dns.tokens = {b"new"}
        await rig.wait(days=1)
        (issue,) = rig.issues().values()
        assert (issue.condition, issue.cause, issue.fix) == ("dns_provider_failed", "status 401", "update the secret")
        await rig.wait(days=60)
        assert (len(rig.issues()), rig.served()) == (2, {WILDCARD: WILDCARD})
        await set_secret(rig.store, "dns", b"new")
        await rig.wait(0)
        assert (rig.issues(), rig.status(WILDCARD).state, rig.dns.values) == ({}, "valid", {})


async def test_the_check_reports_a_zone_that_has_moved_to_another_provider(rig):
    rig.dns.delay_s = DAY_S
    async with rig.leading():
        assert not rig.issues()
        await rig.wait(1800)
        assert "not on ns1" in rig.issues()["zone", "dns_provider_failed"].cause


async def test_turning_the_provider_off_removes_its_values_and_keeps_the_certificates(rig):
    async with rig.leading():
        await rig.route(WILDCARD, PREVIEW)
        rig.dns.delay_s = 1000
        await rig.wait(days=61)
        assert len(rig.dns.values) == 2  # of a renewal and of a check
        await set_settings(rig.store, WITHOUT_DNS)
        await rig.wait()
    assert (rig.dns.values, list(rig.store.view().all(DNS_ZONES))) == ({}, [])
    assert rig.served() == {WILDCARD: WILDCARD, PREVIEW: PREVIEW}
    assert "--acme-dns PROVIDER" in rig.issues()["service", "certificate_failed"].fix


@pytest.mark.parametrize(
    ("data", "options", "servers"),
    [
        (b"abc_123\n", {"auth_token": "abc_123"}, ()),
        (b"auth_token=\"a b\"\nkey='c'\nother='d", {"auth_token": "a b", "key": "c", "other": "'d"}, ()),
        ("abc_123\r\n".encode("utf-16"), {"auth_token": "abc_123"}, ()),
        (b"\xfe\xff" + "a=1\nb=2".encode("utf-16-be"), {"a": "1", "b": "2"}, ()),
        (b"YWJj==", {"auth_token": "YWJj=="}, ()),
        (
            b"\xef\xbb\xbf# note\r\nAUTH-KEY = a=b$\r\n\r\nname_servers=::1, 10.0.0.1",
            {"auth_key": "a=b$"},
            ("::1", "10.0.0.1"),
        ),
    ],
)
def test_credentials_are_a_token_or_options(data, options, servers):
    assert parse_credentials(data, "dns") == (options, servers)


@pytest.mark.parametrize("data", [b"", b"hunter2\xe9", b"a=1\nhunter2", b"name_servers=hunter2", b"hunter2" * 3000])
def test_malformed_credentials_are_not_quoted(data):
    with pytest.raises(IssuanceError, match="secret dns") as caught:
        parse_credentials(data, "dns")
    assert "hunter2" not in caught.value.problem + caught.value.fix


@pytest.mark.slow
def test_the_manager_loads_no_dns_library():
    code = "import sys, swarmpy.manager.manager; print(*{'dns', 'lexicon', 'tldextract'} & sys.modules.keys())"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, check=True).stdout.split() == []


async def test_a_drill_neither_orders_certificates_nor_changes_dns_records(rig):
    await put(rig.store, CLUSTERS, replace(get_cluster(rig.store.view()), is_drill=True))
    async with rig.leading():
        await rig.route(WILDCARD, RouteSpec(APEX, 80, tls=TlsMode.INTERNAL))
        assert (rig.served(), rig.dns.actions) == ({APEX: APEX}, [])
        assert "drill" in rig.status(WILDCARD).problem
        await rig.store.update(end_drill)
        await rig.wait()
    assert rig.served() == {APEX: APEX, WILDCARD: WILDCARD}
