"""An in-memory fake of the nf_tables subset in use. It applies batches atomically and supports dumps."""

from __future__ import annotations

import copy
import errno
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from swarmpy.worker.machine.netfilter.attributes import (
    NLM_F_APPEND,
    Attributes,
    attribute,
    iter_attributes,
    nested,
    number,
    parse,
    string,
    text,
    u32,
    u64,
)
from swarmpy.worker.machine.netfilter.batch import (
    IPV4,
    SUBSYSTEM,
    MessageType,
    NftBatch,
    NftBatchRequest,
    NftSetElement,
)
from swarmpy.worker.machine.netfilter.dump import decode_element
from swarmpy.worker.machine.netfilter.expressions import NftVerdict
from swarmpy.worker.machine.netfilter.sock import errno_to_error


@dataclass
class FakeRule:
    handle: int
    expressions: bytes
    user_data: bytes

    def parts(self) -> list[tuple[str, Attributes]]:
        """Return each expression's name and attributes."""
        rows = [parse(raw) for _, raw in iter_attributes(self.expressions)]
        return [(string(row[1]), parse(row[2])) for row in rows]

    def jump_targets(self) -> Iterator[str]:
        for name, attributes in self.parts():
            value = parse(attributes.get(2, b"")) if name == "immediate" else {}
            if 2 in value:
                yield string(parse(value[2]).get(2, b""))


@dataclass
class FakeTable:
    user_data: bytes = b""
    family: int = IPV4
    chains: dict[str, list[FakeRule]] = field(default_factory=dict)
    hooks: dict[str, bytes] = field(default_factory=dict)
    sets: dict[str, dict[bytes, NftSetElement]] = field(default_factory=dict)
    key_bytes: dict[str, int] = field(default_factory=dict)

    def is_used(self, chain: str) -> bool:
        verdicts = (element.value for elements in self.sets.values() for element in elements.values())
        rules = (rule for rules in self.chains.values() for rule in rules)
        return any(isinstance(verdict, NftVerdict) and verdict.chain == chain for verdict in verdicts) or any(
            chain in rule.jump_targets() for rule in rules
        )


class NetlinkError(Exception):
    """Carries an errno value."""


class FakeNetfilter:
    """The nf_tables state of one namespace. `batches` lists the applied batches; `refuse` is the errno for the next."""

    def __init__(self) -> None:
        self.tables: dict[str, FakeTable] = {}
        self.batches: list[NftBatch] = []
        self.refuse = 0
        self._handle = self._generation = 0

    def commit(self, batch: NftBatch) -> None:
        if not batch:
            return
        before = copy.deepcopy(self.tables)
        try:
            for request in batch.requests:
                self._apply(request, batch.family)
        except NetlinkError as refused:
            self.tables = before
            raise errno_to_error(refused.args[0], request.what) from refused
        if self.refuse:
            error, self.refuse, self.tables = self.refuse, 0, before
            raise errno_to_error(error, batch.requests[0].what)
        self.batches.append(batch)

    def request(self, kind: int, family: int, payload: bytes, what: str, *, flags: int = 0) -> list[bytes]:
        row = parse(payload)
        match kind ^ SUBSYSTEM:
            case MessageType.GET_TABLE:
                return [text(1, name) + attribute(6, table.user_data) for name, table in self.tables.items()]
            case MessageType.GET_GENERATION:
                self._generation += 1  # tests change `tables` without a batch
                return [u32(1, self._generation)]
            case MessageType.GET_CHAIN:
                return [
                    text(1, name) + text(3, chain) + table.hooks.get(chain, b"")
                    for name, table in self.tables.items()
                    if table.family == family
                    for chain in table.chains
                ]
            case MessageType.GET_RULE:
                table = self.tables.get(string(row[1]), FakeTable())
                return [
                    text(2, chain) + u64(3, rule.handle) + nested(4, rule.expressions) + attribute(7, rule.user_data)
                    for chain, rules in table.chains.items()
                    if 2 not in row or chain == string(row[2])
                    for rule in rules
                ]
            case MessageType.GET_ELEMENT:
                try:
                    elements = self._set(row, 2)
                except NetlinkError as refused:
                    raise errno_to_error(refused.args[0], what) from refused
                return [nested(3, *(element.encode() for element in elements.values()))]
        raise AssertionError(f"{what}: this fake has no answer to it")

    def request_many(self, kind: int, family: int, payloads: Sequence[bytes], what: str) -> int:
        raise AssertionError(f"{what}: this fake tracks no connections")

    def _apply(self, request: NftBatchRequest, family: int) -> None:
        row = parse(request.payload)
        name = string(row[1])
        match request.kind:
            case MessageType.NEW_TABLE:
                self.tables.setdefault(name, FakeTable(row.get(6, b""), family))
            case MessageType.DELETE_TABLE:
                if self.tables.pop(name, None) is None:
                    raise NetlinkError(errno.ENOENT)
            case MessageType.NEW_SET:
                self._table(row).sets.setdefault(string(row[2]), {})
                self._table(row).key_bytes[string(row[2])] = number(row[5])
            case MessageType.DELETE_SET:
                self._set(row, 2)
                del self._table(row).sets[string(row[2])]
            case MessageType.NEW_CHAIN | MessageType.DELETE_CHAIN:
                self._chain(request.kind, row)
            case MessageType.NEW_RULE | MessageType.DELETE_RULE:
                self._rule(request, row)
            case MessageType.NEW_OBJECT:
                self._table(row)
            case MessageType.NEW_ELEMENT | MessageType.DELETE_ELEMENT:
                self._elements(request.kind, row)
            case _:
                raise AssertionError(f"{request.what}: this fake cannot do it")

    def _table(self, row: Attributes) -> FakeTable:
        table = self.tables.get(string(row[1]))
        if table is None:
            raise NetlinkError(errno.ENOENT)
        return table

    def _set(self, row: Attributes, at: int) -> dict[bytes, NftSetElement]:
        found = self._table(row).sets.get(string(row[at]))
        if found is None:
            raise NetlinkError(errno.ENOENT)
        return found

    def _chain(self, kind: MessageType, row: Attributes) -> None:
        table, name = self._table(row), string(row[3])
        if kind == MessageType.NEW_CHAIN:
            table.chains.setdefault(name, [])
            if 4 in row:
                table.hooks[name] = nested(4, row[4]) + u32(5, number(row[5])) + attribute(7, row[7])
            return
        if name not in table.chains:
            raise NetlinkError(errno.ENOENT)
        if table.chains[name] or table.is_used(name):
            raise NetlinkError(errno.EBUSY)
        del table.chains[name]

    def _rule(self, request: NftBatchRequest, row: Attributes) -> None:
        rules = self._table(row).chains.get(string(row[2]))
        if rules is None:
            raise NetlinkError(errno.ENOENT)
        handles = [rule.handle for rule in rules]
        if request.kind == MessageType.DELETE_RULE:
            kept = [rule for rule in rules if 3 in row and rule.handle != number(row[3])]
            if 3 in row and len(kept) == len(rules):
                raise NetlinkError(errno.ENOENT)
            rules[:] = kept
            return
        self._handle += 1
        rule = FakeRule(self._handle, row[4], row.get(7, b""))
        last = len(rules) if request.flags & NLM_F_APPEND else 0
        place = handles.index(number(row[6])) + 1 if 6 in row else last
        rules.insert(place, rule)

    def _elements(self, kind: MessageType, row: Attributes) -> None:
        there = self._set(row, 2)
        for _, raw in iter_attributes(row[3]):
            element = decode_element(raw)
            if len(element.key) != self._table(row).key_bytes[string(row[2])]:
                raise NetlinkError(errno.EINVAL)
            if kind == MessageType.DELETE_ELEMENT:
                if there.pop(element.key, None) is None:
                    raise NetlinkError(errno.ENOENT)
                continue
            if isinstance(element.value, NftVerdict) and element.value.chain not in self._table(row).chains:
                raise NetlinkError(errno.ENOENT)
            if there.setdefault(element.key, element) != element:
                raise NetlinkError(errno.EEXIST)
