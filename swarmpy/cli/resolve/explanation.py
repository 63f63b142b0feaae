"""Explanation of a DNS response by comparing it with cluster state. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from difflib import get_close_matches
from typing import Final, NamedTuple

from swarmpy.cli.output import table
from swarmpy.cli.resolve.matching import (
    SWARM_DOMAIN,
    DnsNameMatch,
    DnsQueryOrigin,
    ExpectedDnsAnswer,
    candidate_service_names,
    expected_addresses,
    is_srv_name,
    match_name,
    matches_expected,
    reachable_address,
)
from swarmpy.cli.resolve.targets import DnsTarget

MAX_RECORDS_SHOWN: Final = 10
NOERROR: Final = "NOERROR"
NXDOMAIN: Final = "NXDOMAIN"


class DnsLookupResponse(NamedTuple):
    """A DNS response: the response code, the IPv4 addresses, other records as text, and the IPv6 addresses."""

    code: str
    addresses: tuple[str, ...] = ()
    others: tuple[str, ...] = ()
    ipv6_addresses: tuple[str, ...] = ()


class DnsClusterView(NamedTuple):
    """The cluster state that is needed to explain a DNS response.

    `subjects` are the services and containers, `networks` maps network IDs to names, and `local` holds the IDs of
    node-local networks.
    """

    subjects: Sequence[DnsTarget]
    networks: Mapping[str, str]
    local: Collection[str] = ()


class DnsBackend(NamedTuple):
    """A task or container behind a DNS name.

    `problem` is the reason why this backend receives no connections, or empty if there is no problem.
    """

    name: str
    node: str
    address: str
    problem: str


class DnsExplanation(NamedTuple):
    """The explanation of a DNS response. `difference` describes any mismatch with cluster state.

    `backends` is None if the name matches nothing that the querying task or node can see.
    """

    sentences: tuple[str, ...] = ()
    backends: tuple[DnsBackend, ...] | None = None
    difference: str = ""

    @property
    def lines(self) -> tuple[str, ...]:
        if self.backends is None:
            return self.sentences
        rows = [
            [backend.name, backend.node, backend.address, f"no: {backend.problem}" if backend.problem else "yes"]
            for backend in self.backends
        ]
        return *self.sentences, "", table.render([["TASK", "NODE", "ADDRESS", "CONNECTIONS"], *rows])


def summarize_response(name: str, response: DnsLookupResponse) -> str:
    """Return a one-line summary of a DNS response."""
    found = (*response.addresses, *response.others)
    if found:
        more = f" and {len(found) - MAX_RECORDS_SHOWN} more" if len(found) > MAX_RECORDS_SHOWN else ""
        return f"{name}: {', '.join(found[:MAX_RECORDS_SHOWN])}{more}"
    if response.ipv6_addresses:
        return f"{name}: only IPv6 addresses ({', '.join(response.ipv6_addresses[:MAX_RECORDS_SHOWN])})"
    return f"{name}: {'no such name' if response.code == NXDOMAIN else 'no address'} ({response.code})"


def explain_response(
    name: str, response: DnsLookupResponse, origin: DnsQueryOrigin, swarm: DnsClusterView
) -> DnsExplanation:
    """Explain what a name resolves to and which tasks back it, or why the querying task or node cannot see it."""
    found = match_name(name, swarm.subjects, origin.networks, swarm.networks, origin.stack)
    if found is None:
        sentences = (*_explain_upstream_failure(response, origin), *_explain_no_match(name, response, origin, swarm))
        return DnsExplanation(sentences)
    if not origin.sees(subject := found.subjects[0][0]):
        return DnsExplanation((f"The {subject.title} is not in the stack of {origin.title}, which is on no network.",))
    possible = expected_addresses(found, origin, swarm.local)
    matching = next((expected for expected in possible if matches_expected(response.addresses, expected)), None)
    backends = tuple(_backends(found, origin, swarm))
    if is_srv_name(name):
        title = found.subjects[0][0].title
        what = (
            f"SRV records for that port of the {title}."
            if response.others
            else f"The {title} has no ready task on that port."
        )
        return DnsExplanation((what,), backends)
    sentences = (_describe_addresses(found, matching or possible[0], swarm),)
    if matching is not None:
        return DnsExplanation(sentences, backends)
    wanted = ", ".join(sorted(possible[0].addresses)[:MAX_RECORDS_SHOWN]) or "no address"
    return DnsExplanation(
        sentences, backends, f"the managers' state gives {wanted}: the node may not have received a recent change yet"
    )


def _describe_addresses(found: DnsNameMatch, wanted: ExpectedDnsAnswer, swarm: DnsClusterView) -> str:
    """Return a sentence that says whether the addresses are a VIP, task addresses or node addresses."""
    subjects = " and ".join(subject.title for subject, _ in found.subjects)
    network_ids = sorted({swarm.networks.get(n, n) for _, networks in found.subjects for n in networks})
    where = f" on {', '.join(network_ids)}" if network_ids else ""
    if wanted.kind == "vip":
        ready = any(not member.flaw for member in found.members)
        behavior = "it forwards to the ready tasks" if ready else "it refuses connections because no task is ready"
        return f"The virtual IP of the {subjects}{where}: {behavior}."
    if not wanted.addresses:
        return f"The {subjects}{where} has no ready backends."
    if wanted.kind == "tasks" and all(member.flaw for member in found.members):
        return f"A task of the {subjects}{where}: its own name resolves even though it is not ready."
    return f"The {'nodes' if wanted.kind == 'nodes' else 'addresses'} of the ready backends of the {subjects}{where}."


def _backends(found: DnsNameMatch, origin: DnsQueryOrigin, swarm: DnsClusterView) -> Iterator[DnsBackend]:
    for member in found.members:
        network_ids = [n for subject, networks in found.subjects if member in subject.members for n in networks]
        address = reachable_address(member, network_ids, origin, swarm.local) if network_ids else member.node_address
        reason = member.flaw or ("" if address else "not on these networks, or on another node's local network")
        yield DnsBackend(member.name, member.node_name, address, reason)


def _explain_upstream_failure(response: DnsLookupResponse, origin: DnsQueryOrigin) -> Iterator[str]:
    """Name the upstream servers if they failed. Only a task's embedded DNS server forwards queries."""
    if origin.is_near or response.code in (NOERROR, NXDOMAIN):
        return
    if origin.dns_servers:
        servers, fix = ", ".join(origin.dns_servers), "change the service's `dns` (`--dns`)"
    else:
        servers, fix = "the DNS servers in its node's /etc/resolv.conf", "give the service others with `dns` (`--dns`)"
    yield f"{origin.title} looks up outside names at {servers}, which failed or did not respond: fix that, or {fix}."


def _explain_no_match(
    name: str, response: DnsLookupResponse, origin: DnsQueryOrigin, swarm: DnsClusterView
) -> Iterator[str]:
    """Explain a name that has no match for the querying task or node: where it does exist, or similar names."""
    if response.addresses or response.others:
        yield "Nothing in the swarm has that name: the response came from an upstream DNS server."
        return
    if response.ipv6_addresses:
        yield (
            f"{origin.title} connects to this host through its node's IPv6."
            if origin.has_ipv6
            else f"To let {origin.title} connect to this host, set `enable_ipv6: true` on one of its networks, or add "
            "a network that was created with `--ipv6`. On a node without IPv4, that is the default."
        )
        return
    if (shadowed := match_name(name, swarm.subjects, origin.networks, swarm.networks)) is not None:
        yield (
            f"The stack {origin.stack} uses that hostname itself, but has no task with it now. "
            f"It does not resolve to the {shadowed.subjects[0][0].title} instead."
        )
        return
    elsewhere = match_name(name, swarm.subjects, frozenset(swarm.networks), swarm.networks)
    if origin.networks and elsewhere is not None:
        origin_networks = _format_network_names(origin.networks, swarm)
        for subject, network_ids in elsewhere.subjects:
            yield (
                f"The {subject.title} has that name on {_format_network_names(network_ids, swarm)}, but "
                f"{origin.title} is only on {origin_networks}."
            )
        return
    if origin.networks and (bare := match_name(name, swarm.subjects, (), swarm.networks)) is not None:
        yield f"The {bare.subjects[0][0].title} is not on any network: use its published ports."
        return
    if elsewhere is not None:
        yield (
            f"The {elsewhere.subjects[0][0].title} has that name only on its networks, and {origin.title} "
            "is not on any."
        )
        return
    known = {name: None for subject in swarm.subjects for name in _reachable_names(subject, origin)}
    similar = [
        candidate for part in sorted(candidate_service_names(name)) for candidate in get_close_matches(part, known)
    ]
    if similar:
        suffix = "" if origin.networks else f".{SWARM_DOMAIN}"
        yield f"Similar names: {', '.join(f'{candidate}{suffix}' for candidate in dict.fromkeys(similar))}."
    else:
        yield "No service, alias or container has a similar name."


def _format_network_names(networks: Collection[str], swarm: DnsClusterView) -> str:
    return ", ".join(sorted(swarm.networks.get(network_id, network_id) for network_id in networks))


def _reachable_names(subject: DnsTarget, origin: DnsQueryOrigin) -> Iterator[str]:
    """Yield the DNS names, excluding IDs, by which `origin` can reach a service or container."""
    if not origin.networks:
        yield from [subject.name.lower()] if subject.noun == "service" else []
        return
    for network_id in origin.networks:
        ids = {label for member in subject.members for label in member.labels} if subject.noun == "container" else set()
        yield from sorted(subject.names.get(network_id, frozenset()) - ids)
