"""Accept rules for task traffic in other firewalls. Docker, for example, drops forwarded traffic it does not know.

A packet dropped by one base chain cannot be accepted by another, so the rules must go into the chain that drops:
iptables' FORWARD. They are added over netlink for nftables, and with the iptables program for legacy tables. firewalld
has its own table (see `firewalld`). The same goes for INPUT and the packets that arrive through the mesh.

The rules go right after Docker's jump to DOCKER-USER, so the administrator's restrictions there still apply. A
restarted Docker inserts its rules above ours, but none of them match our interfaces.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile
from typing import Final

from swarmpy.worker.machine.netfilter import dump
from swarmpy.worker.machine.netfilter.batch import INET, IPV4, IPV6, NftBaseChain, NftBatch
from swarmpy.worker.machine.netfilter.expressions import ACCEPT, Counter
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.network.link.names import COMMON_PREFIX
from swarmpy.worker.network.nft import firewalld
from swarmpy.worker.network.nft.firewalld import Firewalld
from swarmpy.worker.network.nft.legacy_iptables import LegacyIptables
from swarmpy.worker.network.nft.openings import TASK_FORWARDING, FirewallOpening

TABLE: Final = "filter"
CHAIN: Final = "FORWARD"
USER_CHAIN: Final = "DOCKER-USER"
FAMILIES: Final = {IPV4: {"ip": IPV4, "inet": INET}, IPV6: {"ip6": IPV6}}
"""The families of the tables to inspect. Rules in `inet` tables, such as firewalld's, cover IPv6 too."""
POLICY_DROP: Final = 0


class ForwardChainRules:
    """One node's accept rules in other firewalls, identified by the comment `swarmpy_<key>`.

    Args:
        sock: a netfilter socket in the host's network namespace.
        key: the node's key.
        prefix: the name prefix of the node's interfaces.
        legacy: the host's iptables-legacy tables.
        opening: the traffic to accept.
        family: IPV4 for the chain of iptables, or IPV6 for that of ip6tables.
    """

    def __init__(
        self,
        sock: Netfilter,
        key: str,
        prefix: str,
        *,
        legacy: LegacyIptables,
        opening: FirewallOpening = TASK_FORWARDING,
        family: int = IPV4,
    ) -> None:
        self._family = family
        self._sock = sock
        self._mark = f"swarmpy_{key}"
        self._prefix = prefix
        self._legacy = legacy
        self._opening = opening
        self._chain = opening.chain
        self._matches = opening.matches(prefix)
        self._firewalld = Firewalld(sock, self._mark, prefix, opening)

    def ensure(self) -> tuple[str, ...]:
        """Add the rules where they are missing. Call this periodically, because Docker may start later.

        Returns:
            Messages about firewalls that still drop the traffic.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        rules = dump.rules(self._sock, TABLE, self._chain, self._family)
        is_complete = [rule.comment for rule in rules].count(self._mark) == len(self._matches)
        if self._iptables_chain() is not None and not is_complete:
            batch = NftBatch(family=self._family)
            self._delete(batch, rules)
            above = next((rule.handle for rule in rules if USER_CHAIN in rule.goes_to), 0)
            for match in self._matches:
                batch.add_rule(TABLE, self._chain, *match, Counter(), ACCEPT, comment=self._mark, after=above)
            self._sock.commit(batch)
        return (
            *self._legacy.ensure(self._mark, self._prefix, self._opening),
            *(self._firewalld.ensure() if self._family == IPV4 else ()),
            *self._blocking_chain_messages(),
        )

    def create_chain(self) -> None:
        """Create iptables' chain if it is missing.

        Our accept rules can then be added before a firewall sets the chain's policy to DROP.
        """
        if self._iptables_chain() is None:
            batch = NftBatch(family=self._family)
            batch.add_table(TABLE)
            batch.add_chain(TABLE, self._chain, NftBaseChain("filter", self._opening.hook, 0))
            self._sock.commit(batch)

    def remove(self) -> None:
        """Remove the rules, if any."""
        batch = NftBatch(family=self._family)
        self._delete(batch, dump.rules(self._sock, TABLE, self._chain, self._family))
        self._sock.commit(batch)
        self._legacy.remove(self._mark, self._opening)
        self._firewalld.remove()

    def _delete(self, batch: NftBatch, rules: list[dump.NftRuleInfo]) -> None:
        for rule in rules:
            if rule.comment == self._mark:
                batch.delete_rule(TABLE, self._chain, rule.handle)

    def _iptables_chain(self) -> dump.NftChainInfo | None:
        chains = dump.chains(self._sock, self._family)
        return next((row for row in chains if (row.table, row.name) == (TABLE, self._chain)), None)

    def _blocking_chain_messages(self) -> Iterator[str]:
        """Yield a message for each other chain that drops by default, and has no rules for our interfaces."""
        keywords = ("iifname", "oifname") if self._opening.includes_outgoing else ("iifname",)
        missing = "; ".join(f'{keyword} "{self._prefix}*" accept' for keyword in keywords)
        for family, number in FAMILIES[self._family].items():
            for row in dump.chains(self._sock, number):
                is_iptables = (number, row.table, row.name) == (self._family, TABLE, self._chain)
                if row.hook != self._opening.hook or is_iptables:
                    continue
                rules = dump.rules(self._sock, row.table, row.name, number)
                reachable = [*takewhile(lambda rule: not rule.drops_all, rules)]
                has_final_drop = len(reachable) < len(rules)
                is_firewalld = row.table == firewalld.TABLE  # the `Firewalld` class reports on firewalld's table
                drops = row.policy == POLICY_DROP or (has_final_drop and not is_firewalld)
                if drops and sum(map(self._matches_our_links, reachable)) < len(keywords):
                    yield (
                        f"chain {row.name} of the nf_tables table {family} {row.table} drops {self._opening.packets}; "
                        f"{'insert at its top' if has_final_drop else 'add to it'}: {missing}"
                    )

    def _matches_our_links(self, rule: dump.NftRuleInfo) -> bool:
        """Return whether a rule matches this node's interfaces, by their name prefix or a shorter one (`sp*`)."""
        compared = (value.rstrip(b"\0") for value in rule.compared)
        return any(
            name.startswith(COMMON_PREFIX.encode()) and self._prefix.encode().startswith(name) for name in compared
        )
