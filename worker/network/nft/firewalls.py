"""Best-effort detection of host firewalls that conflict with DNAT of published ports.

Connections to a listening program are filtered by the INPUT chain. After DNAT, that chain sees the task's port instead,
or the connection bypasses it and goes through FORWARD.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from swarmpy.worker.machine.netfilter import dump
from swarmpy.worker.machine.netfilter.batch import INET, IPV4, NetfilterHook
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.network.nft import firewalld
from swarmpy.worker.network.nft.forwarding import CHAIN, TABLE

OUR_PREFIX: Final = "swarmpy"
"""The prefix of our table names, and of the comments on our rules in other tables."""
UFW_FIRST_CHAIN: Final = "ufw-before-input"
_FAMILIES: Final = {"ip": IPV4, "inet": INET}
_POLICY_DROP: Final = 0
_UFW_USER_CHAIN: Final = "ufw-user-input"
_LEGACY: Final = "the host uses iptables-legacy, whose rules cannot be inspected and may drop forwarded traffic"


class FirewallConflicts(NamedTuple):
    """Reasons not to use DNAT for published ports. Each is empty if there is no known conflict.

    `everywhere` applies to all ports, and `elsewhere` only to ports with tasks on other machines.
    """

    everywhere: str = ""
    elsewhere: str = ""


def detect_conflicts(sock: Netfilter, *, legacy: bool, careful: bool, ignores_ufw: bool = False) -> FirewallConflicts:
    """Inspect the host's current firewall rules, and return the reasons not to use DNAT.

    Args:
        legacy: whether iptables-legacy tables are in use.
        careful: allow DNAT only if it cannot change which traffic the firewall lets through. Any INPUT filter is then a
            conflict, and any FORWARD rule is assumed to drop packets.
        ignores_ufw: skip the chains that have only ufw's rules, because the caller applies those (see `ufw_ports`).
    """
    if legacy:
        return FirewallConflicts(_LEGACY if careful else "", _LEGACY)
    everywhere = elsewhere = ""
    for family, row in _filters(sock):
        if ignores_ufw and _is_ufws_alone(sock, family, row):
            continue
        name = f"chain {row.name} of the nf_tables table {family} {row.table}"
        drops = row.policy == _POLICY_DROP
        may_drop = drops or (careful and _has_rules(sock, family, row))
        if row.hook == NetfilterHook.INPUT and careful and may_drop:
            everywhere = everywhere or f"{name} filters incoming connections, and DNAT would bypass it"
        if row.hook == NetfilterHook.FORWARD and may_drop:
            elsewhere = elsewhere or f"{name} {'drops' if drops else 'may drop'} traffic forwarded to other machines"
            # iptables' FORWARD chain has our accept rules for local containers (see `forwarding`).
            if careful and (family, row.table, row.name) != ("ip", TABLE, CHAIN):
                everywhere = everywhere or f"{name} {'drops' if drops else 'may drop'} traffic forwarded to containers"
    return FirewallConflicts(everywhere, everywhere or elsewhere)


def has_ufw(sock: Netfilter) -> bool:
    """Return whether ufw's rules are loaded.

    Only ufw's chain of user rules is checked, because its other chains remain after `ufw disable`.
    """
    return any((row.table, row.name) == (TABLE, _UFW_USER_CHAIN) for row in dump.chains(sock))


def input_reaches_ufw(sock: Netfilter) -> bool:
    """Return whether iptables' INPUT chain jumps to ufw's rules, which `iptables -F` and `nft flush ruleset` undo."""
    return any(UFW_FIRST_CHAIN in rule.goes_to for rule in dump.rules(sock, TABLE, "INPUT"))


def _is_ufws_alone(sock: Netfilter, family: str, row: dump.NftChainInfo) -> bool:
    rules = dump.rules(sock, row.table, row.name, _FAMILIES[family])
    others = [rule for rule in rules if not rule.comment.startswith(OUR_PREFIX)]
    return bool(others) and all(map(_jumps_to_ufw, others))


def _jumps_to_ufw(rule: dump.NftRuleInfo) -> bool:
    return any(chain.startswith("ufw-") for chain in rule.goes_to)


def other_firewall(sock: Netfilter) -> str:
    """Return the name of a firewall other than ufw that drops incoming packets by default; empty if there is none."""
    for family, row in _filters(sock):
        if row.table == firewalld.TABLE:
            return "firewalld"
        if row.hook == NetfilterHook.INPUT:
            rules = dump.rules(sock, row.table, row.name, _FAMILIES[family])
            drops = row.policy == _POLICY_DROP and not any(map(_jumps_to_ufw, rules))
            if drops or any(rule.drops_all for rule in rules):
                return f"chain {row.name} of the nf_tables table {family} {row.table}"
    return ""


def _filters(sock: Netfilter) -> Iterator[tuple[str, dump.NftChainInfo]]:
    """Yield other programs' base filter chains, each with its address family."""
    for family, number in _FAMILIES.items():
        for row in dump.chains(sock, number):
            if row.kind == "filter" and not row.table.startswith(OUR_PREFIX):
                yield family, row


def _has_rules(sock: Netfilter, family: str, row: dump.NftChainInfo) -> bool:
    rules = dump.rules(sock, row.table, row.name, _FAMILIES[family])
    return any(not rule.comment.startswith(OUR_PREFIX) for rule in rules)
