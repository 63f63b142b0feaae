"""Reads the kernel's current nftables state: tables, chains, rules and set elements."""

from __future__ import annotations

from dataclasses import dataclass

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.machine.netfilter.attributes import (
    NLM_F_DUMP,
    Attributes,
    iter_attributes,
    number,
    parse,
    signed,
    string,
    text,
)
from swarmpy.worker.machine.netfilter.batch import COMMENT, IPV4, SUBSYSTEM, MessageType, NftSetElement
from swarmpy.worker.machine.netfilter.expressions import NftVerdict, NftVerdictCode
from swarmpy.worker.machine.netfilter.sock import Netfilter


@dataclass(frozen=True)
class NftTableInfo:
    name: str
    comment: str
    handle: int = 0


@dataclass(frozen=True)
class NftChainInfo:
    """A chain. `kind`, `hook` and `policy` (0 is drop) are set only for base chains."""

    table: str
    name: str
    kind: str = ""
    hook: int | None = None
    policy: int | None = None


@dataclass(frozen=True)
class NftRuleInfo:
    """An nftables rule.

    `goes_to` lists its jump and goto targets, and `compared` lists the values of its `cmp` expressions. `drops_all` is
    whether the rule drops or rejects every packet that reaches it.
    """

    handle: int
    comment: str
    goes_to: tuple[str, ...]
    compared: tuple[bytes, ...] = ()
    drops_all: bool = False


def tables(sock: Netfilter, family: int = IPV4) -> list[NftTableInfo]:
    found = _list(sock, MessageType.GET_TABLE, family, b"", "list tables")
    return [NftTableInfo(string(row.get(1, b"")), comment(row.get(6, b"")), number(row.get(4, b""))) for row in found]


def table(sock: Netfilter, name: str, family: int = IPV4) -> NftTableInfo | None:
    return next((row for row in tables(sock, family) if row.name == name), None)


def generation(sock: Netfilter) -> int:
    """Return a number that changes with every transaction of any program."""
    (response,) = sock.request(SUBSYSTEM | MessageType.GET_GENERATION, 0, b"", "read the nftables generation")
    return number(parse(response)[1])


def chains(sock: Netfilter, family: int = IPV4) -> list[NftChainInfo]:
    """Return the chains of all tables of a family."""
    return [_chain(row) for row in _list(sock, MessageType.GET_CHAIN, family, b"", "list chains")]


def _chain(row: Attributes) -> NftChainInfo:
    table, name = string(row.get(1, b"")), string(row.get(3, b""))
    if 4 not in row:
        return NftChainInfo(table, name)
    return NftChainInfo(
        table, name, string(row.get(7, b"")), number(parse(row[4]).get(1, b"")), number(row.get(5, b"\1"))
    )


def rules(sock: Netfilter, table: str, chain: str, family: int = IPV4) -> list[NftRuleInfo]:
    """Return a chain's rules in order, or an empty list if the chain does not exist."""
    payload = text(1, table) + text(2, chain)
    found = _list(sock, MessageType.GET_RULE, family, payload, f"list the rules of chain {chain} of table {table}")
    return [_rule(row) for row in found if string(row.get(2, b"")) == chain]


def _rule(row: Attributes) -> NftRuleInfo:
    """Decode a rule. Its comment may be a match expression, which is how iptables-restore writes comments."""
    goes_to, comments, compared = [], [comment(row.get(7, b""))], []
    drops, is_conditional = False, False
    for _, raw in iter_attributes(row.get(4, b"")):
        expression = parse(raw)
        name, attributes = string(expression.get(1, b"")), parse(expression.get(2, b""))
        # A `target` expression is how iptables-nft stores `-j REJECT`.
        drops |= name == "reject" or (name == "target" and string(attributes.get(1, b"")) == "REJECT")
        is_conditional |= name not in ("immediate", "reject", "target", "counter", "log")
        if name == "immediate":
            verdict = parse(parse(attributes.get(2, b"")).get(2, b""))
            drops |= 1 in verdict and signed(verdict[1]) == NftVerdictCode.DROP
            goes_to.append(string(verdict.get(2, b"")))
        elif name == "cmp":
            compared.append(parse(attributes.get(3, b"")).get(1, b""))
        elif name == "match" and string(attributes.get(1, b"")) == "comment":
            comments.append(string(attributes.get(3, b"").partition(b"\0")[0]))
    first_comment, targets = next(filter(None, comments), ""), tuple(filter(None, goes_to))
    return NftRuleInfo(number(row[3]), first_comment, targets, tuple(compared), drops and not is_conditional)


def count_rules(sock: Netfilter, table: str, family: int = IPV4) -> int:
    """Return the number of rules in a table, or 0 if the table does not exist."""
    what = f"list the rules of table {table}"
    return len(sock.request(SUBSYSTEM | MessageType.GET_RULE, family, text(1, table), what, flags=NLM_F_DUMP))


def elements(sock: Netfilter, table: str, name: str, family: int = IPV4) -> list[NftSetElement]:
    """Return the elements of a set or map, in no order.

    Raises:
        SwarmError: NOT_FOUND, there is no such set.
    """
    payload = text(1, table) + text(2, name)
    found = sock.request(
        SUBSYSTEM | MessageType.GET_ELEMENT, family, payload, f"list set {name} of table {table}", flags=NLM_F_DUMP
    )
    return [decode_element(raw) for part in found for _, raw in iter_attributes(parse(part).get(3, b""))]


def decode_element(raw: bytes) -> NftSetElement:
    """Decode a set element from its netlink attributes.

    Raises:
        SwarmError: CORRUPT if it has no key.
    """
    row = parse(raw)
    key = parse(row.get(1, b"")).get(1)
    if key is None:
        raise SwarmError(Code.CORRUPT, "an nftables set element has no key; please report this as a bug")
    return NftSetElement(key, _value(parse(row.get(2, b""))))


def _value(data: Attributes) -> bytes | NftVerdict | None:
    if 1 in data:
        return data[1]
    if 2 not in data:
        return None
    parts = parse(data[2])
    return NftVerdict(NftVerdictCode(signed(parts[1])), string(parts.get(2, b"")))


def comment(raw: bytes) -> str:
    """Extract the comment from nftables user data, or return "" if there is none."""
    offset = 0
    while offset + 2 <= len(raw):
        kind, length = raw[offset], raw[offset + 1]
        if kind == COMMENT:
            return string(raw[offset + 2 : offset + 2 + length])
        offset += 2 + length
    return ""


def _list(sock: Netfilter, kind: MessageType, family: int, payload: bytes, what: str) -> list[Attributes]:
    return [parse(part) for part in sock.request(SUBSYSTEM | kind, family, payload, what, flags=NLM_F_DUMP)]
