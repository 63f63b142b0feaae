"""Accept rules for a node's traffic in firewalld's table, which otherwise rejects packets from unzoned interfaces.

firewalld's policies are evaluated first, so the administrator's global restrictions still apply. If our interfaces have
been assigned to a zone, no rules are added. A firewalld reload deletes the rules, and the next periodic check restores
them.
"""

from __future__ import annotations

from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.machine.netfilter import dump
from swarmpy.worker.machine.netfilter.batch import INET, NftBatch
from swarmpy.worker.machine.netfilter.expressions import ACCEPT, Counter, NftVerdict, NftVerdictCode
from swarmpy.worker.machine.netfilter.matches import in_interface
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.machine.netfilter.table import OUT_OF_SYNC_CODES
from swarmpy.worker.network.nft.openings import FirewallOpening

TABLE: Final = "firewalld"
_ZONES: Final = "ZONES"


class Firewalld:
    """One node's accept rules in firewalld's table, identified by their comment.

    Args:
        sock: a netfilter socket in the host's network namespace.
        prefix: the name prefix of the node's interfaces.
    """

    def __init__(self, sock: Netfilter, mark: str, prefix: str, opening: FirewallOpening) -> None:
        self._sock = sock
        self._mark = mark
        self._prefix = prefix
        self._opening = opening
        self._chain = f"filter_{opening.chain}"

    def ensure(self) -> tuple[str, ...]:
        """Add the accept rules if they are missing. If that is not possible, return messages that explain why.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        chains = {row.name for row in dump.chains(self._sock, INET) if row.table == TABLE}
        if self._chain not in chains:
            return ()
        batch = NftBatch(family=INET)
        # Add no rules if the administrator has put our interfaces in a zone. Otherwise add them in reverse order,
        # because each rule is inserted at the top of the chain.
        if not any(self._is_zoned(name) for name in chains if _ZONES in name):
            for match in reversed(self._opening.matches(self._prefix)):
                batch.add_rule(TABLE, self._chain, *match, Counter(), ACCEPT, comment=self._mark, after=0)
            if (policies := f"{self._chain}_POLICIES_pre") in chains:
                jump = (*in_interface(self._prefix), NftVerdict(NftVerdictCode.JUMP, policies))
                batch.add_rule(TABLE, self._chain, *jump, comment=self._mark, after=0)
        existing = self._ours()
        if len(existing) == len(batch.requests):
            return ()
        for rule in existing:
            batch.delete_rule(TABLE, self._chain, rule.handle)
        try:
            self._sock.commit(batch)
        except SwarmError as error:
            if error.code is Code.PERMISSION_DENIED:
                return (
                    f"firewalld rejects {self._opening.traffic} and does not let other programs change its rules; run "
                    f"`firewall-cmd --permanent --zone=trusted --add-interface={self._prefix}+` and `firewall-cmd "
                    "--reload`",
                )
            if error.code not in OUT_OF_SYNC_CODES:
                raise
            # firewalld is reloading. The next check retries.
        return ()

    def remove(self) -> None:
        """Remove the rules, if any."""
        batch = NftBatch(family=INET)
        for rule in self._ours():
            batch.delete_rule(TABLE, self._chain, rule.handle)
        self._sock.commit(batch)

    def _ours(self) -> list[dump.NftRuleInfo]:
        return [rule for rule in dump.rules(self._sock, TABLE, self._chain, INET) if rule.comment == self._mark]

    def _is_zoned(self, chain: str) -> bool:
        """Return whether a chain assigns our interfaces to a zone."""
        own = self._prefix.encode()
        return any(
            own.startswith(name) for rule in dump.rules(self._sock, TABLE, chain, INET) for name in rule.compared
        )
