"""Blocking DNS queries for the DNS-01 challenge, in the child process.

Records in the zone are read from its authoritative servers, because a resolver would cache their absence. The managers
may not see the same servers as a CA does:

    the managers' network                          an order waits
    has a private copy of the zone (split DNS)     for that copy or the public one, whichever gets the record
    blocks the public servers' port 53             as above, but at most `BLIND_WAIT_S`; then the CA decides
"""

from __future__ import annotations

import re
import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from ipaddress import ip_address
from typing import Final, TypeAlias

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.query
import dns.rdatatype
import dns.resolver
import dns.tsig

from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.model.networking.route import AcmeDnsSpec

QUERY_TIMEOUT_S: Final = 2.0
MAX_POLL_DELAY_S: Final = 10.0
BLIND_WAIT_S: Final = 120.0
MAX_SERVERS: Final = 13
MAX_PARENT_SERVERS: Final = 3
MAX_ALIASES: Final = 8

Servers: TypeAlias = Mapping[str, Sequence[str]]
"""The addresses of each name server, by name."""

_RECORD_NAME: Final = re.compile(r"[a-z0-9_-]+(\.[a-z0-9_-]+)+")
"""The allowed record names. Whoever controls a host chooses the target of its CNAME, and that name ends up in the URLs
of the provider's API, so it must be validated."""
_NAME_SERVERS_HINT: Final = "if the managers see a private copy of the zone, set `name_servers` in the secret"


class Zone:
    """DNS queries about the configured ACME zone. The methods raise IssuanceError.

    Args:
        addresses: the addresses of the zone's name servers; if there are none, they are looked up.
    """

    def __init__(self, spec: AcmeDnsSpec, addresses: Sequence[str]) -> None:
        self._spec, self._addresses = spec, addresses

    @cached_property
    def _public_servers(self) -> Servers | None:
        """The public name servers that a CA queries; empty if there are none, None if they are unreachable."""
        zone = self._spec.zone
        if not self._addresses:
            delegated = _find_delegation(zone)
            return None if delegated and not _query_all(delegated, zone, "SOA") else delegated
        given = {address: [address] for address in self._addresses[:MAX_SERVERS]}
        if not _query_all(given, zone, "SOA"):
            raise self._unreachable(given)
        return given

    @cached_property
    def _copies(self) -> list[Servers]:
        """The name servers of each reachable copy of the zone: the public copy, then any private one (split DNS)."""
        zone, public = self._spec.zone, self._public_servers or {}
        copies = [public] if public else []
        if self._addresses:
            return copies
        local = {name: _resolve_addresses(name) for name in sorted(_resolve(zone, "NS"))[:MAX_SERVERS]}
        if not public and not local:
            raise IssuanceError(
                f"{zone} is not a DNS zone: it has no NS records",
                "have an admin set `--acme-dns-zone` to the zone's name as the provider lists it, such as example.com",
            )
        if local != public and _query_all(local, zone, "SOA"):
            copies.append(local)
        if not copies and self._public_servers is not None:
            raise self._unreachable(local)
        return copies

    def check(self) -> None:
        """Raise unless the zone exists."""
        self._read(self._spec.zone, "SOA")

    def locate(self, host: str) -> str:
        """Return the name in the zone at which a CA looks for a host's challenge, or "" if that is outside the zone."""
        name = f"_acme-challenge.{host.removeprefix('*.')}"
        for _ in range(MAX_ALIASES):
            is_ours = self._spec.contains(name) and not self._is_in_child_zone(name)
            target = _explicit_alias(name, self._read if is_ours else _resolve)
            if not target:
                return name if is_ours and _RECORD_NAME.fullmatch(name) else ""
            name = target
        return ""

    def is_public_by_wildcard(self, host: str) -> bool:
        """Return whether a host seems to have a public address only through a wildcard record.

        A wildcard does not apply to a name that has any record below it (RFC 4592), such as a challenge's TXT record.
        """
        if host.startswith("*.") or not self._spec.contains(_sibling(host)):
            return False
        for kind in ("CNAME", "A", "AAAA"):
            shared = set(self._read(host, kind)) & set(self._read(_sibling(host), kind))
            if any(kind == "CNAME" or ip_address(value).is_global for value in shared):
                return True
        return False

    def wait_for(self, name: str, value: str, timeout_s: float) -> None:
        """Wait until every responding name server of the zone has the TXT value.

        With split DNS, it is enough that either the private or the public servers have it.
        """
        started_s, delay_s, is_blind = time.monotonic(), 0.25, self._public_servers is None
        deadline_s = started_s + (min(timeout_s, BLIND_WAIT_S) if is_blind else timeout_s)
        while all(behind := [_servers_without(servers, name, value) for servers in self._copies]):
            if time.monotonic() + delay_s > deadline_s:
                if is_blind:
                    return
                raise IssuanceError(
                    f"the TXT record {name} was added at {self._spec.provider}, but is not on {', '.join(behind[0])}",
                    f"wait if the provider is slow; otherwise check that it still hosts {self._spec.zone}, and "
                    + _NAME_SERVERS_HINT,
                    is_transient=True,
                )
            time.sleep(delay_s)
            delay_s = min(delay_s * 1.5, MAX_POLL_DELAY_S)

    def _is_in_child_zone(self, name: str) -> bool:
        return bool(self._copies) and all(map(_is_referral, self._query(name, "CNAME")))

    def _read(self, name: str, kind: str) -> list[str]:
        if not self._copies:
            return _resolve(name, kind)
        return [value for response in self._query(name, kind) for value in _values(response, kind)]

    def _query(self, name: str, kind: str) -> list[dns.message.Message]:
        if not (responses := _query_all(self._copies[0], name, kind)):
            raise self._unreachable(self._copies[0])
        return list(responses.values())

    def _unreachable(self, servers: Servers) -> IssuanceError:
        return IssuanceError(
            f"no name server of {self._spec.zone} responds for it: {', '.join(servers)}",
            "check that they are up and authoritative for it, and that every manager can reach their port 53",
            is_transient=True,
        )


def _find_delegation(zone: str) -> Servers | None:
    """Return the servers that the parent zone lists for a zone, or None if the parent cannot be asked."""
    parent, names = zone, list[str]()
    try:
        while parent and not names:
            parent = parent.partition(".")[2]
            names = sorted(_resolve(parent, "NS"))[:MAX_PARENT_SERVERS]
        responses = _query_all({name: _resolve_addresses(name) for name in names}, zone, "NS")
    except IssuanceError:  # the resolver knows only private names
        return None
    for response in responses.values():
        names = sorted(_values(response, "NS", zone))[:MAX_SERVERS]
        glue = {name: sorted(_values(response, "A", name)) + sorted(_values(response, "AAAA", name)) for name in names}
        return {name: addresses or _resolve_addresses(name) for name, addresses in glue.items()}
    return None


def _servers_without(servers: Servers, name: str, value: str) -> list[str]:
    """Return the servers that respond without a TXT value, or all if none responds."""
    responses = _query_all(servers, name, "TXT")
    return (
        [response for response in responses if value not in _values(responses[response], "TXT")]
        if responses
        else list(servers)
    )


def _query_all(servers: Servers, name: str, kind: str) -> dict[str, dns.message.Message]:
    """Query all servers, and return the responses. Servers that do not respond are ignored, as a CA ignores them."""
    with ThreadPoolExecutor(MAX_SERVERS) as pool:
        found = pool.map(lambda addresses: _query_server(addresses, name, kind), servers.values())
        return {server: response for server, response in zip(servers, found, strict=True) if response is not None}


def _query_server(addresses: Sequence[str], name: str, kind: str) -> dns.message.Message | None:
    """Return a server's authoritative response or referral, from the first of its addresses that gives one."""
    query = dns.message.make_query(name, kind, flags=0)
    for address in addresses:
        try:
            response, _ = dns.query.udp_with_fallback(query, address, timeout=QUERY_TIMEOUT_S)
        except (dns.exception.DNSException, OSError, EOFError):
            continue
        if response.flags & dns.flags.AA or _is_referral(response):
            return response
    return None


def has_value(address: str, key: dns.tsig.Key, name: str, value: str) -> bool:
    """Return whether a server has a TXT value.

    The query is sent like an update, over TCP and signed with the key, so that it reaches the same view of the zone.
    """
    for is_signed in (True, False):  # a server that forwards updates does not have the key
        query = dns.message.make_query(name, "TXT", flags=0)
        if is_signed:
            query.use_tsig(key)
        try:
            if value in _values(dns.query.tcp(query, address, timeout=QUERY_TIMEOUT_S), "TXT"):
                return True
        except (dns.exception.DNSException, OSError, EOFError):
            continue
    return False


def _explicit_alias(name: str, read: Callable[[str, str], list[str]]) -> str:
    """Return the target of a name's CNAME, or "" if it has none.

    If a random sibling name has the same CNAME, the CNAME comes from a wildcard record and is ignored.
    """
    targets = read(name, "CNAME")
    return targets[0] if targets and targets[0] not in read(_sibling(name), "CNAME") else ""


def _sibling(name: str) -> str:
    """Return a name with the same parent, which only a wildcard record can match."""
    return f"_{secrets.token_hex(7)}.{name.partition('.')[2]}"


def _resolve(name: str, kind: str) -> list[str]:
    """Return a name's own records from the system's resolver."""
    try:
        response = dns.resolver.resolve(f"{name}.", kind, raise_on_no_answer=False).response
    except dns.resolver.NXDOMAIN:
        return []
    except dns.exception.DNSException as error:
        fix = "check the name, and the resolver in the managers' /etc/resolv.conf"
        reason = "the resolver does not respond" if isinstance(error, dns.exception.Timeout) else error
        raise IssuanceError(f"cannot look up {name}: {reason}", fix, is_transient=True) from error
    return _values(response, kind)


def _resolve_addresses(name: str) -> list[str]:
    return sorted(_resolve(name, "A")) + sorted(_resolve(name, "AAAA"))


def _is_referral(response: dns.message.Message) -> bool:
    is_delegated = any(rrset.rdtype == dns.rdatatype.NS and len(rrset.name) > 1 for rrset in response.authority)
    return is_delegated and not response.flags & dns.flags.AA and not response.answer


def _values(response: dns.message.Message, kind: str, name: str = "") -> list[str]:
    """Return the values of a name's records, without TXT quotes or trailing dots.

    `name` defaults to the queried name.
    """
    asked = dns.name.from_text(name) if name else response.question[0].name, dns.rdatatype.from_text(kind)
    rrsets = (*response.answer, *response.authority, *response.additional) if name else response.answer
    texts = [record.to_text() for rrset in rrsets if (rrset.name, rrset.rdtype) == asked for record in rrset]
    return [text.strip('"') if kind == "TXT" else text.rstrip(".").lower() for text in texts]
