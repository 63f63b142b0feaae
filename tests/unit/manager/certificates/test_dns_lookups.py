"""The wait for a TXT record, on networks that do not see the zone as a CA does."""

from types import SimpleNamespace

import dns.exception
import dns.flags
import dns.message
import dns.query
import dns.resolver
import dns.rrset
import dns.tsig
import pytest

from swarmpy.manager.certificates.dns_lookups import Zone, has_value
from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.model.networking.route import AcmeDnsSpec

SPEC, NAME = AcmeDnsSpec("fake", "example.test", "dns"), "_acme-challenge.example.test"
PARENT, PUBLIC, PRIVATE = "192.0.2.1", "192.0.2.2", "10.0.0.2"


def rrset(name, kind, value):
    return dns.rrset.from_text(f"{name}.", 60, "IN", kind, value)


class Network:
    """A resolver, the parent's server, and a public and a private server of the zone. `holders` have the value."""

    def __init__(self):
        self.reachable, self.holders, self.is_delegated, self.needs_key = {PARENT, PUBLIC, PRIVATE}, set(), True, False
        self.resolved = {
            ("test.", "NS"): "ns.test.",
            ("ns.test.", "A"): PARENT,
            ("example.test.", "NS"): "ns.example.test.",
            ("ns.example.test.", "A"): PUBLIC,
        }

    def split(self):
        self.resolved["ns.example.test.", "A"] = PRIVATE

    def resolve(self, name, kind, **_options):
        response = dns.message.make_response(dns.message.make_query(name, kind))
        if value := self.resolved.get((name, kind)):
            response.answer.append(rrset(name[:-1], kind, value))
        return SimpleNamespace(response=response)

    def query(self, query, address, **_options):
        if address not in self.reachable:
            raise dns.exception.Timeout
        response = dns.message.make_response(query)
        if address == PARENT and self.is_delegated:
            response.authority.append(rrset("example.test", "NS", "ns.example.test."))
            response.additional.append(rrset("ns.example.test", "A", PUBLIC))
        else:
            response.flags |= dns.flags.AA
            if address in self.holders and (query.had_tsig or not self.needs_key):
                response.answer.append(rrset(NAME, "TXT", "value"))
        return response


@pytest.fixture
def network(monkeypatch):
    fake = Network()
    monkeypatch.setattr(dns.resolver, "resolve", fake.resolve)
    monkeypatch.setattr(dns.query, "udp_with_fallback", lambda *args, **_: (fake.query(*args), False))
    monkeypatch.setattr(dns.query, "tcp", fake.query)
    return fake


def wait():
    Zone(SPEC, ()).wait_for(NAME, "value", 0)


@pytest.mark.parametrize("holder", [PUBLIC, PRIVATE])
def test_with_split_dns_the_record_may_appear_in_either_copy(network, holder):
    """lego#461, cert-manager#903. A private CA looks in the private copy."""
    network.split()
    with pytest.raises(IssuanceError, match=r"is not on ns\.example\.test"):
        wait()
    network.holders = {holder}
    wait()


def test_a_private_copy_needs_no_ns_records(network):
    del network.resolved["example.test.", "NS"]
    assert Zone(SPEC, ()).locate("example.test") == NAME


@pytest.mark.parametrize("reachable", [set(), {PRIVATE}, {PRIVATE, PARENT}])
def test_the_ca_decides_if_the_public_servers_cannot_be_reached(network, reachable):
    """cert-manager#6572, traefik#7316."""
    network.split()
    network.reachable = reachable
    Zone(SPEC, ()).check()
    assert Zone(SPEC, ()).locate("example.test") == NAME
    wait()


def test_a_zone_that_is_only_private_must_have_the_record(network):
    network.split()
    network.is_delegated = False
    with pytest.raises(IssuanceError, match="is not on"):
        wait()
    network.reachable = {PARENT}
    with pytest.raises(IssuanceError, match="no name server"):
        wait()


def test_given_servers_must_respond(network):
    network.reachable = {PARENT, PUBLIC}
    with pytest.raises(IssuanceError, match=f"no name server .*: {PRIVATE}"):
        Zone(SPEC, [PRIVATE]).check()


def test_a_value_is_found_in_the_view_of_the_tsig_key(network):
    """certbot#9123."""
    network.holders, network.needs_key = {PRIVATE}, True
    key = dns.tsig.Key("writer", b"key")
    assert (has_value(PRIVATE, key, NAME, "value"), has_value(PRIVATE, key, NAME, "other")) == (True, False)
