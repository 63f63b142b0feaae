"""Parsing and matching of placement constraints (`key == value`) and spread preferences."""

from __future__ import annotations

import ipaddress
import operator
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from swarmpy.errors import SwarmError, invalid
from swarmpy.model.cluster.node import Node
from swarmpy.model.states import enum_name

KEYS: Final = ("node.id", "node.hostname", "node.ip", "node.role", "node.platform.os", "node.platform.arch")
LABEL_PREFIXES: Final = ("node.labels.", "engine.labels.")
SERVICE: Final = "service"
"""The constraint key that matches on other services with tasks on the same node."""

_SYNTAX: Final = re.compile(r"\s*([^\s=!<>]+)\s*(==|!=|<=|>=|<|>)\s*+((?:.*\S)?)(?:(?<=\S)\s+)?")
_VALUE: Final = re.compile(r"[A-Za-z0-9:\-_\s.*()?+\[\]\\^$|/@]+")
_NUMERIC_OPERATORS: Final[Mapping[str, Callable[[float, float], bool]]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


_NODE_ATTRIBUTE_GETTERS: Final[Mapping[str, Callable[[Node], str]]] = {
    "node.id": lambda node: node.id,
    "node.hostname": lambda node: node.description.hostname,
    "node.role": lambda node: enum_name(node.spec.role),
    "node.platform.os": lambda node: node.description.platform.os,
    "node.platform.arch": lambda node: node.description.platform.arch,
}
"""Getters for the keys that are not labels. They must be fast: placing a service checks thousands of nodes."""


Wildcards = tuple[tuple[str, ...], ...]
"""A parsed wildcard value: its `|` alternatives, each case-folded and split at `*`."""


@dataclass(frozen=True, slots=True)
class Constraint:
    """A placement constraint. Values compare case-insensitively or as numbers; `a|b*` matches `a` or the prefix `b`."""

    key: str
    sign: str
    value: str
    pattern: Wildcards | None = None
    networks: tuple[ipaddress.IPv4Network | ipaddress.IPv6Network, ...] = ()

    def holds(self, text: str) -> bool:
        """Return whether `text` matches the constraint's value, ignoring the operator.

        A literal match always counts, because a label may itself contain `*`.
        """
        folded = text.casefold()
        if folded == self.value.casefold():
            return True
        return self.pattern is not None and any(_matches_wildcard(pieces, folded) for pieces in self.pattern)

    def __str__(self) -> str:
        return f"{self.key}{self.sign}{self.value}"


@lru_cache(4096)
def parse(text: str) -> Constraint:
    """Parse a placement constraint.

    Raises:
        SwarmError: INVALID_ARGUMENT for bad syntax, an unknown key, or an invalid address or number.
    """
    match = _SYNTAX.fullmatch(text)
    if match is None:
        raise invalid(f"invalid constraint {text!r}: write KEY==VALUE or KEY!=VALUE, such as node.role==worker")
    key, sign, value = match.groups()
    key = _normalize_key(key)
    if not key.startswith(LABEL_PREFIXES) and key not in (*KEYS, SERVICE):
        raise invalid(f"unknown constraint key {key!r} in {text!r}: {_suggest_key(key)}")
    if key in LABEL_PREFIXES:
        raise invalid(f"invalid constraint {text!r}: the label name is missing after {key!r}")
    if not value or _VALUE.fullmatch(value) is None:
        raise invalid(f"invalid constraint {text!r}: {value!r} is not a valid value")
    if sign in _NUMERIC_OPERATORS:
        if not key.startswith(LABEL_PREFIXES) or _parse_number(value) is None:
            raise invalid(
                f"invalid constraint {text!r}: {sign} only compares a label with a number, such as node.labels.cpu>=8"
            )
        return Constraint(key, sign, value)
    networks = tuple(_parse_network(text, network) for network in value.split("|")) if key == "node.ip" else ()
    return Constraint(key, sign, value, _parse_wildcards(value), networks)


def _parse_wildcards(value: str) -> Wildcards | None:
    """Parse a value with `*` or `|` wildcards, which a backslash escapes. Return None for a plain value."""
    tokens = re.split(r"(\\[*|\\]|[*|])", value.casefold())
    if len(tokens) == 1:
        return None
    alternatives: list[list[list[str]]] = [[[]]]
    for number, token in enumerate(tokens):
        if token == "|":
            alternatives.append([[]])
        elif token == "*":
            alternatives[-1].append([])
        else:
            alternatives[-1][-1].append(token[1:] if number % 2 else token)
    return tuple(tuple(map("".join, pieces)) for pieces in alternatives)


def _matches_wildcard(pieces: tuple[str, ...], text: str) -> bool:
    """Return whether `text` matches a wildcard pattern, given as the `pieces` between its `*` characters.

    No backtracking is needed, because the leftmost occurrence of each piece leaves the most room for the later pieces.
    """
    if len(pieces) == 1:
        return text == pieces[0]
    first, *middle, last = pieces
    position, end = len(first), len(text) - len(last)
    if position > end or not text.startswith(first) or not text.endswith(last):
        return False
    for piece in middle:
        position = text.find(piece, position, end)
        if position < 0:
            return False
        position += len(piece)
    return True


def _parse_number(text: str) -> float | None:
    try:
        return float(text)
    except ValueError:
        return None


def normalize_constraint(text: str) -> str:
    """Return a constraint with its key in the canonical case that all releases accept. Invalid text is unchanged."""
    match = _SYNTAX.fullmatch(text)
    return text if match is None else text.replace(match[1], _normalize_key(match[1]), 1)


def _normalize_key(key: str) -> str:
    """Return a constraint key in its canonical case, because users also write forms such as `node.Labels.zone`."""
    for prefix in LABEL_PREFIXES:
        if key.lower().startswith(prefix):
            return prefix + key[len(prefix) :]
    return key.lower() if key.lower() in KEYS else key


def matches(constraint: Constraint, node: Node) -> bool:
    """Return whether a node satisfies the constraint. A missing label never equals the constraint's value.

    A node also matches its former hostnames. So renaming a server neither stops its tasks nor admits tasks that a `!=`
    constraint excludes. `SERVICE` constraints always pass here; the scheduler evaluates them.
    """
    if constraint.key == SERVICE:
        return True
    if constraint.key == "node.ip":
        found = _in_networks(node.addr, constraint.networks)
        return found == (constraint.sign == "==")
    if (
        node.former_hostnames
        and constraint.key == "node.hostname"
        and any(map(constraint.holds, node.former_hostnames))
    ):
        return constraint.sign == "=="
    node_value = get_node_value(constraint.key, node)
    if constraint.sign in _NUMERIC_OPERATORS:
        number, limit = _parse_number(node_value or ""), _parse_number(constraint.value)
        return number is not None and limit is not None and _NUMERIC_OPERATORS[constraint.sign](number, limit)
    return (node_value is not None and constraint.holds(node_value)) == (constraint.sign == "==")


def map_service_names(text: str, map_name: Callable[[str], str]) -> str:
    """Map the service names in a `SERVICE` constraint through `map_name`. Other constraints are unchanged."""
    match = _SYNTAX.fullmatch(text)
    if match is None or match[1] != SERVICE:
        return text
    return f"{SERVICE}{match[2]}{'|'.join(map(map_name, match[3].split('|')))}"


def get_node_value(key: str, node: Node) -> str | None:
    """Return a node's value for a constraint key, or None for a missing label."""
    getter = _NODE_ATTRIBUTE_GETTERS.get(key)
    if getter is not None:
        return getter(node)
    node_prefix, engine_prefix = LABEL_PREFIXES
    if key.startswith(node_prefix):
        return node.spec.labels.get(key[len(node_prefix) :])
    return node.description.engine_labels.get(key[len(engine_prefix) :])


PER_NODE_KEYS: Final = ("node.id", "node.hostname")
"""Keys for which a `spread=` preference asks only for the default: tasks on different nodes, even if they have data."""


def spread_key(text: str) -> str:
    """Return the label key of a preference such as `spread=node.labels.zone`, or "" for a key in `PER_NODE_KEYS`.

    Raises:
        SwarmError: INVALID_ARGUMENT.
    """
    kind, _, key = text.partition("=")
    key = _normalize_key(key.strip())
    if kind == "spread" and key in PER_NODE_KEYS:
        return ""
    if kind != "spread" or not key.startswith(LABEL_PREFIXES) or key in LABEL_PREFIXES:
        raise invalid(f"invalid preference {text!r}: write spread=node.labels.NAME or spread=engine.labels.NAME")
    return key


def normalize_preference(text: str) -> str:
    """Normalize a preference for storage. Return "" for one that Docker's scheduler ignores.

    Existing Compose files and API clients do use such preferences, for example `spread=node.role`.
    """
    try:
        key = spread_key(text)
    except SwarmError:
        return ""
    return f"spread={key}" if key else text


def _suggest_key(key: str) -> str:
    import difflib  # only needed after a typo

    known = [*KEYS, SERVICE, *(f"{prefix}NAME" for prefix in LABEL_PREFIXES)]
    close = difflib.get_close_matches(key[:100], known, n=1, cutoff=0.6)
    return f"did you mean {close[0]!r}?" if close else f"the keys are {', '.join(known)}"


def _parse_network(text: str, value: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    try:
        return ipaddress.ip_network(value, strict=False)
    except ValueError as error:
        raise invalid(f"invalid constraint {text!r}: {value!r} is neither an IP address nor a network") from error


def _in_networks(address: str, networks: Iterable[ipaddress.IPv4Network | ipaddress.IPv6Network]) -> bool:
    try:
        parsed = ipaddress.ip_address(address)
    except ValueError:
        return False
    return any(parsed in network for network in networks)
