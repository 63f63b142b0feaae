"""DNAT of published TCP ports on a host with ufw, for exactly the clients that ufw would let in.

DNAT bypasses ufw's rule for a port, and without DNAT, connections end with the load balancer's process. So a port's
chain leaves out the sources that ufw might not accept. Their connections take the INPUT chain, where ufw decides.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Network, collapse_addresses
from typing import Final

from swarmpy.util.addresses import TASK_PORTS
from swarmpy.worker.machine.netfilter import dump
from swarmpy.worker.machine.netfilter.batch import NftBatch
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.machine.ufw import UfwRule, run_program
from swarmpy.worker.network.nft.forwarding import TABLE

EVERYONE: Final = IPv4Network("0.0.0.0/0")
MAX_EXCLUDED: Final = 256
"""The maximum number of source networks to exclude from a port's DNAT.

Each network takes one nftables rule. Allowing one address splits an excluded network into as many as 32 smaller ones.
"""
_CHAINS: Final = ("INPUT", "FORWARD")


def excluded_sources(rules: Sequence[UfwRule], address: str, port: int) -> tuple[IPv4Network, ...]:
    """Return the sources for which ufw's IPv4 rules may do anything other than accept a TCP connection to a port.

    With `deny from 10.0.0.0/9` and then `allow from 10.0.0.0/8`, the result covers everything except 10.128.0.0/9.
    """
    excluded = [EVERYONE]
    for rule in reversed([rule for rule in rules if rule.may_match("tcp", port)]):  # the first match decides
        source = IPv4Network(rule.source, strict=False) if rule.source else EVERYONE
        if rule.action != "allow":
            excluded = list(collapse_addresses([*excluded, source]))
        elif not rule.is_narrowed and rule.destination in ("", address):
            excluded = list(_without(excluded, source))
        if len(excluded) > MAX_EXCLUDED:
            excluded = [EVERYONE]
    return tuple(sorted(excluded))


def _without(networks: Iterable[IPv4Network], hole: IPv4Network) -> Iterator[IPv4Network]:
    for network in networks:
        if not network.overlaps(hole):
            yield network
        elif not network.subnet_of(hole):
            yield from network.address_exclude(hole)


def accept_translated(sock: Netfilter, key: str) -> None:
    """Make ufw's chains accept connections after DNAT to a task's port on this or another node.

    The rules are added with the `iptables` command, not over netlink. iptables rejects a table that contains an
    expression which iptables itself would not have written.

    Raises:
        SwarmError: iptables failed.
    """
    match = ("-p", "tcp", "--dport", f"{TASK_PORTS[0]}:{TASK_PORTS[-1]}", "-m", "conntrack", "--ctstate", "DNAT")
    for chain in _CHAINS:
        if not _handles(sock, key, chain):
            run_program("iptables", "-I", chain, *match, "-m", "comment", "--comment", _mark(key), "-j", "ACCEPT")


def remove_accept_rules(sock: Netfilter, key: str) -> None:
    batch = NftBatch()
    for chain in _CHAINS:
        for handle in _handles(sock, key, chain):
            batch.delete_rule(TABLE, chain, handle)
    sock.commit(batch)


def _handles(sock: Netfilter, key: str, chain: str) -> list[int]:
    return [rule.handle for rule in dump.rules(sock, TABLE, chain) if rule.comment == _mark(key)]


def _mark(key: str) -> str:
    return f"swarmpy_ports_{key}"
