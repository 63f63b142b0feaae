"""DNS-01 on three managers, with Pebble and a real BIND over RFC 2136. Only `test_acme_dns.py` can run these.

The tests share the cluster, and build on each other. Pebble cannot reach the nodes, so HTTP-01 never succeeds.
"""

from __future__ import annotations

import asyncio
import os
import socket
import tempfile
from dataclasses import dataclass
from pathlib import Path

import pytest
import pytest_asyncio
from aiohttp import web
from msgspec.structs import replace

from scripts.cluster import Cluster, until
from swarmpy.manager.certificates.dns_provider import DnsAccess, DnsAction, DnsRequest, run_in_child
from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.model.networking.route import AcmeDnsSpec, EdgeSpec
from tests.e2e.test_acme import use_ca, wait_until_served
from tests.support.bind import SECONDARY, ZONE, Bind, credentials, run_bind
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.managers import wait_for_managers
from tests.support.pebble import CHALLENGE, Pebble, run_pebble
from tests.support.swarm import TARGET, WHOAMI

pytestmark = [pytest.mark.needs("netns", "haproxy", "pebble", "named"), pytest.mark.asyncio(loop_scope="module")]

HTTPS_PORT = 8443
FOREIGN = [("_acme-challenge", "of-another-client")]
IN_ZONE = """
_acme-challenge TXT of-another-client
*.lan A 10.0.0.1
*.apps CNAME balancer.other.test.
_acme-challenge.cdn CNAME validation.other.test.
child NS ns.other.test.
"""
ELSEWHERE = f"""
_acme-challenge.shop.other.test. CNAME shop.delegated.{ZONE}.
*.aliased.test. CNAME www.{ZONE}.
_acme-challenge.odd.test. CNAME a/b.{ZONE}.
"""


@dataclass
class Rig:
    cluster: Cluster
    ca: Pebble
    bind: Bind

    async def cli(self, *args, **options):
        return await self.cluster.manager.cli(*args, **options)

    async def served(self, host, **options):
        """An order starts several processes, and the zone is changed by one at a time, which is slow under load."""
        context = await self.ca.client_context()
        return await wait_until_served(self.cluster, HTTPS_PORT, host, context, deadline_s=200, **options)

    async def until_clean(self):
        await until(lambda: self.bind.texts() == FOREIGN, what="only our own values are removed")

    def ordered(self):
        """Return each ordered name once: Pebble fails an order if one of its queries takes 2 s, and we order again."""
        return sorted({order["identifiers"][0]["value"] for order in self.ca.orders})


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def rig():
    assert [name for _, name in socket.if_nameindex()] == ["lo"]
    # The run's directory is in memory. On a busy disk, BIND's only thread would wait for each update's fsync.
    directory = Path(tempfile.mkdtemp(prefix="dns-"))
    spec = replace(SLOW_HEARTBEAT_SPEC, edge=EdgeSpec(http_port=8080, https_port=HTTPS_PORT))
    async with (
        run_bind(directory, IN_ZONE, ELSEWHERE) as bind,
        run_pebble(directory, "127.0.0.1", 1, resolver=f"{SECONDARY}:53") as ca,
        Cluster(managers=3, spec=spec) as cluster,
    ):
        assert await asyncio.to_thread(
            os.path.samefile, f"/proc/{cluster[0].manager_pid()}/ns/net", "/proc/self/ns/net"
        )
        await use_ca(cluster.manager, ca, directory)
        yield Rig(cluster, ca, bind)


async def test_the_setting_is_tested_before_it_is_stored(rig):
    secrets = {"dns": credentials(rig.bind.key), "reader": credentials(rig.bind.key, "reader")}
    await asyncio.gather(*(rig.cli("secret", "create", name, "-", stdin=data) for name, data in secrets.items()))

    async def update(provider, zone, secret, *more):
        flags = (f"--acme-dns={provider}", f"--acme-dns-zone={zone}", f"--acme-dns-secret={secret}", *more)
        return await rig.cli("swarm", "update", *flags, check=False)

    refusals = {
        "has no provider rfc2136": update("rfc2136", ZONE, "dns"),
        "a CNAME for a name in that zone": update("route53", ZONE, "dns"),
        f"www.{ZONE} is not a DNS zone": update("ddns", f"www.{ZONE}", "dns"),
        "refused to add the TXT record": update("ddns", ZONE, "reader"),
    }
    for words, result in zip(refusals, await asyncio.gather(*refusals.values()), strict=True):
        assert (result.status, words in result.err) == (1, True), result.err
    assert (await update("ddns", ZONE, "dns", f"--acme-dns-wildcard=*.preview.{ZONE}")).status == 0


async def test_wildcards_an_apex_previews_and_a_delegated_name(rig):
    hosts = (ZONE, f"*.{ZONE}", f"wiki.lan.{ZONE}", "shop.other.test", f"pr-1.preview.{ZONE}", f"www.{ZONE}")
    routes = [f"--route={host}:{TARGET}" for host in hosts]
    await rig.cli("service", "create", "-d", "--name", "shop", *routes, "--process", *WHOAMI)
    for host in hosts:
        await rig.served(host.replace("*", "any"))
    assert rig.ordered() == sorted((*hosts[:4], f"*.preview.{ZONE}"))
    await rig.until_clean()


async def test_a_renewal_waits_for_a_slow_record_and_survives_a_leader_change(rig):
    first, orders, challenges = await rig.served(f"www.{ZONE}"), len(rig.ca.orders), rig.ca.count(CHALLENGE)
    leader, rig.bind.is_lagging = await rig.cluster.leader(), True
    follower = next(node for node in rig.cluster.nodes if node is not leader)
    async with asyncio.TaskGroup() as group:
        group.create_task(follower.cli("route", "renew", f"*.{ZONE}"))
        await until(lambda: rig.bind.withheld >= 3, what="the leader waits for the record")
        leader.kill("manager")
        assert (len(rig.bind.texts()), rig.ca.count(CHALLENGE)) == (2, challenges)
        rig.bind.is_lagging = False
    await rig.served(f"www.{ZONE}", but=first)
    assert len(rig.ca.orders) == orders + 1
    await rig.until_clean()
    await wait_for_managers(rig.cluster, *rig.cluster.nodes)


async def test_revoked_credentials_raise_an_issue_until_they_are_rotated(rig):
    first, old_key = await rig.served(ZONE), rig.bind.key
    await rig.bind.start_with_new_key()
    failed = await rig.cli("route", "renew", ZONE, check=False)
    issues = (await rig.cli("alert", "issues")).out
    assert (failed.status, "rejected the TSIG key" in issues, "secret update dns FILE" in issues) == (1, True, True)
    assert await rig.served(ZONE) == first
    await rig.cli("secret", "update", "dns", "-", stdin=credentials(rig.bind.key))
    await rig.served(ZONE, but=first)
    await rig.until_clean()

    seen = failed.err + issues + "".join(node.log() for node in rig.cluster.nodes)
    assert (old_key in seen, rig.bind.key in seen) == (False, False)


async def request(action, name, data, provider="ddns", zone=ZONE, timeout_s=60.0):
    """Return the result of a request to the child process, or its problem."""
    access = DnsAccess(AcmeDnsSpec(provider, zone, "dns"), data)
    try:
        return await run_in_child(DnsRequest(access, action, name, "value", timeout_s))
    except IssuanceError as error:
        return f"{'transient' if error.is_transient else 'lasting'}: {error.problem}"


async def test_names_that_lead_elsewhere_are_left_to_http(rig):
    hosts = (f"cdn.{ZONE}", "www.aliased.test", "odd.test", "unknown.test")
    assert await asyncio.gather(*(request(DnsAction.LOCATE, host, b"token") for host in hosts)) == [""] * len(hosts)
    # For a child zone the resolver is asked, and this one's server does not exist.
    assert "cannot look up" in await request(DnsAction.LOCATE, f"www.child.{ZONE}", b"token")


async def test_a_wildcard_alias_is_no_delegation_and_a_challenge_would_hide_it(rig):
    host, actions = f"www.apps.{ZONE}", (DnsAction.LOCATE, DnsAction.LOCATE_IF_HARMLESS)
    assert await asyncio.gather(*(request(one, host, b"token") for one in actions)) == [f"_acme-challenge.{host}", ""]


async def test_failures_of_an_http_provider_are_described_without_its_credentials(rig):
    async def respond(received):
        if (status := received.headers["X-API-Key"].removeprefix("hunter")) == "0":
            await asyncio.Event().wait()
        return web.Response(status=int(status))

    runner = web.ServerRunner(web.Server(respond), shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 8081).start()

    def add(token, port=8081, **options):
        data = f"auth_token={token}\npdns_server=http://127.0.0.1:{port}/{token}".encode()
        return request(DnsAction.ADD, f"_acme-challenge.{ZONE}", data, "powerdns", **options)

    results = await asyncio.gather(add("hunter401"), add("hunter503"), add("hunter1", 1), add("hunter0", timeout_s=2))
    await runner.cleanup()
    assert results == [
        f"lasting: the DNS provider powerdns responded with status 401 for the zone {ZONE}",
        f"transient: the DNS provider powerdns responded with status 503 for the zone {ZONE}",
        "transient: cannot reach the DNS provider powerdns: Connection refused",
        "transient: the DNS provider or the name servers did not respond within 2 s",
    ]
