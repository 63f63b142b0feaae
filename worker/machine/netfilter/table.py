"""Desired nftables tables, and the one mechanism that makes the kernel match them.

The owner of a table describes all of it as an `NftTable`, and passes that to `TableSync.sync` after each change:

    first call                       the table is replaced, whatever an earlier process left
    later calls                      only the chains and elements that differ from the last call are sent
    the kernel's table was changed   the table is replaced; `verify` or a rejected change reveals that

Each of these is one atomic batch, and does not affect established connections.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.util.suppress import suppress_code
from swarmpy.worker.machine.netfilter import dump
from swarmpy.worker.machine.netfilter.batch import IPV4, NftBaseChain, NftBatch, NftSet, NftSetElement
from swarmpy.worker.machine.netfilter.expressions import NftVerdict
from swarmpy.worker.machine.netfilter.matches import Expressions
from swarmpy.worker.machine.netfilter.sock import Netfilter

Elements = AbstractSet[bytes] | Mapping[bytes, bytes | NftVerdict | None]
"""The keys of a set, or the keys and values of a map."""
OUT_OF_SYNC_CODES: Final = frozenset(
    {Code.NOT_FOUND, Code.ALREADY_EXISTS, Code.FAILED_PRECONDITION, Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED}
)
"""Error codes which mean that another program has modified the table, or that the kernel's response was lost."""
_log = structlog.get_logger()


class NftChain(NamedTuple):
    """A chain's rules and, for a base chain, its hook. A name always stands for the same hook."""

    rules: Sequence[Expressions]
    base: NftBaseChain | None = None


@dataclass(frozen=True)
class NftTable:
    """The contents of a table. Nothing in it may be modified afterwards, since the next table is compared with it.

    Attributes:
        timeouts: conntrack timeout policies by name, each a protocol and the seconds by state. They never change.
        owned: only the socket that has created the table may change it, and it is deleted when that closes.
    """

    name: str
    chains: Mapping[str, NftChain] = field(default_factory=dict)
    sets: Mapping[NftSet, Elements] = field(default_factory=dict)
    family: int = IPV4
    comment: str = ""
    timeouts: Mapping[str, tuple[int, Mapping[int, int]]] = field(default_factory=dict)
    owned: bool = False


class TableSync:
    """Keeps one table in the kernel equal to the desired one. The table outlives this process.

    Attributes:
        installed: the table of the last successful `sync`; None if the next call replaces the table.
    """

    def __init__(self) -> None:
        self.installed: NftTable | None = None
        self._handle: int | None = None
        self._verified_generation: int | None = None

    def sync(self, sock: Netfilter, table: NftTable, *, verify: bool = False) -> None:
        """Make the kernel's table match `table`.

        Args:
            verify: also read the table back, to find the changes of other programs.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        if self.installed is not None and verify and not self._is_intact(sock, self.installed):
            _log.warning("nftables_table_rebuilt", table=table.name)
            self.installed = None
        if self.installed is None or not update_table(sock, self.installed, table):
            self.installed = None
            replace_table(sock, table)
            self._handle = _handle(sock, table)
        self.installed = table

    def _is_intact(self, sock: Netfilter, table: NftTable) -> bool:
        generation = dump.generation(sock)
        if generation == self._verified_generation:
            return True
        # A reload of a saved ruleset brings back an old copy of the table, but under a new handle.
        if _handle(sock, table) == self._handle and _has_rules(sock, table) and _has_elements(sock, table):
            self._verified_generation = generation
        return generation == self._verified_generation


def replace_table(sock: Netfilter, table: NftTable) -> None:
    """Create a table, in place of any table with its name."""
    batch = _deletion(table)
    batch.add_table(table.name, table.comment, owned=table.owned)
    for name, (protocol, seconds) in table.timeouts.items():
        batch.add_timeouts(table.name, name, protocol, seconds)
    _add_changes(batch, NftTable(table.name), table)
    sock.commit(batch)


def ensure_table(sock: Netfilter, table: NftTable) -> None:
    """Replace a table unless the kernel has one with its comment, which must identify its contents.

    This is for the tables in tasks' namespaces, since a restarted worker would take long to replace them all.
    """
    if not _has_rules(sock, table):
        replace_table(sock, table)


def update_table(sock: Netfilter, before: NftTable, after: NftTable) -> bool:
    """Send the difference between two tables, and return False if the kernel's table did not match `before`.

    Both may leave out the chains and elements that they have in common.
    """
    batch = NftBatch(family=after.family)
    _add_changes(batch, before, after)
    try:
        sock.commit(batch)
    except SwarmError as error:
        if error.code not in OUT_OF_SYNC_CODES:
            raise
        _log.warning("nftables_table_out_of_sync", table=after.name, error=error.message)
        return False
    return True


def delete_table(sock: Netfilter, name: str, family: int = IPV4) -> None:
    """Delete a table, if it exists."""
    sock.commit(_deletion(NftTable(name, family=family)))


def _has_rules(sock: Netfilter, table: NftTable) -> bool:
    """Return whether the kernel's table has the comment of `table`, and as many rules."""
    info, rules = dump.table(sock, table.name, table.family), sum(len(chain.rules) for chain in table.chains.values())
    return (
        info is not None and info.comment == table.comment and dump.count_rules(sock, table.name, table.family) == rules
    )


def _has_elements(sock: Netfilter, table: NftTable) -> bool:
    with suppress_code(Code.NOT_FOUND):
        return all(
            {element.key: element.value for element in dump.elements(sock, table.name, nft_set.name, table.family)}
            == (elements if isinstance(elements, Mapping) else dict.fromkeys(elements))
            for nft_set, elements in table.sets.items()
            if not nft_set.lasting_ms
        )
    return False


def _handle(sock: Netfilter, table: NftTable) -> int | None:
    info = dump.table(sock, table.name, table.family)
    return None if info is None else info.handle


def _deletion(table: NftTable) -> NftBatch:
    batch = NftBatch(family=table.family)
    batch.add_table(table.name, owned=table.owned)  # so that the delete cannot fail
    batch.delete_table(table.name)
    return batch


def _add_changes(batch: NftBatch, before: NftTable, after: NftTable) -> None:
    """Add the requests that turn `before` into `after`. Sets and chains outlast whatever refers to them."""
    table = after.name
    changed = {name: chain for name, chain in after.chains.items() if before.chains.get(name) != chain}
    removed = [name for name in before.chains if name not in after.chains]
    for name in (*changed, *removed):
        if name in before.chains:
            batch.flush_chain(table, name)
        else:
            batch.add_chain(table, name, changed[name].base)
    for nft_set, elements in after.sets.items():
        old = before.sets.get(nft_set)
        if old is None:
            batch.add_set(table, nft_set)
        if old is not elements:
            batch.delete_elements(table, nft_set.name, _difference(old or frozenset(), elements))
            batch.add_elements(table, nft_set.name, _difference(elements, old or frozenset()))
    for name, chain in changed.items():
        for rule in chain.rules:
            batch.add_rule(table, name, *rule)
    for nft_set in before.sets:
        if nft_set not in after.sets:
            batch.delete_set(table, nft_set.name)
    for name in removed:
        batch.delete_chain(table, name)


def _difference(elements: Elements, other: Elements) -> list[NftSetElement]:
    """Return the elements that `other` lacks, or has with another value."""
    if not isinstance(elements, Mapping):
        return [NftSetElement(key) for key in sorted(key for key in elements if key not in other)]
    values = other if isinstance(other, Mapping) else {}
    return [NftSetElement(key, value) for key, value in elements.items() if values.get(key) != value]
