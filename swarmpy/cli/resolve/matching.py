"""Computation of the expected DNS result for a name from cluster state alone, without querying a DNS server."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from ipaddress import IPv4Address
from itertools import pairwise
from typing import Final, NamedTuple

from swarmpy.cli.resolve.targets import DnsTarget, DnsTargetContainer

SWARM_DOMAIN: Final = "swarm"
TASKS_LABEL: Final = "tasks"


class DnsQueryOrigin(NamedTuple):
    """The task or node that makes a DNS query.

    `networks` holds the IDs of the networks that it is attached to. `is_near` is true if the query goes to the node's
    own DNS server, not to the one embedded in a task's network namespace. `dns_servers` is its service's `dns`.
    """

    title: str
    node_id: str
    networks: frozenset[str] = frozenset()
    is_near: bool = True
    stack: str = ""
    has_ipv6: bool = False
    dns_servers: tuple[str, ...] = ()

    def sees(self, subject: DnsTarget) -> bool:
        """Return whether this origin may resolve `subject`. A container on no network resolves only its own stack."""
        return self.is_near or bool(self.networks) or subject.stack == self.stack


class DnsNameMatch(NamedTuple):
    """The services or containers that match a DNS name, each with the networks where it matches.

    `part` selects their tasks: a slot, node or task ID, `canary`, or `tasks` for all. `is_hostname` means that the name
    matched as a hostname, so `subjects` contains only the tasks with that hostname.
    """

    subjects: tuple[tuple[DnsTarget, frozenset[str]], ...]
    part: str = ""
    is_hostname: bool = False

    @property
    def members(self) -> tuple[DnsTargetContainer, ...]:
        found = (member for subject, _ in self.subjects for member in subject.members)
        if self.part == TASKS_LABEL:
            return tuple(member for member in found if not (member.is_standby and "canary" in member.labels))
        return tuple(member for member in found if self.part in member.labels or not (self.part or member.is_standby))

    @property
    def listed_on_networks(self) -> tuple[DnsTargetContainer, ...]:
        """The matching tasks whose addresses a task's DNS server returns.

        A name that refers to a single task or slot prefers ready tasks. If no ready task has that name, it resolves to
        tasks that are not ready.
        """
        backends = tuple(member for member in self.members if not member.flaw)
        if not self.is_hostname and self.part in ("", TASKS_LABEL, "canary"):
            return backends
        ready = tuple(member for member in backends if not member.is_starting)
        return ready or backends or tuple(member for member in self.members if member.is_named)


class ExpectedDnsAnswer(NamedTuple):
    """The expected addresses for a DNS name, and their kind: `vip`, `tasks` or `nodes`."""

    addresses: frozenset[str]
    kind: str


def is_address(name: str) -> bool:
    """Return whether `name` is an IPv4 address, which needs a reverse lookup."""
    try:
        return bool(IPv4Address(name))
    except ValueError:
        return False


def is_srv_name(name: str) -> bool:
    """Return whether `name` is an SRV name such as `_80._tcp.web`."""
    return name.startswith("_") and name.lower().split(".")[1:2] in (["_tcp"], ["_udp"])


def split_labels(name: str) -> list[str]:
    """Split a name into DNS labels, without any SRV prefix or `.swarm` suffix."""
    labels = name.lower().rstrip(".").split(".")[2 if is_srv_name(name) else 0 :]
    return labels[:-1] if labels[-1:] == [SWARM_DOMAIN] and len(labels) > 1 else labels


def candidate_service_names(name: str) -> frozenset[str]:
    """Return all service names that a DNS name could refer to."""
    labels = split_labels(name)
    joined = {".".join(labels[i:j]) for i in range(len(labels)) for j in range(i + 1, len(labels) + 1)}
    return frozenset(joined | {f"{after}_{before}" for before, after in pairwise(labels)})


def match_name(
    name: str,
    subjects: Sequence[DnsTarget],
    networks: Collection[str],
    network_names: Mapping[str, str],
    own_stack: str = "",
) -> DnsNameMatch | None:
    """Return the services or containers that a DNS name matches on the given networks, or None.

    Args:
        networks: network IDs. If empty, match service names as a node's DNS server does.
        network_names: network names by ID.
        own_stack: the stack of the querying task, whose short names and hostnames take precedence.
    """
    named = partial(_match_name_or_alias, subjects=subjects, own_stack=own_stack)
    labels = split_labels(name) or [""]
    full_name, rest = ".".join(labels), ".".join(labels[1:])
    if found := named(full_name, networks):
        return DnsNameMatch(found)
    if rest and (found := _filter_by_selector(labels[0], named(rest, networks))):
        return DnsNameMatch(found, labels[0])
    if len(labels) > 2 and (found := _filter_by_selector(labels[2], named(labels[0], networks))):
        return DnsNameMatch(found, labels[2])  # a task's PTR name: SERVICE.SLOT.ID
    if len(labels) in (2, 3):
        stack = labels[-1]
        found = named(f"{stack}_{labels[-2]}", networks)
        found = tuple(pair for pair in found if pair[0].stack.lower() == stack)
        found = found if len(labels) == 2 else _filter_by_selector(labels[0], found)
        if found:
            return DnsNameMatch(found, labels[0] if len(labels) == 3 else "")
    matched_networks = {
        network_id for network_id in networks if network_names.get(network_id, "").lower() == labels[-1]
    }
    if matched_networks and len(labels) > 1 and (found := named(".".join(labels[:-1]), matched_networks)):
        return DnsNameMatch(found)
    own = [
        subject
        for subject in subjects
        if own_stack and subject.stack == own_stack and not subject.names.keys().isdisjoint(networks)
    ]
    taken = {task.first_hostname for task in own if task.first_hostname}
    others = (subject for subject in subjects if subject.first_hostname not in taken)
    found = tuple(_match_hostname(full_name, own, networks)) or tuple(_match_hostname(full_name, others, networks))
    return DnsNameMatch(found, TASKS_LABEL, is_hostname=True) if found else None


def _match_hostname(
    name: str, subjects: Iterable[DnsTarget], networks: Collection[str]
) -> Iterator[tuple[DnsTarget, frozenset[str]]]:
    """Yield the services that have tasks with hostname `name`, each reduced to those tasks."""
    for subject in subjects:
        members = tuple(member for member in subject.members if member.hostname == name)
        matched_networks = frozenset(network for network in networks if network in subject.names)
        if members and matched_networks:
            yield subject._replace(members=members), matched_networks


def _match_name_or_alias(
    name: str, networks: Collection[str], *, subjects: Iterable[DnsTarget], own_stack: str
) -> tuple[tuple[DnsTarget, frozenset[str]], ...]:
    """Return the services or containers called `name`, with their networks. Real names take priority over aliases."""
    if not networks:
        return tuple((s, frozenset[str]()) for s in subjects if s.noun == "service" and s.name.lower() == name)
    found = [(s, frozenset(n for n in networks if name in s.names.get(n, ()))) for s in subjects]
    found = [(subject, matched_networks) for subject, matched_networks in found if matched_networks]
    long_name = f"{own_stack}_{name}".lower()
    own = [pair for pair in found if own_stack and pair[0].stack == own_stack and pair[0].name.lower() == long_name]
    return tuple(own or [pair for pair in found if pair[0].name.lower() == name] or found)


def _filter_by_selector(
    part: str, found: tuple[tuple[DnsTarget, frozenset[str]], ...]
) -> tuple[tuple[DnsTarget, frozenset[str]], ...]:
    if part == TASKS_LABEL:
        return found
    return tuple(pair for pair in found if any(part in member.labels for member in pair[0].members))


def expected_addresses(
    found: DnsNameMatch, origin: DnsQueryOrigin, local: Collection[str]
) -> tuple[ExpectedDnsAnswer, ...]:
    """Return the acceptable DNS results for a matched name, most likely first.

    Args:
        local: the IDs of node-local networks.
    """
    if origin.networks:
        return (_expected_on_networks(found, origin, local),)
    subject, _ = found.subjects[0]
    nodes = ExpectedDnsAnswer(frozenset(member.node_address for member in found.members if not member.flaw), "nodes")
    if not origin.is_near or not subject.vip_index or found.part:
        return (nodes,)
    # Each node has its own range of virtual IPs. A node without such a range responds with node addresses.
    end = f"{subject.vip_index >> 8}.{subject.vip_index & 255}"
    return ExpectedDnsAnswer(frozenset({f"127.*.{end}"}), "vip"), nodes


def _expected_on_networks(found: DnsNameMatch, origin: DnsQueryOrigin, local: Collection[str]) -> ExpectedDnsAnswer:
    addresses: set[str] = set()
    kind = "tasks"
    for subject, matched_networks in found.subjects:
        ready = [member for member in found.listed_on_networks if member in subject.members]
        vips = [
            network_id
            for network_id in subject.names
            if network_id in matched_networks and subject.vips.get(network_id)
        ]
        if vips and not found.part:
            # With several networks, use the VIP that has the most ready tasks.
            best = max(vips, key=lambda network_id: sum(network_id in member.addresses for member in ready))
            addresses.add(subject.vips[best])
            kind = "vip"
        else:
            addresses.update(
                filter(None, (reachable_address(member, matched_networks, origin, local) for member in ready))
            )
    return ExpectedDnsAnswer(frozenset(addresses), kind)


def reachable_address(
    member: DnsTargetContainer, networks: Collection[str], origin: DnsQueryOrigin, local: Collection[str]
) -> str:
    """Return the task's address that `origin` can reach on one of `networks`, or an empty string."""
    is_same_node = member.node is not None and member.node.id == origin.node_id
    addresses_by_network = member.addresses.items()
    return next((a for n, a in addresses_by_network if n in networks and (is_same_node or n not in local)), "")


def matches_expected(received: Collection[str], wanted: ExpectedDnsAnswer) -> bool:
    """Return whether the addresses in a DNS response match the expected ones."""
    start, star, end = next(iter(wanted.addresses), "").partition("*")
    if star:
        return bool(received) and all(name.startswith(start) and name.endswith(end) for name in received)
    return set(received) == wanted.addresses
