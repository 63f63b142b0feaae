"""Encoding of nftables transactions: changes to tables, chains, rules, sets and elements.

Objects are in the IPv4 family by default. The kernel applies a batch atomically.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from swarmpy.worker.machine.netfilter.attributes import (
    NLM_F_ACK,
    NLM_F_APPEND,
    NLM_F_CREATE,
    NLM_F_REQUEST,
    NetlinkHeader,
    attribute,
    message,
    nested,
    text,
    u8,
    u16,
    u32,
    u64,
)
from swarmpy.worker.machine.netfilter.expressions import (
    CT_TIMEOUT_OBJECT,
    NftExpression,
    NftVerdict,
    data,
    encode_expression,
    native,
)

IPV4: Final = 2
IPV6: Final = 10
INET: Final = 1
SUBSYSTEM: Final = 10 << 8
BATCH_BEGIN: Final = 0x10
BATCH_END: Final = 0x11
ELEMENTS_BYTES: Final = 60_000  # per message; below the size limit of an attribute
COMMENT: Final = 0  # the user data type that nft and iptables use for comments
KEY_BYTE_ORDER: Final = 0  # user data type for sets; only nft reads it
HOST_BYTE_ORDER: Final = 1


class MessageType(enum.IntEnum):
    """nftables message types (NFT_MSG_*)."""

    NEW_TABLE = 0
    GET_TABLE = 1
    DELETE_TABLE = 2
    NEW_CHAIN = 3
    GET_CHAIN = 4
    DELETE_CHAIN = 5
    NEW_RULE = 6
    GET_RULE = 7
    DELETE_RULE = 8
    NEW_SET = 9
    DELETE_SET = 11
    NEW_ELEMENT = 12
    GET_ELEMENT = 13
    DELETE_ELEMENT = 14
    GET_GENERATION = 16
    NEW_OBJECT = 18


class NetfilterHook(enum.IntEnum):
    PREROUTING = 0
    INPUT = 1
    FORWARD = 2
    OUTPUT = 3
    POSTROUTING = 4


class NftSetField(enum.Enum):
    """A field of a set's key or value: its nft data type number and its size in bytes."""

    ADDRESS = (7, 4)
    IPV6_ADDRESS = (8, 16)
    PROTOCOL = (12, 1)
    PORT = (13, 2)
    MARK = (19, 4)  # used for any integer in host byte order; nft has no better type
    INTERFACE = (41, 16)

    @property
    def type(self) -> int:
        return self.value[0]

    @property
    def native(self) -> bool:
        """Whether nft must read the field in host byte order. Interface names would otherwise print reversed."""
        return self in (NftSetField.MARK, NftSetField.INTERFACE)

    @property
    def size_bytes(self) -> int:
        return self.value[1]


PORT_KEY: Final = (NftSetField.PROTOCOL, NftSetField.PORT)
DESTINATION_KEY: Final = (NftSetField.ADDRESS, *PORT_KEY)
ENDPOINT: Final = (NftSetField.ADDRESS, NftSetField.PORT)


class NftSetFlag(enum.IntFlag):
    MAP = 0x8
    TIMEOUT = 0x10


VERDICT_TYPE: Final = 0xFFFFFF00
OWNED: Final = 2
"""NFT_TABLE_F_OWNER, available since Linux 5.12."""


@dataclass(frozen=True)
class NftBaseChain:
    """The hook of a base chain. `kind` is filter or nat, and lower priorities run first."""

    kind: str
    hook: NetfilterHook
    priority: int


@dataclass(frozen=True)
class NftSet:
    """An nftables set; a map if `value` is given, or a verdict map with `verdict`. Key fields are concatenated.

    With `lasting_ms`, each element expires that long after it was added.
    """

    name: str
    key: tuple[NftSetField, ...]
    value: tuple[NftSetField, ...] = ()
    verdict: bool = False
    lasting_ms: int = 0


@dataclass(frozen=True)
class NftSetElement:
    """A set element, with a `value` in a map."""

    key: bytes
    value: bytes | NftVerdict | None = None

    def encode(self) -> bytes:
        parts = [data(1, self.key)]
        if isinstance(self.value, NftVerdict):
            parts.append(nested(2, self.value.data()))
        elif self.value is not None:
            parts.append(data(2, self.value))
        return nested(1, *parts)


@dataclass(frozen=True)
class NftBatchRequest:
    """One message of a batch. `what` describes the operation for error messages."""

    kind: MessageType
    flags: int
    payload: bytes
    what: str


@dataclass
class NftBatch:
    """An ordered list of requests for tables of one family. Its methods only queue requests."""

    requests: list[NftBatchRequest] = field(default_factory=list)
    family: int = IPV4

    def __bool__(self) -> bool:
        return bool(self.requests)

    def add_table(self, table: str, comment: str = "", *, owned: bool = False) -> None:
        """Create a table if it does not exist.

        Args:
            owned: only this socket may change the table, and it is deleted when the socket closes.
        """
        payload = text(1, table) + (u32(2, OWNED) if owned else b"") + (user_data(6, comment) if comment else b"")
        self._add(MessageType.NEW_TABLE, NLM_F_CREATE, payload, f"add table {table}")

    def delete_table(self, table: str) -> None:
        self._add(MessageType.DELETE_TABLE, 0, text(1, table), f"delete table {table}")

    def add_chain(self, table: str, chain: str, base: NftBaseChain | None = None) -> None:
        payload = text(1, table) + text(3, chain)
        if base is not None:
            payload += nested(4, u32(1, base.hook), u32(2, base.priority)) + u32(5, 1) + text(7, base.kind)
        self._add(MessageType.NEW_CHAIN, NLM_F_CREATE, payload, f"add chain {chain} to table {table}")

    def delete_chain(self, table: str, chain: str) -> None:
        """Delete a chain. It must be empty and unreferenced."""
        self._add(
            MessageType.DELETE_CHAIN, 0, text(1, table) + text(3, chain), f"delete chain {chain} of table {table}"
        )

    def flush_chain(self, table: str, chain: str) -> None:
        self._add(MessageType.DELETE_RULE, 0, text(1, table) + text(2, chain), f"flush chain {chain} of table {table}")

    def add_rule(
        self, table: str, chain: str, *expressions: NftExpression, comment: str = "", after: int | None = None
    ) -> None:
        """Append a rule.

        Args:
            after: insert it after the rule with this handle instead; 0 inserts it first.
        """
        payload = [text(1, table), text(2, chain), nested(4, *map(encode_expression, expressions))]
        if after:
            payload.append(u64(6, after))
        if comment:
            payload.append(user_data(7, comment))
        flags = NLM_F_CREATE | (0 if after == 0 else NLM_F_APPEND)
        self._add(MessageType.NEW_RULE, flags, b"".join(payload), f"add a rule to chain {chain} of table {table}")

    def delete_rule(self, table: str, chain: str, handle: int) -> None:
        payload = text(1, table) + text(2, chain) + u64(3, handle)
        self._add(MessageType.DELETE_RULE, 0, payload, f"delete rule {handle} of chain {chain} of table {table}")

    def add_set(self, table: str, nft_set: NftSet) -> None:
        flags = NftSetFlag(0)
        if nft_set.lasting_ms:
            flags |= NftSetFlag.TIMEOUT
        parts = [text(1, table), text(2, nft_set.name)]
        value = b""
        if nft_set.verdict:
            flags |= NftSetFlag.MAP
            value = u32(6, VERDICT_TYPE) + u32(7, 0)
        elif nft_set.value:
            flags |= NftSetFlag.MAP
            value = u32(6, type_number(nft_set.value)) + u32(7, length_bytes(nft_set.value))
        key = u32(4, type_number(nft_set.key)) + u32(5, length_bytes(nft_set.key))
        # The kernel requires an ID that identifies the set within the batch.
        parts += [u32(3, flags), key, value, u32(10, len(self.requests) + 1)]
        if len(nft_set.key) == 1 and nft_set.key[0].native:
            parts.append(attribute(13, bytes((KEY_BYTE_ORDER, 4)) + native(HOST_BYTE_ORDER)))
        if nft_set.lasting_ms:
            parts.append(u64(11, nft_set.lasting_ms))
        self._add(MessageType.NEW_SET, NLM_F_CREATE, b"".join(parts), f"add set {nft_set.name} to table {table}")

    def delete_set(self, table: str, name: str) -> None:
        self._add(MessageType.DELETE_SET, 0, text(1, table) + text(2, name), f"delete set {name} of table {table}")

    def add_timeouts(self, table: str, name: str, protocol: int, seconds: Mapping[int, int]) -> None:
        """Add a named conntrack timeout policy that rules can refer to.

        Args:
            protocol: the layer 4 protocol number.
            seconds: timeouts by the kernel's state number for that protocol. Other states keep their defaults.
        """
        states = nested(3, *(u32(state, limit) for state, limit in seconds.items()))
        timeouts = nested(4, u16(1, IPV4), u8(2, protocol), states)
        payload = text(1, table) + text(2, name) + u32(3, CT_TIMEOUT_OBJECT) + timeouts
        self._add(MessageType.NEW_OBJECT, NLM_F_CREATE, payload, f"add timeouts {name} to table {table}")

    def add_elements(self, table: str, name: str, elements: Iterable[NftSetElement]) -> None:
        """Add elements. An existing element is an error only if its value differs."""
        self._elements(MessageType.NEW_ELEMENT, NLM_F_CREATE, table, name, elements, "add elements to")

    def delete_elements(self, table: str, name: str, elements: Iterable[NftSetElement]) -> None:
        """Delete elements by key. A missing element is an error."""
        self._elements(MessageType.DELETE_ELEMENT, 0, table, name, elements, "delete elements from")

    def _elements(
        self, kind: MessageType, flags: int, table: str, name: str, elements: Iterable[NftSetElement], what: str
    ) -> None:
        for part in split([element.encode() for element in elements]):
            payload = text(1, table) + text(2, name) + nested(3, *part)
            self._add(kind, flags, payload, f"{what} set {name} of table {table}")

    def _add(self, kind: MessageType, flags: int, payload: bytes, what: str) -> None:
        self.requests.append(NftBatchRequest(kind, flags, payload, what))

    def encode(self, first_sequence: int) -> bytes:
        """Encode the batch as one datagram.

        The begin message has sequence number `first_sequence`, and the requests follow consecutively. Only the last
        request asks for an acknowledgement, because the kernel always reports failures.
        """
        count = len(self.requests)
        parts = [message(NetlinkHeader(BATCH_BEGIN, NLM_F_REQUEST, first_sequence), 0, b"", SUBSYSTEM >> 8)]
        for position, request in enumerate(self.requests, 1):
            flags = NLM_F_REQUEST | request.flags | (NLM_F_ACK if position == count else 0)
            header = NetlinkHeader(SUBSYSTEM | request.kind, flags, first_sequence + position)
            parts.append(message(header, self.family, request.payload))
        end = NetlinkHeader(BATCH_END, NLM_F_REQUEST, first_sequence + count + 1)
        parts.append(message(end, 0, b"", SUBSYSTEM >> 8))
        return b"".join(parts)


def split(encoded: Sequence[bytes], limit_bytes: int = ELEMENTS_BYTES) -> Iterable[Sequence[bytes]]:
    """Split encoded elements into consecutive chunks that each fit in one message."""
    start, size = 0, 0
    for position, item in enumerate(encoded):
        if size + len(item) > limit_bytes and position > start:
            yield encoded[start:position]
            start, size = position, 0
        size += len(item)
    if start < len(encoded):
        yield encoded[start:]


def length_bytes(fields: Sequence[NftSetField]) -> int:
    """Return the length of a key or value. In a concatenation, each field is padded to 4 bytes."""
    if len(fields) == 1:
        return fields[0].size_bytes
    return sum(-(-part.size_bytes // 4) * 4 for part in fields)


def type_number(fields: Sequence[NftSetField]) -> int:
    """Return nft's data type number for a concatenation, which uses 6 bits per field."""
    total = 0
    for part in fields:
        total = total << 6 | part.type
    return total


def user_data(kind: int, comment: str) -> bytes:
    """Encode a comment as the user data attribute that nft and iptables read.

    Raises:
        ValueError: it is longer than 253 bytes.
    """
    raw = comment.encode() + b"\0"
    if len(raw) > 0xFE:
        raise ValueError(f"a comment holds at most 253 bytes, not {len(raw) - 1}")
    return attribute(kind, bytes((COMMENT, len(raw))) + raw)
