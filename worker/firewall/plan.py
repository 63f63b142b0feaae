"""Computes the rules that a node needs in ufw, and the changes to the existing rules. No I/O.

The comment of a ufw rule names its owner. The node adds and deletes the rules that have `OWN_COMMENT`. It also adds
rules that keep other programs' ports open. Their comments start with `KEPT_COMMENT`, and `other_programs.py` decides
when to delete them. All other rules are the user's.

ufw applies the first rule that matches, and appends new ones. The user's rules affect the node's `allow 443/tcp` so:

    allow from A to any port 443    restricts the port to A: the node deletes its rule
    deny 443                        closes the port: the node deletes its rule
    deny from A [to any port 443]   blocks only A: the node keeps its rule, and moves it behind this one
    allow from A                    says nothing about the port, with or without `port 1:65535`
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_address
from typing import Final, NamedTuple

from swarmpy.model.cluster.firewall import (
    FirewallSettings,
    PortRule,
    exposes_database,
    manager_rule,
    peer_rules,
    tunnel_rule,
)
from swarmpy.model.networking.endpoints import HostPort, NodeAddress, PublishMode, ServicePort, Transport
from swarmpy.model.networking.mesh import MeshConfig
from swarmpy.model.networking.port_sources import CLOSED_BY_DEFAULT, allowed_networks
from swarmpy.util.addresses import ECHO_PORT
from swarmpy.worker.machine.ufw import UfwRule

OWN_COMMENT: Final = "swarmpy"
KEPT_COMMENT: Final = "kept open for "
SSH_SERVER: Final = "sshd"
_DEFAULT_SSH_PORT: Final = 22
_ALL_PORTS: Final = (1, 65535)
_CLIENT_PORTS: Final = frozenset({("udp", 68), ("udp", 546), ("udp", 5353), ("udp", 5355), ("tcp", 5355)})
"""The sockets of DHCP, mDNS and LLMNR, which a stock system has without serving anything."""


class HostListener(NamedTuple):
    """A port on which a program listens at an address that other machines reach.

    Attributes:
        program: its name; `kernel` for a socket that no process holds, such as WireGuard's.
        is_own: it is one of this node's ports for DNS, routes, published ports or other nodes.
        executable: the path of the program's file; empty if that is unknown.
    """

    protocol: str
    port: int
    program: str
    is_own: bool = False
    executable: str = ""


class NeededRules(NamedTuple):
    """The rules that a node needs.

    Attributes:
        nodes: the rules that admit the other nodes.
        clients: the rules that admit clients. Such a rule is left out if the user's rules restrict or close its port.
        published: like `clients`, for the ports of the load balancer and HAProxy. A port stays closed while another
            program listens on it, since the rule would expose that program.
        private: not rules, but the ports of tunnels and tasks, which are never opened to all sources.
        routes: the subset of `published` that HAProxy serves.
    """

    nodes: frozenset[PortRule] = frozenset()
    clients: frozenset[PortRule] = frozenset()
    published: frozenset[PortRule] = frozenset()
    private: frozenset[PortRule] = frozenset()
    routes: frozenset[PortRule] = frozenset()


def node_rules(
    settings: FirewallSettings, control_port: int, mesh: MeshConfig | None, peers: Iterable[NodeAddress]
) -> frozenset[PortRule]:
    """Return the rules for traffic from other nodes.

    The ports that a node needs in order to reconnect after its address has changed are open to any source.
    """
    rules = {manager_rule(control_port)} if settings.is_manager else set()
    if mesh is not None:
        rules.add(PortRule.for_port("udp", mesh.port))
    if mesh is None or mesh.is_converting:
        if not settings.is_manager:
            rules.add(PortRule.for_port("udp", ECHO_PORT))  # so that a sole manager can announce its new address
        for peer in peers:
            is_switched = peer.mesh is not None and peer.address == peer.mesh.address
            if address := _public(peer.mesh.former_address if peer.mesh and is_switched else peer.address):
                rules.update(peer_rules(address, settings.data_path_port))
    return frozenset(rules)


def ingress_rules(ports: Iterable[ServicePort]) -> Iterator[PortRule]:
    for port in ports:
        is_closed = port.allow == CLOSED_BY_DEFAULT or (not port.allow and exposes_database(port))
        if port.published and port.mode is PublishMode.INGRESS and not is_closed:
            for rule in _rule_at(port.transport, port.published, port.address):
                yield from (rule._replace(source=source) for source in _ufw_sources(port, rule))


def _ufw_sources(port: ServicePort, rule: PortRule) -> list[str]:
    """Return a port's allowed sources as ufw stores them. A port that admits all of IPv4 or IPv6 gets a plain rule."""
    networks = [network for network in allowed_networks(port.allow) if network.version == 4 or not rule.destination]
    if any(network.prefixlen == 0 for network in networks):
        return [""]
    usable = (network for network in networks if not (network.is_loopback or network.is_link_local))
    return [str(network if network.num_addresses > 1 else network[0]) for network in usable]


def host_mode_rules(ports: Iterable[HostPort]) -> Iterator[PortRule]:
    """Yield the rules for the host-mode ports of this node's tasks, which are the ports that have an address."""
    for port in ports:
        if port.address:
            yield from _rule_at(port.transport, port.port, port.address)


def private_ports(ports: Iterable[HostPort], data_path_port: int) -> frozenset[PortRule]:
    """Return the ports of the node's tunnels, and those of its tasks that only other nodes connect to."""
    tasks = (PortRule.for_port(port.transport.name.lower(), port.port) for port in ports if not port.address)
    return frozenset((tunnel_rule("", data_path_port), *tasks))


def _rule_at(transport: Transport, port: int, address: str) -> Iterator[PortRule]:
    is_anywhere = not address or ip_address(address).is_unspecified
    if is_anywhere or _public(address):
        yield PortRule.for_port(transport.name.lower(), port, "" if is_anywhere else _public(address))


def _public(address: str) -> str:
    """Return an address as ufw writes it; empty if it is missing, invalid or a loopback address."""
    try:
        parsed = ip_address(address)
    except ValueError:
        return ""
    return "" if parsed.is_loopback or parsed.is_unspecified else str(parsed)


def own_rules(existing: Iterable[UfwRule]) -> set[PortRule]:
    return {port for rule in existing if rule.comment == OWN_COMMENT and (port := as_port_rule(rule))}


def as_port_rule(rule: UfwRule) -> PortRule | None:
    if rule.is_narrowed or len(rule.ports) > 1:
        return None
    first, last = rule.ports[0] if rule.ports else (0, 0)
    return PortRule(rule.protocol, first, last, rule.source, rule.destination)


def allowed_rules(needed: NeededRules, existing: Sequence[UfwRule]) -> set[PortRule]:
    """Return the needed rules that would neither replace one of the user's rules nor defeat its restrictions."""
    others = [rule for rule in existing if rule.comment != OWN_COMMENT]
    for_clients = {rule for rule in needed.clients | needed.published if not _is_decided(others, rule)}
    # ufw would replace a rule that differs only in its action or comment.
    return (for_clients | needed.nodes) - {as_port_rule(rule) for rule in others}


def _names(rule: UfwRule, port: PortRule) -> bool:
    trusts_source = _ALL_PORTS in rule.ports and not rule.denies
    return bool(rule.ports) and not trusts_source and rule.may_match(port.protocol, port.first)


def _is_decided(rules: Iterable[UfwRule], port: PortRule) -> bool:
    """Return whether one of the user's ufw rules allows a port, or denies it to all clients.

    A rule that only blocks some clients does not count.
    """
    return any(_names(rule, port) and (rule.is_for_all_clients or not rule.denies) for rule in rules)


def shadowing_rules(existing: Sequence[UfwRule]) -> dict[PortRule, bool]:
    """Return the node's rules that override a later deny rule, each with whether it can move to the end of the list.

    A rule cannot move if that would put it behind a catch-all such as `deny in on eth0`, which would close its port.
    """
    shadowing, before_catch_all = set(), set()
    for position, own in enumerate(existing):
        if own.comment != OWN_COMMENT or (port := as_port_rule(own)) is None:
            continue
        for later in existing[position + 1 :]:
            if later.denies and later.is_ipv6 == own.is_ipv6 and later.protocol in ("", port.protocol):
                if not (later.source or later.ports):
                    before_catch_all.add(port)
                elif not later.ports or any(first <= port.last and port.first <= last for first, last in later.ports):
                    shadowing.add(port)
    return {port: port not in before_catch_all for port in sorted(shadowing)}


def _is_closed(port: PortRule, existing: Sequence[UfwRule]) -> bool:
    """Return whether the user's ufw rules close a port.

    They do if they deny it to everyone, or if they restrict it to some clients only as a part of a port range.
    """
    for rule in existing:
        if rule.may_match(port.protocol, port.first):
            if rule.is_for_all_clients:
                return rule.denies
            if not rule.denies and (port.first, port.first) in rule.ports:
                return False
    return _is_decided(existing, port)


def conflicts(needed: NeededRules, container_ports: Iterable[PortRule], existing: Sequence[UfwRule]) -> Iterator[str]:
    """Yield a message with a fix for each conflict between the user's rules and the swarm's ports."""
    if closed := dict.fromkeys(f"{port.first}/tcp" for port in sorted(needed.routes) if _is_closed(port, existing)):
        yield (
            f"your ufw rules close {' and '.join(closed)}, so clients cannot reach the routes: delete the rule that "
            "`ufw status numbered` shows, or allow your clients with `ufw prepend allow from ADDRESS to any port PORT`"
        )
    if bypassed := restricted_ports(container_ports, existing):
        yield (
            f"a container bypasses your ufw rules for {bypassed[0].first}/{bypassed[0].protocol}, which is open to "
            "everyone: publish that port from a service without `mode: host`, or on a private address"
        )
    if stuck := [
        port for port, can_move in shadowing_rules(existing).items() if not (can_move or port in needed.nodes)
    ]:
        yield (
            f"one of your deny rules has no effect on {stuck[0].ports(':')}/{stuck[0].protocol}, because it follows "
            "the swarm's rule: delete it, and add it again with `ufw prepend`"
        )


def restricted_ports(ports: Iterable[PortRule], existing: Sequence[UfwRule]) -> list[PortRule]:
    """Return the ports for which the user has rules that are meant to keep some clients out."""

    def is_restricted(port: PortRule) -> bool:
        rules = [rule for rule in existing if rule.comment != OWN_COMMENT and _names(rule, port)]
        is_for_some = bool(rules) and all(rule.source or rule.is_narrowed for rule in rules)
        return is_for_some or any(not rule.action.startswith("allow") for rule in rules)

    return sorted(filter(is_restricted, ports))


def still_closed(rules: Iterable[PortRule], present: Collection[PortRule]) -> set[PortRule]:
    """Return the single-port `rules` that no rule in `present` already covers."""
    return {
        rule for rule in rules if not any(_covers(own, rule) and _addresses(own) == _addresses(rule) for own in present)
    }


def _addresses(rule: PortRule) -> tuple[str, str]:
    return rule.source, rule.destination


def merge_ranges(rules: Iterable[PortRule]) -> set[PortRule]:
    """Merge the rules for consecutive ports into ranges.

    A service can publish a whole port range, and ufw takes tenths of a second for each rule.
    """
    merged: list[PortRule] = []
    for rule in sorted(rules, key=lambda rule: (_addresses(rule), rule)):
        if merged and rule == merged[-1]._replace(first=merged[-1].last + 1, last=merged[-1].last + 1):
            merged[-1] = merged[-1]._replace(last=rule.last)
        else:
            merged.append(rule)
    return set(merged)


def exposing_rules(published: Iterable[PortRule], listeners: Iterable[HostListener]) -> set[PortRule]:
    """Return the rules in `published` that would open a port on which another program listens."""
    taken = {(listener.protocol, listener.port) for listener in listeners if not listener.is_own}
    return {rule for rule in published if (rule.protocol, rule.first) in taken}


def ports_to_keep(
    listeners: Collection[HostListener], needed: NeededRules, existing: Sequence[UfwRule]
) -> dict[PortRule, HostListener]:
    """Return the rules that keep other programs reachable once ufw is enabled, each with its program."""
    others = [rule for rule in existing if rule.comment != OWN_COMMENT]
    swarm_ports = [rule for rule in needed.nodes | needed.clients | needed.private if not rule.source]
    kept = {}
    for listener in sorted(listeners):
        rule = PortRule.for_port(listener.protocol, listener.port)
        is_swarms = listener.is_own or any(_covers(own, rule) for own in swarm_ports)
        if not (is_swarms or (listener.protocol, listener.port) in _CLIENT_PORTS or _is_decided(others, rule)):
            kept[rule] = listener
    # Keep SSH open even if the user has a rule for its port, since that rule may not cover the current login.
    unruled = ssh_rules(listeners) - {as_port_rule(rule) for rule in others}
    return kept | {rule: HostListener("tcp", rule.first, SSH_SERVER) for rule in sorted(unruled)}


def _covers(rule: PortRule, port: PortRule) -> bool:
    return rule.protocol == port.protocol and rule.first <= port.first <= rule.last


def ssh_rules(listeners: Iterable[HostListener]) -> set[PortRule]:
    """Return the rules for sshd's ports. During a boot, or with socket activation, it may not be listening yet."""
    ports = {listener.port for listener in listeners if (listener.program, listener.protocol) == (SSH_SERVER, "tcp")}
    return {PortRule.for_port("tcp", port) for port in ports or (_DEFAULT_SSH_PORT,)}


def new_ssh_rules(listeners: Iterable[HostListener], existing: Sequence[UfwRule]) -> set[PortRule]:
    """Return the rules to add after sshd has moved to other ports.

    There are none unless this node has earlier added a rule that keeps sshd's port open.
    """
    if not any(rule.comment == KEPT_COMMENT + SSH_SERVER for rule in existing):
        return set()
    listening = [listener for listener in listeners if listener.program == SSH_SERVER]
    return {rule for rule in ssh_rules(listening) if listening and not _is_decided(existing, rule)}


def lockout_risk(settings: Mapping[str, str], existing: Iterable[UfwRule], ssh: Collection[PortRule]) -> str:
    """Return what in the configuration of an inactive ufw could cut the host off; empty if nothing could."""
    if settings.get("DEFAULT_OUTPUT_POLICY") != "accept":
        return "it denies outgoing connections"
    if settings.get("IPV6") != "yes":
        return "it blocks IPv6"
    for rule in existing:
        for port in ssh if rule.denies else ():
            if rule.may_match(port.protocol, port.first):
                return f"one of its rules denies SSH on port {port.first}"
    return ""
